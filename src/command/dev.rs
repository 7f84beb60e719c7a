//! `quorumgate dev`: a single node in front of a local service, without a node file.

mod reload;

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::{Duration, Instant};

use ::openapi::import;
use config::gateway::GatewayConfiguration;
use config::meter::Api;
use config::node::NodeFile;
use gateway_io::say;
use loader::Loaded;
use loader::input::Input;
use loader::validation::{Secrets, validate};
use serde_json::json;

use super::run::ConfigError;
use super::{apply, cluster, openapi, print, probe, run};
use crate::command::error::CommandError;

/// How long the node may take to open its admin API.
const STARTUP_TIMEOUT: Duration = Duration::from_secs(10);

/// The first also serves the list of models, and rejects all other paths.
const METERED_ROUTES: [(Api, &str); 4] = [
    (Api::OpenaiChat, "/"),
    (Api::OpenaiResponses, "/v1/responses"),
    (Api::OpenaiEmbeddings, "/v1/embeddings"),
    (Api::Anthropic, "/v1/messages"),
];

#[derive(Clone, Debug, clap::Args)]
pub struct Dev {
    /// The URL of your service, such as `http://127.0.0.1:3000`.
    #[arg(long, value_name = "URL", required_unless_present_any = ["openapi", "config"])]
    upstream: Option<String>,
    /// A gateway configuration to serve, instead of one that the other flags describe. It is reloaded when it
    /// changes.
    #[arg(long, value_name = "FILE", conflicts_with_all = ["upstream", "openapi", "limit", "budget"])]
    config: Option<PathBuf>,
    /// An OpenAPI document to enforce and publish, as configured by `openapi import`. Without --upstream, its
    /// first server is used.
    #[arg(long, value_name = "FILE", conflicts_with = "budget")]
    openapi: Option<String>,
    /// The rate limit per client address, such as `100/s` or `5/min`. Without it, there is none.
    #[arg(long, value_name = "RATE")]
    limit: Option<String>,
    /// Set `route_defaults.profile`. `transparent` passes requests through, with their `Host`, WebSockets,
    /// large bodies and slow responses.
    #[arg(long, value_parser = ["strict", "transparent"], conflicts_with = "budget")]
    profile: Option<String>,
    /// A token budget for a model server with OpenAI's or Anthropic's API. All clients share it.
    #[arg(long, value_name = "TOKENS", requires = "model")]
    budget: Option<u64>,
    /// The period of the budget: `minute`, `hour`, `day`, `week`, `month`, `year` or `never`.
    #[arg(long, default_value = "day", requires = "budget")]
    period: String,
    /// A model that clients may request. Can be repeated.
    #[arg(long, value_name = "NAME", requires = "budget")]
    model: Vec<String>,
    /// The context window of the models.
    #[arg(long, default_value_t = 32_768, value_name = "TOKENS", requires = "budget")]
    max_input_tokens: u64,
    /// The most tokens that one request may generate.
    #[arg(long, default_value_t = 1_024, value_name = "TOKENS", requires = "budget")]
    max_output_tokens: u64,
    /// The listen address for client traffic.
    #[arg(long, default_value = "127.0.0.1:8080", value_name = "ADDRESS")]
    listen: SocketAddr,
    /// The listen address of the admin API.
    #[arg(long, default_value = "127.0.0.1:9101", value_name = "ADDRESS")]
    admin: SocketAddr,
}

impl Dev {
    /// Runs until Ctrl-C.
    pub async fn run(self) -> Result<ExitCode, CommandError> {
        let input = self.config.as_ref().map(|path| Input::load(path)).transpose()?;
        let loaded = self.load(input.as_ref())?;
        print::notice(&loaded.warnings);
        let source = &loaded.source;

        let folder = tempfile::Builder::new()
            .prefix("quorumgate-dev-")
            .tempdir()
            .map_err(CommandError::io("create a temporary directory"))?;
        let file = self.node_file(folder.path(), input)?;
        run::log_to_stderr(&file.log)?;

        let set_up = async {
            wait_until_live(self.admin).await?;
            cluster::bootstrap(self.admin).await?;
            apply::apply(self.admin, source, &apply::ChangeArgs::first()).await?;
            let summary = match &self.config {
                Some(path) => format!(
                    "http://{} serves {}\nConsole: http://{}/",
                    self.listen,
                    path.display(),
                    self.admin
                ),
                None => self.contract_summary(&source.document).unwrap_or_else(|| self.summary()),
            };
            say!("{summary}");
            if self.has_files() {
                reload::watch(&self, loaded.source.clone()).await?;
            }
            Ok::<(), CommandError>(())
        };

        // There are no certificates to reload, so SIGHUP terminates it like any other foreground command.
        let (_, reloads) = tokio::sync::watch::channel(());
        let node = run::node(file, reloads);
        tokio::pin!(node);
        tokio::select! {
            biased;
            exit_code = &mut node => Ok(exit_code),
            ready = set_up => {
                ready?;
                Ok(node.await)
            }
        }
    }

    /// The configuration of a node that keeps its data in `folder`.
    fn node_file(&self, folder: &Path, input: Option<Input>) -> Result<NodeFile, CommandError> {
        let node_text = format!(
            "name: dev\ndata: data\ncluster: {{listen: \"{}\", plaintext: true}}\n\
             http: {{listen: \"{}\"}}\nadmin: {{listen: \"{}\"}}\n\
             limits: {{drain_delay: 0s}}\nlog: {{filter: warn}}\n",
            free_address()?,
            self.listen,
            self.admin
        );
        let mut file = run::parse_node_file(&node_text, folder)
            .map_err(|diagnostics| ConfigError::invalid("dev", &node_text, &diagnostics))?
            .value;

        if let Some(input) = input {
            // Secret files are beside the configuration.
            let folder = std::path::absolute(input.folder.join("."));
            file.folder = folder.map_err(CommandError::io("find the directory of the configuration"))?;
        }
        Ok(file)
    }

    fn summary(&self) -> String {
        let Self { listen, admin, period, .. } = self;
        let upstream = self.upstream.as_deref().unwrap_or_default();
        let rate = self.limit.iter().map(|limit| format!("{limit} per client address"));
        let budget = self.budget.map(|tokens| format!("a budget of {tokens} tokens (period: {period})"));
        let profile = format!("profile {}", self.profile.as_deref().unwrap_or("strict"));
        let settings = rate.chain(budget).chain([profile]).collect::<Vec<_>>().join(", ");
        let hints = match self.model.first() {
            Some(model) => {
                let body = json!({"model": model, "messages": [{"role": "user", "content": "Hello"}]});
                format!(
                    "Try it:  curl -i http://{listen}/v1/chat/completions --json '{body}'\n\
                     Usage:   quorumgate usage --admin {admin}"
                )
            }
            None => format!(
                "Try it:  curl -i http://{listen}/\nStatus:  quorumgate cluster status --admin {admin}"
            ),
        };
        format!(
            "http://{listen} -> {upstream}, {settings}\n{hints}\nErrors:  quorumgate explain --admin {admin}"
        )
    }

    /// `None` without --openapi.
    fn contract_summary(&self, configuration: &GatewayConfiguration) -> Option<String> {
        let Self { listen, admin, .. } = self;
        let contract = configuration.contracts.first()?;
        let endpoint = configuration.upstreams.first()?.endpoints.first()?;
        let mut summary = format!(
            "http://{listen} -> {}:{}, enforcing {}\nContract: http://{listen}{}",
            endpoint.host,
            endpoint.port,
            contract.file,
            contract.publish.as_ref()?
        );
        if configuration.routes.first()?.access.credentials().is_some_and(|access| access.api_keys) {
            summary += &format!("\nAPI key:  quorumgate key create dev --tenant dev --admin {admin}");
        }
        Some(summary)
    }

    fn configuration_text(&self) -> String {
        let mut text = format!(
            "upstreams:\n  service: {{endpoints: [{:?}]}}\n",
            self.upstream.as_deref().unwrap_or_default()
        );

        if self.limit.is_some() || self.budget.is_some() {
            text += "quotas:\n";
        }
        let mut quotas = Vec::new();
        if let Some(limit) = &self.limit {
            text += &format!("  per-address: {{key: address, limit: {limit:?}}}\n");
            quotas.push("per-address");
        }
        if let Some(tokens) = self.budget {
            text += &format!(
                "  budget: {{key: all, unit: tokens, limit: {tokens}, period: {:?}}}\n",
                self.period
            );
            quotas.push("budget");
        }

        let route = |name: &str, path: &str, meter: &str| {
            format!(
                "  - {{name: {name}, match: {{path: {path}}}, upstream: service, access: public, quotas: \
                 [{}]{meter}}}\n",
                quotas.join(", ")
            )
        };
        text += "routes:\n";
        if self.budget.is_none() {
            return text + &route("everything", "/", "");
        }
        for (api, path) in METERED_ROUTES {
            text += &route(api.as_str(), path, &format!(", meter: {{api: {}}}", api.as_str()));
        }

        // Every local server reads `max_tokens`, and Ollama reads nothing else. OpenAI's reasoning models
        // reject it.
        let is_provider = self.upstream.as_ref().is_some_and(|url| url.starts_with("https://"));
        let max_tokens_field = if is_provider { "" } else { ", max_tokens_field: max_tokens" };
        text += "models:\n";
        for model in &self.model {
            text += &format!(
                "  {model:?}: {{max_input_tokens: {}, max_output_tokens: {}{max_tokens_field}}}\n",
                self.max_input_tokens, self.max_output_tokens
            );
        }
        text
    }

    /// Whether the configuration comes from files that can be read again.
    fn has_files(&self) -> bool {
        let path = self.config.as_deref().or(self.openapi.as_deref().map(Path::new));
        path.is_some_and(|path| path != Path::new("-") && (path.is_file() || path.is_dir()))
    }

    /// Validates `file`, which is that of --config, or else the configuration that the other flags describe.
    fn load(&self, file: Option<&Input>) -> Result<Loaded, CommandError> {
        if let Some(file) = file {
            return from_input(file, self.profile.as_deref());
        }

        let text = match &self.openapi {
            Some(file) => {
                let options = import::Options {
                    file,
                    upstream: self.upstream.as_deref(),
                    issuer: None,
                    limit: self.limit.as_deref(),
                    publishes: true,
                };
                // Validation reports the same warnings.
                openapi::configuration(&options, |_| ())?
            }
            None => self.configuration_text(),
        };
        let input = Input { name: "dev".to_owned(), folder: PathBuf::new(), text, warnings: String::new() };
        from_input(&input, self.profile.as_deref())
    }
}

/// Leaves out `acme`, because failed orders for a production host count against the CA's rate limits.
fn from_input(input: &Input, profile: Option<&str>) -> Result<Loaded, CommandError> {
    let mut text = input.text.clone();
    if let Some(profile) = profile {
        config::yaml::overlay::append(
            &mut text,
            "--profile",
            &format!("route_defaults: {{profile: {profile}}}\n"),
        );
    }

    let (mut source, mut warnings) = validate(&input.name, &input.folder, &text, Secrets::Here)?;
    warnings.insert_str(0, &input.warnings);
    if source.document.acme.take().is_some() {
        source.text = None;
        warnings += "warning: `acme` is ignored, because `dev` serves only plain HTTP.\n";
    }
    Ok(Loaded { source, warnings })
}

/// A free loopback address for the cluster listener, which a node needs even if it has no peers.
fn free_address() -> Result<SocketAddr, CommandError> {
    std::net::TcpListener::bind((std::net::Ipv4Addr::LOCALHOST, 0))
        .and_then(|listener| listener.local_addr())
        .map_err(CommandError::io("find a free port on 127.0.0.1"))
}

async fn wait_until_live(admin: SocketAddr) -> Result<(), CommandError> {
    let deadline = Instant::now() + STARTUP_TIMEOUT;
    loop {
        match probe::live(admin, STARTUP_TIMEOUT).await {
            Err(_) if Instant::now() < deadline => tokio::time::sleep(Duration::from_millis(20)).await,
            result => return result,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_certificate_is_ordered_for_a_gateway_file() {
        let text = "acme: {hosts: [shop.example.com], directory: 'https://127.0.0.1:1/dir'}\n\
                    upstreams: {}\nroutes: []\n";
        let input = Input {
            name: "gateway.yaml".into(),
            folder: PathBuf::new(),
            text: text.into(),
            warnings: String::new(),
        };
        let source = from_input(&input, None).expect("valid").source;
        assert_eq!((source.document.acme, source.text), (None, None));
    }
}
