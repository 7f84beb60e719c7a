//! Top tenants by requests and by rate-limited requests, and latency and errors per route, over the last 5 to
//! 10 minutes. Pure; the time is an argument.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use config::ids::{QuotaName, RouteName, TenantId};
use serde::{Deserialize, Serialize};
use world::UnixMs;

use super::cache::{CacheLookups, CacheResult};
use super::histogram::LatencyHistogram;
use super::pairs;
use super::tenant_counts::TenantCounts;
use super::tenant_history::Unsampled;

/// The length of a window. The previous window is kept too, so a reading covers one to two window lengths.
const WINDOW_MS: u64 = 300_000;
/// The maximum number of routes with a histogram of their own.
const ROUTES_MAX: usize = 500;
/// The maximum number of quotas in shadow mode whose would-be rejections are counted by tenant.
const SHADOW_QUOTAS_MAX: usize = 16;

/// The current and the previous window.
#[derive(Debug, Default)]
pub struct RollingWindows {
    now: Window,
    before: Arc<Window>,
    unsampled: Unsampled,
}

/// The statistics of one window. Nodes exchange them as JSON, so the field names must not change.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Window {
    /// The start of the window, or 0 if nothing was counted.
    pub from: UnixMs,
    /// Requests by tenant.
    pub busiest: TenantCounts,
    /// Responses with status 429, by tenant.
    pub refused: TenantCounts,
    /// Time from a request's arrival to its response head. `None` counts unrouted requests and routes beyond
    /// the limit.
    #[serde(with = "pairs")]
    pub routes: BTreeMap<Option<RouteName>, LatencyHistogram>,
    /// Keyed like `routes`. Only routes with an error have an entry.
    #[serde(with = "pairs")]
    pub errors: BTreeMap<Option<RouteName>, RouteErrors>,
    /// Requests that a quota in shadow mode would have rejected, by tenant.
    #[serde(with = "pairs")]
    pub shadow: BTreeMap<QuotaName, TenantCounts>,
    /// Only routes with `cache` have an entry.
    #[serde(with = "pairs")]
    pub cache: BTreeMap<RouteName, CacheLookups>,
}

/// The responses of one route with a status of 400 or above.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub struct RouteErrors {
    /// Status 429.
    pub rate_limited: u64,
    /// Other 4xx statuses.
    pub rejected: u64,
    /// 5xx statuses.
    pub failed: u64,
    /// The requests that the route's latency histogram omits.
    untimed: u64,
}

impl RollingWindows {
    /// Records a request. `latency` is the time to the response head, or `None` for a rejected request, which
    /// does not reflect its route's latency.
    pub fn record(
        &mut self,
        now: UnixMs,
        route: Option<&RouteName>,
        tenant: Option<&TenantId>,
        status: u16,
        latency: Option<Duration>,
    ) {
        self.rotate(now);
        let window = &mut self.now;
        window.busiest.record_response(tenant, status, now, &mut self.unsampled);
        if status >= 400 {
            window.record_error(now, route, tenant, status, latency.is_some());
        }
        let Some(latency) = latency else { return };
        let key = route.filter(|route| {
            window.routes.len() < ROUTES_MAX || window.routes.contains_key(&Some((*route).clone()))
        });
        window.routes.entry(key.cloned()).or_default().record(latency);
    }

    /// Records a new connection of a TCP route, which has no tenant and no latency.
    pub fn record_connection(&mut self, now: UnixMs, route: Option<&RouteName>, status: u16) {
        self.rotate(now);
        if status >= 400 {
            self.now.record_error(now, route, None, status, false);
        } else {
            self.now.errors_of(route).untimed += 1;
        }
    }

    /// Records that `quota` would have rejected a request. Call it after [`Self::record`].
    pub fn record_shadow_rejection(&mut self, now: UnixMs, quota: &QuotaName, tenant: Option<&TenantId>) {
        let shadow = &mut self.now.shadow;
        if shadow.len() < SHADOW_QUOTAS_MAX || shadow.contains_key(quota) {
            shadow.entry(quota.clone()).or_default().record(tenant, now);
        }
    }

    /// Call it after [`Self::record`].
    pub fn record_cache_result(&mut self, route: &RouteName, result: CacheResult) {
        let cache = &mut self.now.cache;
        if cache.len() < ROUTES_MAX || cache.contains_key(route) {
            cache.entry(route.clone()).or_default().count(result);
        }
    }

    fn rotate(&mut self, now: UnixMs) {
        let age = now.0.saturating_sub(self.now.from.0);
        // Also rotate if the clock was set back.
        if age >= WINDOW_MS || now < self.now.from {
            self.now.busiest.move_responses(&mut self.unsampled);
            let completed = std::mem::replace(&mut self.now, Window { from: now, ..Window::default() });
            self.before = Arc::new(if age < 2 * WINDOW_MS { completed } else { Window::default() });
        }
    }

    /// The responses of each tenant since the last call.
    pub(crate) fn take_unsampled(&mut self) -> Unsampled {
        self.now.busiest.move_responses(&mut self.unsampled);
        std::mem::take(&mut self.unsampled)
    }

    /// Returns both windows. The caller merges them after releasing the lock that requests wait for.
    pub fn read(&mut self, now: UnixMs) -> (Window, Arc<Window>) {
        self.rotate(now);
        (self.now.clone(), self.before.clone())
    }
}

impl Window {
    fn record_error(
        &mut self,
        now: UnixMs,
        route: Option<&RouteName>,
        tenant: Option<&TenantId>,
        status: u16,
        is_timed: bool,
    ) {
        let errors = self.errors_of(route);
        errors.untimed += u64::from(!is_timed);
        match status {
            429 => {
                errors.rate_limited += 1;
                self.refused.record(tenant, now);
            }
            500.. => errors.failed += 1,
            _ => errors.rejected += 1,
        }
    }

    fn errors_of(&mut self, route: Option<&RouteName>) -> &mut RouteErrors {
        let route = route.cloned();
        let has_room = self.errors.len() < ROUTES_MAX || self.errors.contains_key(&route);
        self.errors.entry(if has_room { route } else { None }).or_default()
    }

    /// All requests of a route, including rejected ones.
    pub fn requests(&self, route: &Option<RouteName>) -> u64 {
        let timed = self.routes.get(route).map_or(0, LatencyHistogram::count);
        timed + self.errors.get(route).map_or(0, |errors| errors.untimed)
    }

    /// Merges the statistics of another window, thread or node.
    pub fn merge(&mut self, other: &Self) {
        if other.from.0 > 0 {
            self.from = if self.from.0 == 0 { other.from } else { self.from.min(other.from) };
        }
        self.busiest.merge(&other.busiest);
        self.refused.merge(&other.refused);
        for (route, durations) in &other.routes {
            self.routes.entry(route.clone()).or_default().merge(durations);
        }
        for (route, lookups) in &other.cache {
            let sum = self.cache.entry(route.clone()).or_default();
            sum.hits += lookups.hits;
            sum.misses += lookups.misses;
        }
        for (route, errors) in &other.errors {
            let sum = self.errors.entry(route.clone()).or_default();
            sum.rate_limited += errors.rate_limited;
            sum.rejected += errors.rejected;
            sum.failed += errors.failed;
            sum.untimed += errors.untimed;
        }
        for (quota, tenants) in &other.shadow {
            self.shadow.entry(quota.clone()).or_default().merge(tenants);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reading_covers_the_last_five_to_ten_minutes() {
        let mut windows = RollingWindows::default();
        let route = RouteName::parse("a").expect("a name");
        let tenant = TenantId::parse("t").expect("a name");
        let minute = |minute: u64| UnixMs(1_000_000_000 + minute * 60_000);
        for at in 0..14 {
            let status = if at % 2 == 0 { 200 } else { 429 };
            let latency = (status == 200).then_some(Duration::from_millis(at));
            windows.record(minute(at), Some(&route), Some(&tenant), status, latency);
        }
        // the windows are minutes 5 to 9, and 10 to 13
        let read = |windows: &mut RollingWindows, at| {
            let (mut sum, before) = windows.read(at);
            sum.merge(&before);
            sum
        };
        let window = read(&mut windows, minute(13));
        assert_eq!((window.from, window.busiest.total(), window.refused.total()), (minute(5), 9, 5));
        assert_eq!(window.routes[&Some(route)].count(), 4, "rejected requests have no latency");
        // and old windows are dropped, also when the clock is set back
        assert_eq!(read(&mut windows, minute(40)).busiest.total(), 0);
        windows.record(minute(40), None, None, 200, None);
        assert_eq!(read(&mut windows, minute(1)).from, minute(1));
    }
}
