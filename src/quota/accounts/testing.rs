//! A cluster of one node in memory, for tests that need a working [`AccountManager`].

use std::sync::Arc;
use std::time::Duration;

use config::gateway::GatewayConfiguration;
use config::ids::NodeName;
use parking_lot::Mutex;
use state::State;
use state::accounts::{AccountCommand, Accounts, AccountsChange, CalendarChange, UsageRow};
use state::command::{Command, ConfigChange, Member, Stamped};
use state::holder::Bounds;
use state::ids::{ClusterTime, Key, RaftId};
use state::lease::LeaseError;
use state::secret::SecretKey;
use tokio::sync::watch;
use tokio::task::JoinHandle;
use world::{BootNs, BoxFuture, World};

use super::{AccountLedger, AccountManager};

const VIEW_LEASE: Duration = Duration::from_secs(5);

struct Log {
    state: State,
    index: u64,
    disconnected_at: Option<BootNs>,
}

struct MemoryLedger {
    world: World,
    log: Mutex<Log>,
    accounts: watch::Sender<Arc<Accounts>>,
}

impl MemoryLedger {
    fn apply(&self, command: &Command) {
        let mut log = self.log.lock();
        log.index += 1;
        let index = log.index;
        log.state.apply(index, 1, command);
        self.accounts.send_replace(Arc::clone(log.state.accounts()));
    }

    /// Also sets the calendar to the world's wall clock.
    fn commit(&self, document: Option<ConfigChange>, commands: Vec<AccountCommand>) {
        let minute = u32::try_from(self.world.clock.wall().0 / 60_000).expect("a date before the year 10000");
        self.apply(&Command::Stamped(Stamped {
            term: 1,
            stamp: ClusterTime(self.world.clock.boot().0),
            document,
            tenants: None,
            accounts: Some(AccountsChange { calendar: Some(CalendarChange::Advance(minute)), commands }),
            registers: Vec::new(),
            batches: Vec::new(),
            draws: Default::default(),
            approvals: Default::default(),
        }));
    }
}

impl AccountLedger for MemoryLedger {
    fn accounts(&self) -> watch::Receiver<Arc<Accounts>> {
        self.accounts.subscribe()
    }

    fn send(&self, command: AccountCommand) -> BoxFuture<'static, Result<(), LeaseError>> {
        if self.log.lock().disconnected_at.is_some() {
            return Box::pin(async { Err(LeaseError::Unreachable) });
        }
        self.commit(None, vec![command]);
        Box::pin(async { Ok(()) })
    }

    fn view_lease(&self) -> Option<BootNs> {
        Some(self.log.lock().disconnected_at.unwrap_or_else(|| self.world.clock.boot()).plus(VIEW_LEASE))
    }

    fn node(&self) -> Option<RaftId> {
        Some(RaftId::BOOTSTRAP)
    }
}

/// The real state machine, holder and actor. Commands commit at once.
pub struct TestLedger {
    ledger: Arc<MemoryLedger>,
    manager: AccountManager,
    actor: JoinHandle<()>,
}

impl TestLedger {
    /// Returns when the holder has registered, if the configuration has accounts.
    pub async fn start(world: World, configuration: &GatewayConfiguration, secret: [u8; 16]) -> Self {
        let log = Mutex::new(Log { state: State::default(), index: 0, disconnected_at: None });
        let ledger = Arc::new(MemoryLedger { world: world.clone(), log, accounts: watch::Sender::default() });
        let founder =
            Member { name: NodeName::parse("n1").expect("a valid name"), address: "n1:1".to_owned() };
        ledger.apply(&Command::Bootstrap { cluster_id: 1, secret: SecretKey::new(secret), founder });
        ledger.apply(&Command::SetProtocol(state::PROTOCOL_MAX));
        let json = serde_json::to_string(configuration).expect("plain data").into();
        ledger.commit(Some(ConfigChange { json, expected: None, request_id: 1, note: None }), Vec::new());

        let mut accounts = ledger.accounts();
        let manager =
            AccountManager::bounded(&world, ledger.clone(), Bounds { keys_max: 1000, waiters_max: 1000 });
        let actor = spawn_actor(&manager);
        if accounts.borrow().version() > 0 {
            accounts.changed().await.expect("the ledger holds the sender");
        }
        Self { ledger, manager, actor }
    }

    pub fn manager(&self) -> AccountManager {
        self.manager.clone()
    }

    /// The current usage of a key, with everything that has been settled.
    pub async fn row(&self, key: Key) -> UsageRow {
        tokio::task::yield_now().await;
        self.manager.usage(key).expect("the quota has accounts")
    }

    /// What the ledger has booked.
    pub fn accounts(&self) -> Arc<Accounts> {
        self.ledger.accounts.borrow().clone()
    }

    /// From now on no command commits. The view lease and the slots expire within 5 s.
    pub fn disconnect(&self) {
        self.ledger.log.lock().disconnected_at = Some(self.ledger.world.clock.boot());
    }

    /// Sets the calendar to the world's wall clock, as a leader does every minute.
    pub fn advance_calendar(&self) {
        self.ledger.commit(None, Vec::new());
    }

    pub fn reconnect(&self) {
        self.ledger.log.lock().disconnected_at = None;
    }

    pub fn restart_actor(&mut self) {
        self.actor.abort();
        self.actor = spawn_actor(&self.manager);
    }
}

fn spawn_actor(manager: &AccountManager) -> JoinHandle<()> {
    let manager = manager.clone();
    tokio::spawn(async move { manager.run().await })
}

impl Drop for TestLedger {
    fn drop(&mut self) {
        self.actor.abort();
    }
}
