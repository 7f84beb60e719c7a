//! The command line, with one file per command.

mod apply;
mod batches;
mod cache;
mod certificate;
mod check;
mod client;
mod cluster;
mod cookie_key;
mod demo;
mod dev;
mod echo;
mod endpoint_set;
pub mod error;
mod explain;
mod help;
mod idempotency;
mod import;
mod incident;
mod input;
mod key;
mod openapi;
mod operator;
pub mod pki;
pub mod print;
mod probe;
mod quota;
#[cfg(test)]
mod reference;
mod revisions;
mod revoke;
mod route;
mod run;
mod simulate;
mod tenant;
pub mod token;
mod top;
mod upstreams;
mod usage;
mod versions;

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::process::ExitCode;
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use clap::{CommandFactory, Parser, Subcommand};
use config::ids::{NodeName, QuotaName, TenantId};
use futures_util::future::LocalBoxFuture;
use gateway_io::say;

use self::print::Format;
use crate::command::error::{CommandError, CommandFailure};

/// An API gateway cluster whose cluster-wide quotas are exact.
#[derive(Debug, Parser)]
#[command(
    version = VERSION.as_str(),
    about,
    propagate_version = true,
    arg_required_else_help = true,
    after_help = help::EXAMPLES
)]
pub struct Cli {
    /// The output format. With `json`, errors are printed as {"error": "…"}.
    #[arg(
        long,
        global = true,
        value_enum,
        default_value_t = Format::Text,
        value_name = "text|json",
        hide_possible_values = true
    )]
    pub output: Format,
    #[command(subcommand)]
    command: Command,
}

/// The package version, and the highest peer protocol that it supports.
static VERSION: LazyLock<String> =
    LazyLock::new(|| format!("{} (protocol {})", env!("CARGO_PKG_VERSION"), state::PROTOCOL_MAX));

// A new command also needs a place in `help::GROUPS`.
#[derive(Debug, Subcommand)]
enum Command {
    /// Run a node until SIGTERM or Ctrl-C.
    Run(run::Run),
    /// Validate node and gateway configuration files.
    ///
    /// Reports up to 100 errors, each with file, line and column.
    Check(check::Check),
    /// Test which route matches a request.
    Route(route::Route),
    /// Import, compare and print OpenAPI documents.
    Openapi(openapi::Openapi),
    /// Convert the files of Kong, envoyproxy/ratelimit or LiteLLM.
    ///
    /// Prints a gateway configuration, and on standard error everything that it could not convert.
    Import(import::Import),
    /// Preview what a gateway configuration would change.
    Plan(apply::Plan),
    /// Try an outage on your own configuration and traffic.
    ///
    /// Runs a simulated cluster on this machine, and shows what its customers would see. Exits with 3 if an
    /// expectation is not met or no request is served, and with 1 if the gateway violates one of its
    /// invariants.
    Simulate(Box<simulate::Arguments>),
    /// Replace the cluster's gateway configuration.
    Apply(apply::Apply),
    /// Keep a configuration that was applied with --confirm-within.
    Confirm(revisions::Confirm),
    /// List recent configuration revisions.
    History(revisions::History),
    /// Print a revision of the gateway configuration.
    Show(revisions::Show),
    /// Compare two configuration revisions.
    Diff(revisions::Diff),
    /// Roll back to an earlier configuration revision.
    Rollback(revisions::Rollback),
    /// Show endpoint health, or drain an endpoint.
    Upstreams(upstreams::Upstreams),
    /// Explain the outcome of a request, by its ID or its tenant.
    Explain(explain::Explain),
    /// Show recent latency and SLO status per route.
    Latency(top::Latency),
    /// Show the busiest and the most rate-limited tenants.
    Top(top::Top),
    /// Show a timeline of elections, alerts and changes.
    Incident(incident::Incident),
    /// Show which tenants call each API version.
    Versions(versions::Versions),
    /// Create, change, pause, rotate and delete API keys.
    Key(key::Key),
    /// Add, list, remove and renew the TLS certificates that all nodes serve.
    Certificate(certificate::Certificate),
    /// Change the endpoints of upstreams without a revision.
    EndpointSet(endpoint_set::EndpointSet),
    /// Manage the plans and limits of tenants, and suspend them.
    Tenant(tenant::Tenant),
    /// Show the usage of calendar quotas, as a table, JSON or CSV.
    Usage(usage::Usage),
    /// Grant credit to a customer, or reset its quota.
    Quota(quota::Quota),
    /// Revoke tokens and API keys before they expire.
    Revoke(revoke::Revoke),
    /// Rotate the key that encrypts login cookies.
    CookieKey(cookie_key::CookieKey),
    /// Purge the response cache.
    Cache(cache::Cache),
    /// Purge responses stored for Idempotency-Key requests.
    Idempotency(idempotency::Idempotency),
    /// Manage operators and their access to the admin API.
    Operator(operator::Operator),
    /// Show the audit log of administrative actions.
    Audit(operator::Audit),
    /// Create a cluster, change its membership, or show its status.
    Cluster(cluster::Cluster),
    /// Issue and renew the mTLS certificates of nodes, and write their node files.
    Pki(pki::Pki),
    /// Mint a JWT for development (HS256).
    Token(token::Token),
    /// Run one temporary node in front of a service.
    Dev(dev::Dev),
    /// Run a local cluster, optionally with a load test and a node failure.
    Demo(demo::Demo),
    /// Print a shell completion script.
    Completions {
        /// The shell to generate it for.
        shell: clap_complete::Shell,
    },
    /// Write man pages into a directory.
    #[command(hide = true)]
    Man {
        /// An existing directory.
        folder: PathBuf,
    },
    /// Run a test upstream that echoes each request.
    Echo {
        /// The listen address.
        #[arg(long, default_value = "127.0.0.1:9000", value_name = "ADDRESS")]
        listen: SocketAddr,
    },
}

impl Command {
    /// Whether it shuts down gracefully on `SIGTERM`.
    fn handles_signals(&self) -> bool {
        match self {
            Self::Run(_) | Self::Dev(_) | Self::Demo(_) | Self::Echo { .. } => true,
            Self::Apply(apply) => apply.is_watching(),
            _ => false,
        }
    }
}

/// An invalid argument that clap cannot detect by itself.
#[derive(Debug, thiserror::Error)]
enum UsageError {
    #[error("This command does not support `--output json`.")]
    NoJsonOutput,
    #[error("expected name=value")]
    Claim,
}

impl CommandFailure for UsageError {}

impl Cli {
    /// The clap definition, with commands grouped by task in `--help`.
    pub fn definition() -> clap::Command {
        help::grouped(Self::command())
    }

    /// Runs the command, and returns its exit code.
    pub fn run(self) -> LocalBoxFuture<'static, Result<ExitCode, CommandError>> {
        Box::pin(self.execute())
    }

    async fn execute(self) -> Result<ExitCode, CommandError> {
        let format = self.output;
        let has_no_result = matches!(
            self.command,
            Command::Run(_)
                | Command::Dev(_)
                | Command::Demo(_)
                | Command::Completions { .. }
                | Command::Man { .. }
                | Command::Echo { .. }
        );
        if format == Format::Json && has_no_result {
            return Err(UsageError::NoJsonOutput.into());
        }

        if !self.command.handles_signals() {
            run::signals::exit_as_pid_1().map_err(CommandError::io("install signal handlers"))?;
        }

        Ok(match self.command {
            Command::Run(command) => command.run().await?,
            Command::Check(command) => command.run(format)?,
            Command::Route(command) => command.run(format)?,
            Command::Import(command) => command.run(format).await?,
            Command::Openapi(command) => command.run(format).await?,
            Command::Plan(command) => command.run(format).await?,
            Command::Simulate(_) => return Err(simulate::exec().into()),
            Command::Apply(command) => command.run(format).await?,
            Command::Confirm(command) => command.run(format).await?,
            Command::History(command) => command.run(format).await?,
            Command::Show(command) => command.run(format).await?,
            Command::Diff(command) => command.run(format).await?,
            Command::Rollback(command) => command.run(format).await?,
            Command::Upstreams(command) => command.run(format).await?,
            Command::Explain(command) => command.run(format).await?,
            Command::Latency(command) => command.run(format).await?,
            Command::Top(command) => command.run(format).await?,
            Command::Incident(command) => command.run(format).await?,
            Command::Versions(command) => command.run(format).await?,
            Command::Certificate(command) => command.run(format).await?,
            Command::EndpointSet(command) => command.run(format).await?,
            Command::Key(command) => command.run(format).await?,
            Command::Tenant(command) => command.run(format).await?,
            Command::Usage(command) => command.run(format).await?,
            Command::Quota(command) => command.run(format).await?,
            Command::Revoke(command) => command.run(format).await?,
            Command::CookieKey(command) => command.run(format).await?,
            Command::Cache(command) => command.run(format).await?,
            Command::Idempotency(command) => command.run(format).await?,
            Command::Operator(command) => command.run(format).await?,
            Command::Audit(command) => command.run(format).await?,
            Command::Cluster(command) => command.run(format).await?,
            Command::Pki(command) => command.run(format)?,
            Command::Token(command) => command.run(format)?,
            Command::Dev(command) => command.run().await?,
            Command::Demo(command) => command.run().await?,
            Command::Completions { shell } => {
                let mut text = Vec::new();
                clap_complete::generate(shell, &mut Self::command(), "quorumgate", &mut text);
                print::output(&String::from_utf8_lossy(&text))?;
                ExitCode::SUCCESS
            }
            Command::Man { folder } => {
                let written = clap_mangen::generate_to(Self::command(), &folder);
                written.map_err(CommandError::io(format!("write to {}", folder.display())))?;
                ExitCode::SUCCESS
            }
            Command::Echo { listen } => {
                let upstream = echo::start(listen, Arc::default()).await;
                let upstream =
                    upstream.map_err(CommandError::io(format!("listen on {listen} (--listen)")))?;
                say!("echo upstream on http://{}", upstream.address);
                gateway_io::os::signals::terminated()
                    .await
                    .map_err(CommandError::io("install signal handlers"))?;
                ExitCode::SUCCESS
            }
        })
    }
}

/// The error of a clap value parser.
type ArgumentError = Box<dyn std::error::Error + Send + Sync>;

/// Parses `30s`, `2m` or `1h`.
fn duration(text: &str) -> Result<Duration, ArgumentError> {
    Ok(config::units::parse_duration(text)?)
}

/// Parses `name=value`.
fn claim(text: &str) -> Result<(String, String), UsageError> {
    let (name, value) = text.split_once('=').filter(|(name, _)| !name.is_empty()).ok_or(UsageError::Claim)?;
    Ok((name.to_owned(), value.to_owned()))
}

/// Groups claim values by name.
fn by_name(claims: Vec<(String, String)>) -> BTreeMap<String, Vec<String>> {
    let mut all: BTreeMap<String, Vec<String>> = BTreeMap::new();
    claims.into_iter().for_each(|(name, text)| all.entry(name).or_default().push(text));
    all
}

fn node_name(text: &str) -> Result<NodeName, ArgumentError> {
    Ok(NodeName::parse(text)?)
}

fn quota_name(text: &str) -> Result<QuotaName, ArgumentError> {
    Ok(QuotaName::parse(text)?)
}

fn tenant_id(text: &str) -> Result<TenantId, ArgumentError> {
    Ok(TenantId::parse(text)?)
}
