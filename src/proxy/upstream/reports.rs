//! Reports the endpoints and the shared limits of the upstream side to monitoring.

use api::monitoring::ModelCooldown;
use config::upstream::Upstream;
use state::cache_purges::Selection;
use telemetry::upstreams::{ReportedEndpoint, UpstreamInUse, UpstreamReports, UpstreamResource};
use world::BootNs;
use world::capacity::Usage;

use super::cache::ResponseCache;
use super::capacity::SharedCapacity;
use super::endpoints::{AllEndpoints, Endpoints};

/// The parts of the upstream side that all worker threads share.
pub struct Reports {
    pub endpoints: AllEndpoints,
    pub cache: ResponseCache,
    pub capacity: SharedCapacity,
}

impl UpstreamReports for Reports {
    fn endpoints_of(&self, upstream: &Upstream, now: BootNs) -> Vec<ReportedEndpoint> {
        report(&self.endpoints.peek(upstream), now)
    }

    fn endpoints(&self, count_max: usize, now: BootNs) -> Vec<ReportedEndpoint> {
        self.endpoints.all().iter().flat_map(|endpoints| report(endpoints, now)).take(count_max).collect()
    }

    fn in_use(&self, now: BootNs) -> Vec<UpstreamInUse> {
        let summaries = self.endpoints.all().into_iter().map(|endpoints| {
            let addresses = endpoints.addresses();
            UpstreamInUse {
                name: endpoints.upstream().name.clone(),
                endpoint_count: addresses.len(),
                is_healthy: addresses.iter().all(|address| address.report(now).is_healthy()),
            }
        });
        summaries.collect()
    }

    fn purge_effect(&self, selection: &Selection) -> Option<bool> {
        self.cache.purge_effect(selection)
    }

    fn cooldowns(&self, now: BootNs) -> Vec<ModelCooldown> {
        let mut cooldowns = Vec::new();
        for endpoints in self.endpoints.all() {
            for (model, duration) in endpoints.cooldowns.durations(now) {
                cooldowns.push(ModelCooldown {
                    model: model.to_string(),
                    upstream: endpoints.upstream().name.to_string(),
                    duration_s: duration.as_secs(),
                });
            }
        }
        cooldowns
    }

    fn usage(&self, resource: UpstreamResource) -> Usage {
        match resource {
            UpstreamResource::UpstreamRequests => self.capacity.upstream_requests(),
            UpstreamResource::LongLivedConnections => self.capacity.long_lived_connections(),
            UpstreamResource::MirroredRequests => self.capacity.mirrored_requests(),
            UpstreamResource::DetachedRequests => self.capacity.detached_requests(),
            UpstreamResource::BufferedBodies => self.capacity.metered_bodies.usage(),
            UpstreamResource::IdempotencyProposals => self.capacity.idempotency_proposals(),
            UpstreamResource::ResponseCache => self.cache.usage(),
            UpstreamResource::ForwardAuthResults => self.capacity.forward_auth_results(),
        }
    }
}

fn report(endpoints: &Endpoints, now: BootNs) -> Vec<ReportedEndpoint> {
    let addresses = endpoints.addresses();
    let reports = addresses.iter().map(|address| ReportedEndpoint {
        upstream: endpoints.upstream().name.clone(),
        host: address.location.host.to_string(),
        port: address.location.port,
        address: address.to_string(),
        report: address.report(now),
        last_error: address.last_error(now),
    });
    reports.collect()
}
