//! The build version, and the standard `process_*` metrics of Prometheus client libraries.

use gateway_io::os::process::ProcessUsage;

use super::catalog;
use super::registry::Scrape;

pub(super) fn collect(scrape: &mut Scrape, usage: &ProcessUsage) {
    scrape.family(&catalog::BUILD_INFO).add(&[env!("CARGO_PKG_VERSION")], 1_u64);
    scrape.set_if_known(&catalog::PROCESS_CPU, usage.cpu_s);
    scrape.set_if_known(&catalog::PROCESS_RESIDENT_MEMORY, usage.resident_bytes);
    scrape.set_if_known(&catalog::PROCESS_VIRTUAL_MEMORY, usage.virtual_bytes);
    scrape.set_if_known(&catalog::PROCESS_START_TIME, usage.started_unix_s);
    scrape.set_if_known(&catalog::PROCESS_OPEN_FDS, usage.descriptors);
    scrape.set_if_known(&catalog::PROCESS_MAX_FDS, usage.descriptors_max);
}
