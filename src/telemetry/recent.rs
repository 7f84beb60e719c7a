//! The recent activity of one data-plane thread. Only that thread writes it; any thread may read it.

use std::sync::Arc;

use parking_lot::Mutex;
use router::charging::tenant_cache::TenantCache;
use world::World;

use super::exchange::{Exchange, ExchangeObserver};
use super::operations::OperationCounts;
use super::records::Records;
use super::settings::NodeSettings;
use super::top_tenants::RollingWindows;

/// Top tenants and route latencies of the last minutes, request records of the last hour, and the callers of
/// operations.
pub struct RecentActivity {
    world: World,
    pub(super) held: Mutex<(RollingWindows, Records)>,
    pub(super) operations: Mutex<OperationCounts>,
}

impl std::fmt::Debug for RecentActivity {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Recent")
    }
}

impl RecentActivity {
    /// Keeps at most `records_max` request records.
    pub fn new(world: World, records_max: usize, node: NodeSettings, tenants: Arc<TenantCache>) -> Self {
        let held = Mutex::new((RollingWindows::default(), Records::new(records_max, node, tenants)));
        Self { world, held, operations: Mutex::default() }
    }
}

impl ExchangeObserver for RecentActivity {
    fn ended(&self, exchange: &Exchange) {
        let now = self.world.clock.wall();
        if let Some(validation) = &exchange.validation {
            self.operations.lock().record(validation, exchange.tenant(), exchange.status, now);
        }
        let (windows, records) = &mut *self.held.lock();
        if exchange.tcp.is_none() {
            let latency = (!exchange.is_rejected()).then_some(exchange.head_after);
            windows.record(now, exchange.route(), exchange.tenant(), exchange.status, latency);
        } else if !exchange.is_tcp_opened() {
            windows.record_connection(now, exchange.route(), exchange.status);
        }
        for quota in exchange.shadow_rejections() {
            windows.record_shadow_rejection(now, quota, exchange.tenant());
        }
        if let Some(result) = exchange.cache
            && let Some(route) = exchange.route()
        {
            windows.record_cache_result(route, result);
        }
        records.insert(exchange, now);
    }

    fn tcp_opened(&self, exchange: &Exchange) {
        self.held.lock().0.record_connection(self.world.clock.wall(), exchange.route(), exchange.status);
    }

    fn aborted(&self, exchange: &Exchange) {
        self.held.lock().1.insert(exchange, self.world.clock.wall());
    }
}
