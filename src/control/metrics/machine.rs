//! Metrics for the node's clock and disk.

use std::time::Duration;

use api::monitoring::MachineStatus;

use super::catalog;
use super::registry::Scrape;

pub(super) fn collect(scrape: &mut Scrape, status: &MachineStatus) {
    scrape.set(&catalog::LOG_WRITE_PENDING, Duration::from_millis(status.log_write_pending_ms));
    scrape.set_if_known(&catalog::DISK_FREE, status.disk_free_bytes);
    scrape.set_if_known(&catalog::CLOCK_SKEW, status.clock_skew_s.map(|seconds| seconds as f64));
    scrape.set_if_known(&catalog::CALENDAR_AHEAD, status.calendar_ahead_s);
}
