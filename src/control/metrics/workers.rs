//! Metrics for the load of each worker thread.

use telemetry::worker_load::WorkerLoad;

use super::catalog;
use super::registry::Scrape;

pub(super) fn collect(scrape: &mut Scrape, loads: &[WorkerLoad]) {
    let lags = scrape.family(&catalog::WORKER_LAG);
    for (worker, load) in loads.iter().enumerate() {
        lags.add(&[&worker.to_string()], load.lag);
    }

    let overloaded = scrape.family(&catalog::WORKER_OVERLOADED);
    for (worker, load) in loads.iter().enumerate() {
        overloaded.add(&[&worker.to_string()], load.is_overloaded);
    }
}
