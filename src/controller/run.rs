//! `quorumgate-controller run`: its flags, startup and shutdown.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::process::ExitCode;
use std::sync::Arc;

use admin_client::AdminAddress;
use futures_util::future::join_all;
use gateway_io::log_queue::{self, QueuedStderr};
use gateway_io::log_writer::EscapingWriter;
use gateway_io::os::signals::terminated;
use kubernetes::{CONTROLLER_NAME, IngressExposure, NamespaceUsage, Settings};
use parking_lot::Mutex;
use serde::Deserialize;
use tokio::net::TcpListener;
use tokio::sync::watch;
use tracing_subscriber::EnvFilter;

use crate::admin::Admin;
use crate::api_server::ApiServer;
use crate::base::{self, Files};
use crate::cache::Cache;
use crate::election::Election;
use crate::error::ControllerError;
use crate::health::{self, Health};
use crate::references::References;
use crate::routing_options::RoutingOptions;
use crate::scope::{self, WatchScope};
use crate::token::AdminToken;
use crate::{leader, watcher};

#[derive(Clone, Copy, Debug, clap::ValueEnum)]
enum LogFormat {
    /// Human-readable text.
    Text,
    /// One JSON value on one line.
    Json,
}

#[derive(clap::Args)]
pub struct Options {
    /// The gateway configuration that the objects are added to: a file, or a directory. Changes are applied.
    #[arg(long, value_name = "FILE")]
    pub config: PathBuf,
    /// Apply --config even if it breaks the clients of an OpenAPI contract.
    #[arg(long)]
    pub allow_breaking: bool,
    /// Apply --config even if it deletes the usage of past periods, or removes unspent credit.
    #[arg(long)]
    pub allow_data_loss: bool,
    /// Apply --config even if that breaks routes, for example by removing a quota that a RoutePolicy names.
    #[arg(long)]
    pub allow_route_loss: bool,
    /// What `quorumgate history` shows for a change of --config.
    #[arg(long, value_name = "TEXT", default_value = "Configuration files")]
    pub message: String,
    /// The admin API of each voter, separated by commas. QUORUMGATE_CA and the other variables of
    /// `quorumgate` apply.
    #[arg(long, value_name = "ADDRESSES", value_delimiter = ',', required = true)]
    admin: Vec<AdminAddress>,
    /// The Secret with the token of the voters' `admin.controller` listener. Each host of --admin must begin
    /// with its node's name.
    #[arg(long, value_name = "NAME")]
    token_secret: Option<String>,
    /// The namespace of the gateway pods.
    #[arg(long, env = "POD_NAMESPACE")]
    pub namespace: String,
    /// The unique name of this replica.
    #[arg(long, env = "POD_NAME", value_parser = clap::builder::NonEmptyStringValueParser::new())]
    pub identity: String,
    /// The name of the Lease, and of an existing ConfigMap. Deleting that ConfigMap deletes the Lease and the
    /// Gateways' Services.
    #[arg(long, default_value = "quorumgate-controller")]
    pub name: String,
    /// The prefix of the names of the Gateways' Services.
    #[arg(long, value_name = "NAME", default_value = "quorumgate")]
    pub release: String,
    /// The labels of the gateway pods, separated by commas.
    #[arg(long, value_name = "KEY=VALUE", value_delimiter = ',', value_parser = parse_label, required = true)]
    selector: Vec<(String, String)>,
    /// The labels, annotations and spec fields of the Gateways' Services, as a partial Service.
    #[arg(long, value_name = "JSON", default_value = "{}", value_parser = parse_template)]
    service_template: ServiceTemplate,
    /// The `loadBalancerIP`, `externalIPs`, `nodePort`, `httpsNodePort` and `annotations` of the Service of
    /// Ingresses.
    #[arg(long, value_name = "JSON", default_value = "{}", value_parser = parse_exposure)]
    ingress_service: IngressExposure,
    /// A proxy reports each client's address to the nodes, so do not warn that the Services hide it.
    #[arg(long, env = "QUORUMGATE_BEHIND_PROXY")]
    behind_proxy: bool,
    /// Watch only these namespaces, separated by commas. The controller then needs no ClusterRole, and serves
    /// only --class-name.
    #[arg(long, value_name = "NAMES", value_delimiter = ',')]
    watch_namespaces: Vec<String>,
    /// The name of this installation's GatewayClass and IngressClass.
    #[arg(long, value_name = "NAME", default_value = "quorumgate")]
    class_name: String,
    /// With --watch-namespaces, also serve the Ingresses that name no class.
    #[arg(long, requires = "watch_namespaces")]
    default_ingress_class: bool,
    #[command(flatten)]
    routing: RoutingOptions,
    /// Serve the GatewayClasses and IngressClasses that name this controller.
    #[arg(long, value_name = "NAME", default_value = CONTROLLER_NAME)]
    pub controller_name: String,
    /// Where to serve /livez, /readyz and /metrics.
    #[arg(long, value_name = "ADDRESS", default_value = "0.0.0.0:9102")]
    health: SocketAddr,
    /// The format of the log.
    #[arg(long, value_enum, default_value_t = LogFormat::Text)]
    log_format: LogFormat,
    /// What to log, such as `debug`.
    #[arg(long, env = "QUORUMGATE_LOG", value_name = "FILTER", default_value = "info")]
    log_filter: String,
}

#[derive(Clone, Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct ServiceTemplate {
    metadata: TemplateMetadata,
    spec: TemplateSpec,
}

#[derive(Clone, Default, Deserialize)]
#[serde(deny_unknown_fields)]
struct TemplateMetadata {
    labels: Option<BTreeMap<String, String>>,
    annotations: Option<BTreeMap<String, String>>,
}

#[derive(Clone, Default, Deserialize)]
struct TemplateSpec {
    r#type: Option<String>,
    #[serde(flatten)]
    rest: serde_json::Map<String, serde_json::Value>,
}

fn parse_exposure(json: &str) -> serde_json::Result<IngressExposure> {
    serde_json::from_str(json)
}

fn parse_template(json: &str) -> serde_json::Result<ServiceTemplate> {
    serde_json::from_str(json)
}

#[derive(Debug, thiserror::Error)]
#[error("expected KEY=VALUE")]
struct InvalidLabel;

fn parse_label(text: &str) -> Result<(String, String), InvalidLabel> {
    text.split_once('=').map(|(key, value)| (key.to_owned(), value.to_owned())).ok_or(InvalidLabel)
}

impl Options {
    pub fn settings(&self) -> Settings {
        let ServiceTemplate { metadata, spec } = self.service_template.clone();
        Settings {
            controller_name: self.controller_name.clone(),
            namespace: self.namespace.clone(),
            release: self.release.clone(),
            selector: self.selector.iter().cloned().collect(),
            service_type: spec.r#type.unwrap_or_else(|| "LoadBalancer".to_owned()),
            service_labels: metadata.labels.unwrap_or_default(),
            service_annotations: metadata.annotations.unwrap_or_default(),
            service_spec: spec.rest,
            uses_peer_address: !self.behind_proxy,
            ingress_service: self.ingress_service.clone(),
            ingress_classes: [self.class_name.clone()].into(),
            is_namespaced: !self.watch_namespaces.is_empty(),
            ..self.routing.settings()
        }
    }
}

/// What a replica keeps up to date, whether it is the leader or the standby.
pub struct Context {
    pub options: Options,
    pub api_server: ApiServer,
    pub admin: Admin,
    pub cache: Cache,
    pub references: References,
    pub files: watch::Sender<Files>,
    /// Of the active revision. The Lease passes it on to the next leader.
    pub usage: Mutex<NamespaceUsage>,
    pub health: Arc<Health>,
}

pub fn run(options: Options) -> Result<ExitCode, ControllerError> {
    // `kube` logs responses that it cannot parse, and they may contain Secrets.
    let filter =
        EnvFilter::try_new(format!("{},kube=off", options.log_filter)).map_err(ControllerError::startup)?;
    log_queue::start().map_err(ControllerError::io("start the log thread"))?;
    let log = tracing_subscriber::fmt().with_env_filter(filter).with_writer(|| EscapingWriter(QueuedStderr));
    match options.log_format {
        LogFormat::Json => log.json().init(),
        LogFormat::Text => log.with_ansi(false).with_target(false).init(),
    }
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let runtime = runtime.map_err(ControllerError::io("start the runtime"))?;
    let result = runtime.block_on(Box::pin(serve(options)));
    runtime.shutdown_background();
    result.map(|()| ExitCode::SUCCESS)
}

async fn serve(options: Options) -> Result<(), ControllerError> {
    let listener = TcpListener::bind(options.health).await;
    let listener = listener.map_err(ControllerError::io(format!("listen on {}", options.health)))?;
    let api_server = ApiServer::connect().await.map_err(ControllerError::startup)?;
    let secrets = kube::Api::namespaced(api_server.client(), &options.namespace);
    let token = options.token_secret.clone().map(|name| AdminToken::start(secrets, name));
    tracing::info!(version = env!("CARGO_PKG_VERSION"), identity = options.identity, "starting");

    let scope = WatchScope {
        namespaces: options.watch_namespaces.iter().cloned().collect(),
        own_namespace: options.namespace.clone(),
    };
    let cache = Cache::new(&scope);
    if !scope.namespaces.is_empty() {
        for class in scope::assumed_classes(
            &options.class_name,
            &options.controller_name,
            options.default_ingress_class,
        ) {
            cache.insert(class);
        }
    }

    let context = Context {
        admin: Admin::new(&options.admin, token),
        options,
        api_server,
        cache,
        references: References::default(),
        files: watch::Sender::new(Files::Unread),
        usage: Mutex::default(),
        health: Arc::default(),
    };
    let election = Election::new(&context);
    let watchers = scope
        .cached()
        .into_iter()
        .map(|collection| watcher::run(&context.api_server, &context.cache, &context.health, collection));
    let followers =
        scope.referenced().into_iter().map(|collection| watcher::follow_references(&context, collection));
    let lead = async {
        loop {
            election.during_term(Box::pin(leader::run(&context))).await;
        }
    };
    // Only the first branch completes. None is spawned, so a panic in any of them ends the process.
    tokio::select! {
        biased;
        signal = terminated() => {
            signal.map_err(ControllerError::io("install signal handlers"))?;
        }
        () = election.run() => {}
        () = health::serve(listener, &context.health) => {}
        () = base::follow_files(&context) => {}
        () = lead => {}
        _ = join_all(watchers) => {}
        _ = join_all(followers) => {}
    }
    election.release().await;
    Ok(())
}
