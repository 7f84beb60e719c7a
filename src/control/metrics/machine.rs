//! Metrics for the node's clock, disk and memory.

use std::time::Duration;

use api::monitoring::MachineStatus;

use super::catalog;
use super::registry::Scrape;

pub(super) fn collect(scrape: &mut Scrape, status: &MachineStatus) {
    scrape.set(&catalog::LOG_WRITE_PENDING, Duration::from_millis(status.log_write_pending_ms));
    scrape.set_if_known(&catalog::DISK_FREE, status.disk_free_bytes);
    scrape.set_if_known(&catalog::CLOCK_SKEW, status.clock_skew_s.map(|seconds| seconds as f64));
    scrape.set_if_known(&catalog::CALENDAR_AHEAD, status.calendar_ahead_s);

    scrape.set_if_known(&catalog::MEMORY_LIMIT, status.memory.map(|memory| memory.limit_bytes));
    let needed = scrape.family(&catalog::MEMORY_NEEDED);
    if let Some(memory) = status.memory {
        needed.add(&["current"], memory.needed_for(memory.state_bytes));
        needed.add(&["projected"], memory.needed_for(memory.projected_state_bytes));
    }
}
