//! The node files of simulated nodes.

use std::path::{Path, PathBuf};

use config::node::NodeFile;

use super::SimulatedCluster;
use crate::machine::addresses::{
    ADMIN_PORT, CLUSTER_PORT, HTTP_PORT, HostNumber, QUOTA_SERVICE_PORT, SECRET_FILE,
};
use crate::setup::UPGRADE_FROM;

/// The folder of node files.
const FOLDER: &str = "/etc";
/// Nothing listens here.
const CLOSED_PORT: u16 = CLUSTER_PORT + 1;

/// Where nodes find the secret of all issuers: in the folder of their files.
pub(super) fn secret_file() -> PathBuf {
    Path::new(FOLDER).join(SECRET_FILE)
}

/// How long nodes wait for complete request headers.
pub const HEAD_TIMEOUT_S: u64 = 3;

/// Nodes differ in how many data-plane threads they have.
const WORKERS_MAX: u8 = 3;

impl SimulatedCluster {
    /// The node file of host `number`, with the current members as its peers. `non_voter` is the name of a
    /// non-voter.
    pub(super) fn node_file(&self, number: HostNumber, non_voter: Option<String>) -> NodeFile {
        let members = self.operator.members.all();
        let snapshot_after = self.plan.setup.snapshot_after;
        let drain_delay_ms = self.plan.setup.drain_delay_ms;
        let port = if self.faults.wrong_addresses.contains(&number) { CLOSED_PORT } else { CLUSTER_PORT };

        let peers: String = members
            .iter()
            .filter(|peer| **peer != number)
            .map(|peer| format!("    node-{peer}: 127.0.0.{peer}:{CLUSTER_PORT}\n"))
            .collect();
        let peers = if peers.is_empty() { String::new() } else { format!("  peers:\n{peers}") };

        let version = if self.older.contains(&number) {
            format!("  protocol_max: {UPGRADE_FROM}\n")
        } else {
            String::new()
        };
        let role = if non_voter.is_some() { "  role: non-voter\n" } else { "" };
        let name = non_voter.unwrap_or_else(|| format!("node-{number}"));
        let quota_service = if self.plan.setup.has_reports() {
            format!("quota_service: {{listen: \"127.0.0.{number}:{QUOTA_SERVICE_PORT}\", plaintext: true}}\n")
        } else {
            String::new()
        };
        let workers = 1 + number % WORKERS_MAX;

        let text = format!(
            "name: {name}\n\
             data: /data\n\
             cluster:\n  \
               listen: 127.0.0.{number}:{CLUSTER_PORT}\n  \
               advertise: 127.0.0.{number}:{port}\n  \
               plaintext: true\n\
               {role}{version}{peers}\
             limits: {{header_timeout: {HEAD_TIMEOUT_S}s, drain_delay: {drain_delay_ms}ms}}\n\
             http: {{listen: \"127.0.0.{number}:{HTTP_PORT}\", workers: {workers}, \
               trusted_proxies: [127.0.0.0/24]}}\n\
             admin: {{listen: \"127.0.0.{number}:{ADMIN_PORT}\"}}\n\
             {quota_service}\
             debug: {{stamp_admissions: true, snapshot_after_entries: {snapshot_after}}}\n"
        );

        match config::node::parse(&text, Path::new(FOLDER)) {
            Ok(checked) => checked.value,
            Err(diagnostics) => panic!("{}", config::diagnostic::render("node file", &text, &diagnostics)),
        }
    }
}
