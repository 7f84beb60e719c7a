//! Finds the timeout or the size limit that a request has exceeded, of the several that may apply.

use std::sync::atomic::Ordering;
use std::time::Duration;

use api::monitoring::SettingEffect;
use config::route::Route;
use config::units::{show_duration, show_size};
use config::upstream::Protocol;
use gateway_io::stream::rate::GRACE;
use message::body::BodyError;
use message::header_set::HeaderSet;
use message::rejection::{AuthService, UpstreamLimit};

use super::{Context, Setting};
use crate::exchange::ResponseEnd;

const SLOW_READER: &str = "The client read the response too slowly, so the gateway aborted it.";

/// What the gateway was waiting for when a timeout aborted a response body.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stall {
    /// For the upstream to send more of it.
    ResponseBody,
    /// For the upstream to read the request body.
    Upload,
    /// For the client to open its flow-control window.
    Http2Client,
}

impl Context<'_> {
    /// The causes of a failure that is not a rejection.
    pub(super) fn aborted(&self) -> Vec<SettingEffect> {
        let exchange = self.exchange;
        let limits = &self.node.limits;

        // A failed request body takes a response that has already begun with it, as on a gRPC stream.
        match exchange.request_end.result() {
            Some(Err(BodyError::TooLarge { bytes_max })) => {
                return Vec::from_iter(self.large_request_body(bytes_max));
            }
            Some(Err(BodyError::TimedOut)) => return self.slow_request_body(),
            _ => {}
        }
        if exchange.arrival.caller.has_stopped_reading.load(Ordering::Relaxed) {
            return self.slow_client(SLOW_READER);
        }

        let cause = match (exchange.stall, exchange.end) {
            (Some(Stall::ResponseBody), _) => self.response_body_timeout(),
            (Some(Stall::Upload), _) => self.upstream_limit(UpstreamLimit::BodyIdleTimeout),
            (Some(Stall::Http2Client), _) => Some(self.client_idle_timeout().exceeded(SLOW_READER)),
            (None, ResponseEnd::TunnelIdle) => self.tunnel_timeout(),
            (None, ResponseEnd::Drained) => {
                let setting = Setting::of_node("limits.drain_timeout", show_duration(limits.drain_timeout));
                Some(setting.cause("The node was stopping, or a revision no longer allowed the connection."))
            }
            (None, ResponseEnd::HeadTooLarge) => {
                let setting =
                    Setting::of_node("limits.header_bytes_max", show_size(limits.head_bytes_max as u64));
                Some(setting.exceeded("The request line and headers are larger."))
            }
            (None, ResponseEnd::HeadTimeout) => {
                let setting = Setting::of_node("limits.header_timeout", show_duration(limits.head_timeout));
                Some(setting.exceeded("The client took longer to send the request headers."))
            }
            (None, _) => None,
        };
        Vec::from_iter(cause)
    }

    /// `None` if `bytes_max` is a fixed limit.
    pub(super) fn large_request_body(&self, bytes_max: u64) -> Option<SettingEffect> {
        let effect = if self.exchange.is_grpc {
            "The call, or one of its messages, is larger."
        } else {
            "The request body is larger."
        };
        let value = show_size(bytes_max);

        if let Some(route) = self.route {
            let candidates = [
                ("body_bytes_max", route.body_bytes_max),
                ("contract.body_bytes_max", route.contract.as_ref().map(|contract| contract.body_bytes_max)),
                ("meter.body_bytes_max", route.meter.as_ref().map(|meter| meter.body_bytes_max)),
            ];
            if let Some((key, _)) = candidates.into_iter().find(|(_, limit)| *limit == Some(bytes_max)) {
                return Some(Setting::of_route(route, key, value).exceeded(effect));
            }
        }

        if let Some(rule) = &self.exchange.rule
            && rule
                .expressions
                .as_ref()
                .is_some_and(|expressions| expressions.json_bytes_max() == Some(bytes_max))
        {
            let value = format!("reads request.json, up to {value}");
            let cause = Setting::new(format!("routes.{}", rule.route.name), value).cause(effect);
            return Some(cause.with_remedy(
                "Set the route's `body_bytes_max`, up to 64MiB, or send large bodies to a route that does \
                     not read `request.json`.",
            ));
        }

        if let Some(rule) = &self.exchange.rule
            && let Some(service) =
                rule.auth_services().find(|service| service.settings.body_bytes_max == Some(bytes_max))
        {
            return Some(
                Setting::of_auth_service(&rule.route, service, "body_bytes_max", value).exceeded(effect),
            );
        }

        if bytes_max != self.node.limits.body_bytes_max {
            return None;
        }
        let cause = Setting::of_node("limits.body_bytes_max", value).cause(effect);
        Some(cause.with_remedy(
            "To accept larger bodies, set `body_bytes_max` or `profile: transparent` on the route.",
        ))
    }

    pub(super) fn slow_request_body(&self) -> Vec<SettingEffect> {
        const EFFECT: &str = "The client sent the request body too slowly.";
        if self.exchange.is_grpc && self.upstream.is_some_and(|upstream| upstream.protocol == Protocol::Http2)
        {
            let setting = match self.route.zip(self.route.and_then(Route::grpc_idle_timeout)) {
                Some((route, timeout)) => {
                    Setting::of_route(route, "stream_idle_timeout", show_duration(timeout))
                }
                None => self.client_idle_timeout(),
            };
            return vec![setting.exceeded(EFFECT)];
        }
        self.slow_client(EFFECT)
    }

    /// With the defaults, a silent client reaches both limits at once, and raising only one would not help.
    fn slow_client(&self, effect: &str) -> Vec<SettingEffect> {
        let limits = &self.node.limits;
        let mut causes = Vec::new();
        if limits.body_rate_min == 0 || limits.body_idle_timeout <= GRACE {
            causes.push(self.client_idle_timeout().exceeded(effect));
        }
        if limits.body_rate_min > 0 && self.exchange.arrival.at.elapsed() >= GRACE {
            let cause =
                Setting::of_node("limits.body_rate_min", show_size(limits.body_rate_min)).cause(effect);
            causes
                .push(cause.with_remedy(
                    "`limits.body_rate_min: 0B` allows any rate, and pauses of more than 30 s.",
                ));
        }
        causes
    }

    /// The timeout whose length is `waited`, in the order of their precedence.
    pub(super) fn response_timeout(&self, waited: Duration) -> Option<SettingEffect> {
        const EFFECT: &str = "The gateway stopped waiting for the response headers.";
        let route = self.route?;
        let upstream = self.upstream?;
        let value = show_duration(waited);

        for (key, timeout) in [("timeout", route.timeout), ("total_timeout", route.total_timeout)] {
            if timeout == Some(waited) {
                return Some(Setting::of_route(route, key, value).exceeded(EFFECT));
            }
        }

        if let Some(attempts) = &self.exchange.model_attempts {
            let setting =
                self.expired_total_timeout().or(attempts.timeout_key().map(|key| Setting::new(key, value)));
            return Some(setting?.exceeded(EFFECT));
        }

        if route.timeout.is_none() && route.total_timeout.is_none() {
            if waited == self.profile.body_idle_timeout(upstream)
                && self.exchange.request_end.result().is_none()
            {
                return self.upstream_limit(UpstreamLimit::BodyIdleTimeout);
            }
            if waited == self.profile.response_timeout(upstream) {
                let cause = Setting::of_upstream(upstream, "response_timeout", value).cause(EFFECT);
                return Some(cause.with_remedy(
                    "If the upstream needs longer, raise its `response_timeout`, or set `timeout` on the \
                     route.",
                ));
            }
        }

        if !self.exchange.present.has(HeaderSet::GRPC) {
            return None;
        }
        let cause = Setting::new("grpc-timeout", format!("{waited:?}"))
            .cause("The deadline in this request header expired.");
        Some(
            cause.with_remedy("The client must set a longer deadline. The gateway would have waited longer."),
        )
    }

    fn expired_total_timeout(&self) -> Option<Setting> {
        let route = self.route?;
        let timeout = route.total_timeout?;

        // The time that an LLM request has queued for its budget does not count.
        let queued =
            self.exchange.model_attempts.as_ref().and(self.exchange.admitted_after).unwrap_or_default();
        let has_expired = self.exchange.arrival.at.elapsed() >= queued + timeout;
        has_expired.then(|| Setting::of_route(route, "total_timeout", show_duration(timeout)))
    }

    fn response_body_timeout(&self) -> Option<SettingEffect> {
        if let Some(setting) = self.expired_total_timeout() {
            return Some(setting.exceeded("The response took longer, so the gateway aborted it."));
        }

        let effect = "The upstream sent nothing for this long, so the gateway aborted the response.";
        self.idle_stream("body_idle_timeout", self.profile.body_idle_timeout(self.upstream?), effect)
    }

    fn tunnel_timeout(&self) -> Option<SettingEffect> {
        let effect = "Neither side sent anything for this long, so the gateway closed the connection.";
        let timeout = self.profile.tunnel_idle_timeout(self.upstream?);
        if self.exchange.tcp.is_some() {
            let setting = Setting::of_upstream(self.upstream?, "tunnel_idle_timeout", show_duration(timeout));
            return Some(setting.exceeded(effect));
        }
        self.idle_stream("tunnel_idle_timeout", timeout, effect)
    }

    /// The route's `stream_idle_timeout`, or else the upstream's `key`.
    fn idle_stream(&self, key: &str, timeout: Duration, effect: &str) -> Option<SettingEffect> {
        if let Some(setting) = self.stream_idle_timeout() {
            return Some(setting.exceeded(effect));
        }
        let cause = Setting::of_upstream(self.upstream?, key, show_duration(timeout)).cause(effect);
        Some(cause.with_remedy("To allow longer pauses, set `stream_idle_timeout` on the route."))
    }

    pub(super) fn upstream_limit(&self, limit: UpstreamLimit) -> Option<SettingEffect> {
        let upstream = self.upstream?;
        let count = |key, value: u32| Setting::of_upstream(upstream, key, value);
        let duration = |key, value| Setting::of_upstream(upstream, key, show_duration(value));

        Some(match limit {
            UpstreamLimit::AdaptiveConcurrency => {
                Setting::of_upstream(upstream, "adaptive_concurrency", true)
                    .cause("The upstream's latency had risen, so the gateway shed the request.")
                    .with_remedy("Add capacity to the upstream, or raise the route's `importance`.")
            }
            UpstreamLimit::BodyIdleTimeout => {
                duration("body_idle_timeout", self.profile.body_idle_timeout(upstream))
                    .exceeded("The upstream read none of the request body for this long.")
            }
            UpstreamLimit::ConnectTimeout => duration(
                "connect_timeout",
                self.profile.connect_timeout(upstream),
            )
            .cause("The gateway stopped waiting for a connection.")
            .with_remedy(
                "If the endpoint is up and the node can reach it, raise the upstream's `connect_timeout`.",
            ),
            UpstreamLimit::ConnectionsMax => {
                count("connections_max", self.profile.connections_max(upstream)?)
                    .exceeded("All connections of this thread, or the caller's share of them, were in use.")
            }
            UpstreamLimit::LongLivedMax => count("long_lived_max", upstream.long_lived_max)
                .exceeded("The caller had used up its share of these streams, or of the node's open files."),
            UpstreamLimit::ResponseHeadersMax => count("response_headers_max", upstream.response_headers_max)
                .exceeded("The response has more headers."),
        })
    }

    pub(super) fn forward_auth_timeout(&self, service: AuthService) -> Option<SettingEffect> {
        let service = self.exchange.rule.as_ref()?.auth_service(service)?;
        let timeout = show_duration(service.settings.timeout);
        let setting = Setting::of_auth_service(self.route?, service, "timeout", timeout);
        Some(setting.exceeded("The gateway stopped waiting for the forward-auth service."))
    }

    pub(super) fn quota_capacity(&self) -> Vec<SettingEffect> {
        let limits = &self.node.limits;
        let effect = "The node, or the caller's share of it, had reached one of its two limits for quotas.";
        vec![
            Setting::of_node("limits.quota_waiters_max", limits.waiters_max).cause(effect),
            Setting::of_node("limits.quota_keys_max", limits.keys_max).cause(effect),
        ]
    }

    fn stream_idle_timeout(&self) -> Option<Setting> {
        let route = self.route?;
        Some(Setting::of_route(route, "stream_idle_timeout", show_duration(route.stream_idle_timeout?)))
    }

    fn client_idle_timeout(&self) -> Setting {
        Setting::of_node("limits.body_idle_timeout", show_duration(self.node.limits.body_idle_timeout))
    }
}
