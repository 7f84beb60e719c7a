//! The node file: the local settings that one process needs before it joins its cluster.

mod admin;
mod environment;
mod limits;
mod listeners;
mod memory;
mod named_listeners;
mod peers;
mod quota_service;
mod telemetry;
mod values;
mod webhooks;

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use self::admin::{AdminFile, AdminHttps};
pub use self::admin::{ControllerFile, HealthFile};
pub use self::environment::Environment;
pub use self::limits::{Http2Limits, Limits};
pub use self::listeners::{CertificateFiles, ClientCertificate, HttpFile, HttpsFile, TlsVersion};
pub use self::memory::MemoryLimit;
pub use self::named_listeners::{ListenerFile, QUOTA_SERVICE_LISTENER};
pub use self::peers::{ClusterFile, NodeRole, TlsFiles};
pub use self::quota_service::{QuotaServiceFile, QuotaServiceTls};
pub use self::telemetry::{AccessLogFile, AccessLogFormat, LogFile, TracesFile};
use self::values::FilePath;
pub use self::values::parse_host_port;
pub use self::webhooks::{AlertFormat, AlertsFile, Severity, UsageWebhookFile};
use super::misplaced_keys::{self, FileKind};
use crate::declare::section;
use crate::diagnostic::{Parsed, conclude};
use crate::ids::{ListenerName, NodeName};
use crate::kind::{Boolean, Kind, Number, any_text, list, map, name};
use crate::reader::{ConfigValue, Diagnostics, Fields};
use crate::section::{Partial, Section, defaults, section};
use crate::shape::Key;
use crate::variables::Expansion;
use crate::{lint, variables, yaml};

/// Parses a node file in an empty environment. See [`parse_in`].
///
/// # Errors
/// The errors in file order, or a single syntax error.
pub fn parse(text: &str, folder: &Path) -> Parsed<NodeFile> {
    parse_in(text, folder, &|_| None)
}

/// Parses a node file: YAML, or JSON of the same shape. Opens no other file. Relative paths are resolved
/// against `folder`, and `${NAME}` against `environment`.
///
/// `docs/reference/node-configuration.md` describes each key.
///
/// # Errors
/// The errors in file order, or a single syntax error.
pub fn parse_in(text: &str, folder: &Path, environment: Environment<'_>) -> Parsed<NodeFile> {
    parse_for_process(text, folder, environment, MemoryLimit::default())
}

/// Like [`parse_in`], with the defaults of `limits` sized to `memory`.
///
/// # Errors
/// The errors in file order, or a single syntax error.
pub fn parse_for_process(
    text: &str,
    folder: &Path,
    environment: Environment<'_>,
    memory: MemoryLimit,
) -> Parsed<NodeFile> {
    let written = yaml::read_with_overlays(text).map_err(|diagnostic| vec![diagnostic])?;
    let tree = environment::expand(&written, environment)?;
    let mut diagnostics = Diagnostics::default();
    let partial = NodeSections::read(&ConfigValue::root_in(&tree, folder), &mut diagnostics);
    misplaced_keys::add_help(FileKind::Node, &mut diagnostics);
    variables::check(&written, Expansion::Environment, &mut diagnostics.list);
    let mut file = NodeSections::complete(partial).ok().map(|sections| sections.into_file(folder, memory));
    diagnostics.list.extend(file.iter().flat_map(|file| lint::node(&tree, file)));

    if let Some(file) = &mut file {
        memory.lower_defaults(&mut file.limits, tree.get("limits"));
    }
    conclude(diagnostics.list, file)
}

pub(crate) fn keys() -> Vec<Key> {
    NodeSections::keys()
}

/// A complete, validated node file, with relative paths resolved.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NodeFile {
    pub name: NodeName,
    /// The file's directory. Relative secret files of the gateway configuration are resolved against it too.
    pub folder: PathBuf,
    /// The data directory, used by one process at a time.
    pub data: PathBuf,
    /// The node's availability zone.
    pub zone: Option<String>,
    pub cluster: ClusterFile,
    /// The plaintext client listener.
    pub http: HttpFile,
    /// The TLS client listener.
    pub https: Option<HttpsFile>,
    /// Further client listeners.
    pub listeners: BTreeMap<ListenerName, ListenerFile>,
    pub quota_service: Option<QuotaServiceFile>,
    /// The loopback address of the admin API.
    pub admin: SocketAddr,
    /// The remote admin API listener.
    pub admin_https: Option<HttpsFile>,
    /// The admin API listener for the Kubernetes controller.
    pub admin_controller: Option<ControllerFile>,
    /// The health check listener.
    pub health: Option<HealthFile>,
    pub limits: Limits,
    /// Not a key: the limit of the process that parsed the file.
    pub memory: MemoryLimit,
    pub log: LogFile,
    pub access_log: Option<AccessLogFile>,
    pub traces: Option<TracesFile>,
    /// Alert receivers.
    pub alerts: Vec<AlertsFile>,
    pub usage_webhook: Option<UsageWebhookFile>,
    /// Adds the admission time (CLOCK_BOOTTIME, ns) to upstream requests, as `quorumgate-admitted-ns`.
    pub stamp_admissions: bool,
    /// Log entries between snapshots of up to 60 MB; larger ones are proportionally rarer. After a snapshot,
    /// the log is purged except for a quarter of this number.
    pub snapshot_after_entries: u64,
}

impl NodeFile {
    pub fn is_non_voter(&self) -> bool {
        self.cluster.role == NodeRole::NonVoter
    }

    /// The DNS name that its cluster certificate must have.
    pub fn certificate_name(&self) -> NodeName {
        if self.is_non_voter() { NodeName::non_voter_certificate() } else { self.name.clone() }
    }
}

section! {
    /// The sections of a node file.
    struct NodeSections checked by check_node {
        /// The name of this node. A voter's cluster certificate must contain it.
        name: NodeName = name(NodeName::parse).required(),
        /// The data directory. Each node needs its own.
        data: PathBuf = FilePath.required(),
        /// The node's availability zone. Upstream endpoints with the same `zone` are preferred.
        zone: Option<String> = any_text().optional("none"),
        /// Connections to other nodes.
        cluster: ClusterFile = section().required(),
        /// The plaintext client listener. A node needs at least one listener.
        http: HttpFile = section().or_empty("none"),
        /// The TLS client listener.
        https: Option<HttpsFile> = section().optional("none"),
        /// Further client listeners, by the name that routes use in `match.listeners`.
        listeners: BTreeMap<ListenerName, ListenerFile> =
            map(named_listeners::parse_name, section(), 64).or_empty("none"),
        /// The quota service: Envoy's rate limit service, forward auth for other proxies, and
        /// `POST /v1/check`.
        quota_service: Option<QuotaServiceFile> = section().optional("none"),
        /// The admin API.
        admin: AdminFile = section().or_else("see below", || Some(defaults())),
        /// A separate listener for load balancer health checks: `/livez`, `/readyz` and `/readyz/tokens`.
        health: Option<HealthFile> = section().optional("served only by the admin API"),
        /// Resource limits and timeouts of this process.
        limits: Limits = section().or_empty("see below"),
        /// The process log, written to standard error.
        log: LogFile = section().or_empty("see below"),
        /// The access log: one line per request, written when its response ends.
        access_log: Option<AccessLogFile> =
            section().optional("disabled; `log` has a line per request with `quorumgate=debug`"),
        /// OpenTelemetry trace export.
        traces: Option<TracesFile> = section().optional("disabled"),
        /// Alert receivers. The current leader sends the alerts, so configure the same receivers on every
        /// node.
        alerts: Vec<AlertsFile> = list(section(), 16).or_empty("none"),
        /// The receiver of the events of `notify_at` in calendar quotas. The current leader sends them, so
        /// configure the same receiver on every node.
        usage_webhook: Option<UsageWebhookFile> = section().optional("none"),
        /// Settings for benchmarks and tests.
        debug: DebugFile = section().or_else("see below", || Some(defaults())),
    }
}

impl NodeSections {
    fn into_file(self, folder: &Path, memory: MemoryLimit) -> NodeFile {
        let Self {
            name,
            data,
            zone,
            cluster,
            http,
            https,
            listeners,
            quota_service,
            admin,
            health,
            limits,
            log,
            access_log,
            traces,
            alerts,
            usage_webhook,
            debug,
        } = self;

        NodeFile {
            name,
            folder: folder.to_owned(),
            memory,
            data,
            zone,
            cluster,
            http,
            https,
            listeners,
            quota_service,
            admin: admin.listen,
            admin_https: admin.https.map(AdminHttps::into_file),
            admin_controller: admin.controller,
            health,
            limits,
            log,
            access_log,
            traces,
            alerts,
            usage_webhook,
            stamp_admissions: debug.stamp_admissions,
            snapshot_after_entries: debug.snapshot_after_entries,
        }
    }
}

fn check_node(node: &mut Partial<NodeSections>, fields: &Fields<'_>, diagnostics: &mut Diagnostics) {
    if fields.get("https").is_none()
        && fields.get("listeners").is_none()
        && fields.get("quota_service").is_none()
        && let Some(http) = fields.get_required(diagnostics, "http")
        // Its other keys were already validated.
        && let Some(http) = http.fields(&mut Diagnostics::default(), &["listen"])
    {
        http.get_required(diagnostics, "listen");
    }
    if let Some(listeners) = &node.listeners {
        let http = node.http.iter().filter_map(|http| http.listen);
        let https = node.https.iter().flatten().map(|https| https.listen);
        let service = node.quota_service.iter().flatten().map(|service| service.listen);
        named_listeners::check(listeners, http.chain(https).chain(service).collect(), fields, diagnostics);
    }
    if let (Some(name), Some(cluster)) = (&node.name, &mut node.cluster) {
        peers::check_names(name, cluster, fields, diagnostics);
    }
}

section! {
    /// Settings for benchmarks and tests.
    struct DebugFile {
        /// Adds the admission time to each upstream request, as `quorumgate-admitted-ns`.
        stamp_admissions: bool = Boolean.or("false"),
        /// Raft log entries between snapshots. Beyond 60 MB, the number grows with the snapshot's size.
        snapshot_after_entries: u64 = Number(8..=1_000_000).or("20000"),
    }
}

/// The default of `debug.snapshot_after_entries`: about 20 MB of log at most.
pub const SNAPSHOT_AFTER_ENTRIES_DEFAULT: u64 = 20_000;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_non_voter_needs_peers_and_a_name_of_its_own() {
        let errors = |name: &str, peers: &str| {
            let text = format!(
                "{{name: {name}, data: d, http: {{listen: '127.0.0.1:1'}}, \
                 cluster: {{role: non-voter, listen: '127.0.0.1:2', plaintext: true, peers: {{{peers}}}}}}}"
            );
            let errors = parse(&text, Path::new("/")).err().unwrap_or_default();
            errors.into_iter().map(|error| error.path).collect::<Vec<_>>()
        };
        assert!(errors("pod", "a: '127.0.0.1:3'").is_empty());
        assert_eq!(errors("pod", ""), ["cluster"]);
        assert_eq!(errors("a", "a: '127.0.0.1:3'"), ["name"]);
        assert_eq!(errors(NodeName::NON_VOTER_CERTIFICATE, "a: '127.0.0.1:3'"), ["name"]);
    }

    #[test]
    fn the_snapshot_constant_equals_the_declared_default() {
        assert_eq!(defaults::<DebugFile>().snapshot_after_entries, SNAPSHOT_AFTER_ENTRIES_DEFAULT);
    }
}
