//! A cluster in which three nodes have a permit to draw.

use config::gateway::GatewayConfiguration;
use config::quota::Limit;
use world::BootNs;

use crate::command::Stamped;
use crate::draws::{DrawReport, DrawsChange};
use crate::ids::{Key, SessionId, Tokens};
use crate::replica::LedgerReplica;
use crate::shadow::BucketView;
use crate::tests::fixture::{Cluster, S, document, item, stamped};

/// The first whole second at which a permit from time 0 has expired.
pub const EXPIRY: u64 = 7 * S;

#[derive(Clone)]
pub struct Rig {
    pub cluster: Cluster,
    pub sessions: [SessionId; 3],
    pub now: u64,
}

impl Rig {
    pub fn new(limit: Limit) -> Self {
        Self::configured(Cluster::bootstrapped(), &document(limit, &[]))
    }

    pub fn configured(mut cluster: Cluster, configuration: &GatewayConfiguration) -> Self {
        let sessions = [1, 2, 3].map(|node| cluster.session(node));
        let mut rig = Self { cluster, sessions, now: 0 };
        rig.configure(configuration);
        rig.renew(&[0, 1, 2]);
        rig
    }

    pub fn configure(&mut self, configuration: &GatewayConfiguration) {
        self.cluster.document(self.now, configuration).expect("a valid configuration");
    }

    /// The next report of a node whose replica is current.
    pub fn next_report(&self, node: usize, draws: &[(Key, Tokens)]) -> DrawReport {
        let ledger = self.cluster.state.ledger();
        let session = self.sessions[node];
        let seq = ledger.permits().last_report(session) + 1;
        DrawReport {
            session,
            seq,
            synced: ledger.draw_version(),
            is_last: false,
            draws: draws.to_vec(),
            approvals: Default::default(),
        }
    }

    pub fn commit(&mut self, reports: Vec<DrawReport>) {
        let draws = DrawsChange { reports, constrained: Vec::new() };
        self.cluster.apply(Stamped { draws, ..stamped(self.now) });
    }

    pub fn report(&mut self, node: usize, draws: &[(Key, Tokens)]) {
        self.commit(vec![self.next_report(node, draws)]);
    }

    pub fn renew(&mut self, nodes: &[usize]) {
        self.commit(nodes.iter().map(|node| self.next_report(*node, &[])).collect());
    }

    /// These nodes report every second, and the others are silent.
    pub fn run_until(&mut self, end: u64, nodes: &[usize]) {
        while self.now < end {
            self.now += S;
            self.renew(nodes);
        }
    }

    pub fn constrain(&mut self, key: Key) {
        let draws = DrawsChange { reports: Vec::new(), constrained: vec![key] };
        self.cluster.apply(Stamped { draws, ..stamped(self.now) });
    }

    /// Node 0 leases and spends all that the ledger grants.
    pub fn drain(&mut self, key: Key) -> Tokens {
        let lease = self.cluster.one(self.now, self.sessions[0], item(key, None, 0, 0, u64::MAX, S));
        self.cluster.one(self.now, self.sessions[0], item(key, lease.lid, 0, lease.grant, 0, S));
        lease.grant
    }

    pub fn sweep(&mut self) {
        self.cluster.sweep(self.now, 3);
    }

    pub fn bucket(&self, key: Key) -> BucketView {
        self.cluster.state.shadow(key, self.cluster.state.cluster_time()).expect("the key has a bucket")
    }

    pub fn level(&self, key: Key) -> i64 {
        self.bucket(key).central()
    }

    pub fn draw_limit(&self, key: Key) -> Tokens {
        let ledger = self.cluster.state.ledger();
        let replica = LedgerReplica::new(ledger.clone(), 0, ledger.cluster_time(), BootNs(0));
        replica.bucket(key, BootNs(0)).map_or(0, |bucket| replica.draw_limit(key, &bucket))
    }
}
