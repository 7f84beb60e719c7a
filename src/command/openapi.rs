//! `quorumgate openapi`: imports, compares and prints OpenAPI documents.

use std::path::{Path, PathBuf};
use std::process::ExitCode;

use api::config::RevisionQuery;
use api::contracts::{GET_CONTRACT, OperationChange};
use loader::contract_files::ContractFile;
use openapi::{Api, Findings, diff, import};
use serde::Serialize;

use super::client::{self, AdminArgs, READ_TIMEOUT};
use super::print::{self, Format};
use super::run::ConfigError;
use crate::command::error::CommandError;

#[derive(Debug, clap::Args)]
pub struct Openapi {
    #[command(subcommand)]
    action: Action,
}

#[derive(Debug, clap::Subcommand)]
enum Action {
    /// Print a gateway configuration that enforces an OpenAPI document.
    ///
    /// The upstream comes from `servers`, and the route's access from the security schemes. Comments mark
    /// what to review.
    Import {
        /// An OpenAPI 3 or Swagger 2.0 document, in YAML or JSON. The configuration refers to it by this
        /// path.
        file: String,
        /// The URL of your service. Default: the first of `servers`.
        #[arg(long, value_name = "URL")]
        upstream: Option<String>,
        /// The OIDC issuer of the API's bearer tokens.
        #[arg(long, value_name = "URL")]
        issuer: Option<String>,
    },
    /// List the changes between two OpenAPI documents that can break clients.
    ///
    /// Exits with 1 if a change is breaking.
    Diff {
        /// The version that clients use.
        old: PathBuf,
        /// The version that replaces it.
        new: PathBuf,
    },
    /// Print the document that the cluster stores for a contract, as JSON.
    Show {
        /// The name of the contract.
        name: String,
        /// The configuration revision. Default: the active one.
        #[arg(long)]
        revision: Option<u64>,
        #[command(flatten)]
        admin: AdminArgs,
    },
}

#[derive(Serialize)]
struct ImportResult<'a> {
    text: &'a str,
}

#[derive(Serialize)]
struct DiffResult<'a> {
    operations: &'a [OperationChange],
}

impl Openapi {
    pub async fn run(self, format: Format) -> Result<ExitCode, CommandError> {
        match self.action {
            Action::Import { file, upstream, issuer } => {
                let options = import::Options {
                    file: &file,
                    upstream: upstream.as_deref(),
                    issuer: issuer.as_deref(),
                    ..Default::default()
                };
                let text = configuration(&options, gateway_io::print::notice)?;
                print::result(format, &ImportResult { text: &text }, &text)?;
            }
            Action::Diff { old, new } => return compare(&old, &new, format),
            Action::Show { name, revision, admin } => {
                let call = GET_CONTRACT.with_query(&RevisionQuery { revision }).path(&name);
                let document =
                    serde_json::Value::from(client::send(admin.address, &call, READ_TIMEOUT).await?.value.0);
                print::result(format, &document, &format!("{document:#}\n"))?;
            }
        }
        Ok(ExitCode::SUCCESS)
    }
}

/// The gateway configuration for a document, as YAML.
pub fn configuration(options: &import::Options<'_>, warn: fn(&str)) -> Result<String, CommandError> {
    let file = ContractFile::read(Path::new(options.file))?;
    warn(&file.warnings());
    let text = import::configuration(&Api::read(&file.bundle.document, &mut Findings::default()), options);
    // The URL of a server, or an option, may not be valid in a configuration.
    let mut configuration = config::gateway::parse(&text)
        .map_err(|errors| ConfigError::invalid("imported-configuration", &text, &errors))?
        .value;
    let mut contracts = openapi::contract::store::ContractSet::default();
    configuration.contracts[0].sha256 = Some(contracts.insert(file.compiled));
    for warning in router::policy::contract_lint::warnings(&configuration, &contracts) {
        warn(&format!("warning: {}\n", warning.why));
    }
    Ok(text)
}

fn compare(old: &Path, new: &Path, format: Format) -> Result<ExitCode, CommandError> {
    let files = [ContractFile::read(old)?, ContractFile::read(new)?];
    let [old, new] = files.each_ref().map(|file| Api::read(&file.bundle.document, &mut Findings::default()));
    let options =
        diff::Options { now_s: gateway_io::os::real().clock.wall().0 / 1_000, ..Default::default() };
    let changes = diff::compare(&old, &old.base(), &new, &new.base(), &options);
    let operations: Vec<_> = changes.into_iter().map(|changes| OperationChange::new("", changes)).collect();
    let mut text: String = operations.iter().map(ToString::to_string).collect();
    let is_breaking = operations.iter().any(OperationChange::is_breaking);
    if !is_breaking {
        text += "No breaking changes were found.\n";
    }
    print::result(format, &DiffResult { operations: &operations }, &text)?;
    Ok(if is_breaking { ExitCode::FAILURE } else { ExitCode::SUCCESS })
}
