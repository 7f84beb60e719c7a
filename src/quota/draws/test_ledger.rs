//! A real ledger that applies entries at once, without a leader or a log.

use std::sync::Arc;

use config::gateway::GatewayConfiguration;
use config::ids::NodeName;
use config::quota::Quota;
use state::State;
use state::approvals::ApprovalsChange;
use state::command::{Command, ConfigChange, Member, Outcome, Register, Stamped};
use state::draws::{DrawReport, DrawsChange};
use state::ids::{ClusterTime, RaftId, SessionId};
use state::replica::LedgerReplica;
use state::secret::SecretKey;
use world::BootNs;

/// Entries that [`bootstrapped`] has applied.
pub const BOOTSTRAP_ENTRIES: u64 = 2;

/// The state of a new cluster with these quotas.
pub fn bootstrapped(quotas: Vec<Quota>) -> State {
    let mut state = State::default();
    let founder = Member { name: NodeName::parse("n1").expect("a valid name"), address: "n1:1".to_owned() };
    state.apply(1, 1, &Command::Bootstrap { cluster_id: 1, secret: SecretKey::new([1; 16]), founder });
    state.apply(1, 1, &Command::SetProtocol(state::PROTOCOL_MAX));

    let configuration = GatewayConfiguration { quotas, ..GatewayConfiguration::default() };
    let json = serde_json::to_string(&configuration).expect("plain data").into();
    let document = Some(ConfigChange { json, expected: None, request_id: 1, note: None });
    let outcome =
        state.apply(BOOTSTRAP_ENTRIES, 1, &Command::Stamped(Stamped { document, ..entry(BootNs(0)) }));
    assert!(matches!(outcome, Outcome::Stamped(outcome) if matches!(outcome.document, Some(Ok(_)))));
    state
}

fn entry(now: BootNs) -> Stamped {
    Stamped {
        term: 1,
        stamp: ClusterTime(now.0),
        document: None,
        tenants: None,
        accounts: None,
        registers: Vec::new(),
        batches: Vec::new(),
        draws: DrawsChange::default(),
        approvals: ApprovalsChange::default(),
    }
}

/// Has one session.
pub struct TestLedger {
    state: State,
    index: u64,
}

impl TestLedger {
    pub const SESSION: SessionId = SessionId(1);

    pub fn new(quotas: Vec<Quota>) -> Self {
        Self { state: bootstrapped(quotas), index: BOOTSTRAP_ENTRIES }
    }

    pub fn book(&mut self, report: DrawReport, now: BootNs) -> Arc<LedgerReplica> {
        self.apply(DrawsChange { reports: vec![report], constrained: Vec::new() }, now)
    }

    pub fn apply(&mut self, draws: DrawsChange, now: BootNs) -> Arc<LedgerReplica> {
        self.commit(Stamped { draws, ..entry(now) }, now)
    }

    pub fn begin_handover(&mut self, now: BootNs) -> Arc<LedgerReplica> {
        let approvals = ApprovalsChange { handover: Some(true), ..ApprovalsChange::default() };
        self.commit(Stamped { approvals, ..entry(now) }, now)
    }

    fn commit(&mut self, entry: Stamped, now: BootNs) -> Arc<LedgerReplica> {
        self.index += 1;
        let registers = vec![Register { node: RaftId(1), nonce: 1 }];
        self.state.apply(self.index, 1, &Command::Stamped(Stamped { registers, ..entry }));
        Arc::new(LedgerReplica::new(self.state.ledger().clone(), self.index, ClusterTime(now.0), now))
    }
}
