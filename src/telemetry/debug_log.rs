//! Logs each exchange at `debug`, and a rate-limited warning for rejections that are not the client's fault,
//! and for dropped CGI variables of a front proxy.

use config::ids::{RouteName, TenantId, UpstreamName};
use message::rejection::Fault;
use parking_lot::Mutex;
use tracing::{Level, debug, enabled, warn};
use world::World;
use world::client_address::ClientAddress;
use world::warnings::WarningLimiter;

use super::exchange::{Exchange, ExchangeObserver};
use super::settings::Dropped;

/// The debug log of one data-plane thread.
pub struct DebugLog {
    world: World,
    warnings: Mutex<WarningLimiter>,
}

impl DebugLog {
    /// `world` supplies the clock for rate-limiting warnings.
    pub fn new(world: World) -> Self {
        Self { world, warnings: Mutex::default() }
    }

    /// A front proxy may set `SCRIPT_NAME` to mount an application under a prefix. The header is dropped even
    /// then, because a cloud load balancer also forwards the one that a client sends.
    #[cold]
    fn warn_of_dropped_variables(&self, exchange: &Exchange, dropped: &Dropped) {
        let caller = &exchange.arrival.caller;
        let may_be_proxy = caller.is_trusted || ClientAddress::from(caller.peer.ip()).is_internal();
        if !may_be_proxy || !exchange.was_sent() {
            return;
        }
        let Some(description) = dropped.describe_variables() else { return };
        let Some(suppressed) = self.warnings.lock().line("cgi-variables", self.world.clock.boot()) else {
            return;
        };

        let route = exchange.route().map(RouteName::as_str);
        warn!(id = %exchange.arrival.id, peer = %caller.peer, route, suppressed, "{description}");
    }
}

impl ExchangeObserver for DebugLog {
    fn ended(&self, exchange: &Exchange) {
        if let Some(dropped) = &exchange.dropped {
            self.warn_of_dropped_variables(exchange, dropped);
        }

        // At most one warning per second for each reason. It reports how many were suppressed.
        let warned = exchange.rejection.as_ref().filter(|rejection| rejection.fault() != Fault::Client);
        let suppressed =
            warned.and_then(|rejection| self.warnings.lock().line(rejection.slug(), self.world.clock.boot()));
        if suppressed.is_none() && !enabled!(Level::DEBUG) {
            return;
        }
        let Exchange { arrival, trace, method, status, attempts, response_bytes, .. } = exchange;
        let id = arrival.id;
        let peer = arrival.caller.peer;
        let route = exchange.route().map(RouteName::as_str);
        let tenant = exchange.tenant().map(TenantId::as_str);
        let upstream = exchange.upstream().map(UpstreamName::as_str);
        let endpoint = attempts.endpoint.as_deref();
        let us = |duration: std::time::Duration| duration.as_micros() as u64;
        let admitted_us = exchange.admitted_after.map(us);
        let upstream_us = attempts.waited.map(us);
        let head_us = us(exchange.head_after);
        let total_us = us(arrival.at.elapsed());
        let request_bytes = exchange.request_end.bytes();
        let request_body = exchange.request_body();
        let rejection = exchange.rejection.as_ref().map(|it| exchange.without_imported_keys(it.to_string()));
        let rejection = rejection.as_ref().map(tracing::field::display);
        macro_rules! line {
            ($level:ident, $message:literal) => {
                $level!(
                    %id, %trace, %peer, %method, route, tenant, upstream, endpoint, attempts = attempts.count,
                    status, reason = exchange.reason(), rejection, suppressed, admitted_us, upstream_us,
                    head_us, total_us, request_bytes, request_body, response_bytes, $message
                )
            };
        }
        match (suppressed, &exchange.rejection) {
            (Some(_), _) => line!(warn, "request rejected"),
            (None, Some(_)) => line!(debug, "request rejected"),
            (None, None) => line!(debug, "request completed"),
        }
    }
}
