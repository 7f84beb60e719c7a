//! Names `grpc_web` when a gRPC-Web call fails at an upstream that may speak only gRPC.

use api::monitoring::SettingEffect;
use config::upstream::Protocol;
use message::rejection::Rejection;

use super::{Context, Setting};
use crate::exchange::ResponseEnd;

impl Context<'_> {
    pub(super) fn untranslated_grpc_web(&self) -> Option<SettingEffect> {
        let exchange = self.exchange;
        let route = self.route?;
        if exchange.grpc_web.is_none() || route.grpc_web || self.upstream?.protocol != Protocol::Http2 {
            return None;
        }

        let setting = Setting::of_route(route, "grpc_web", false);
        let effect = "The upstream received a gRPC-Web call, which most gRPC servers reject.";
        let effect = match (&exchange.rejection, exchange.status) {
            // That is how gRPC servers react to an unknown content type.
            (Some(Rejection::UpstreamBroken { .. }), _) | (None, 415) => setting.cause(effect),
            (None, 400..) if exchange.has_response() => setting.note(effect),
            (None, _) if exchange.end == ResponseEnd::UpstreamCut => setting.note(effect),
            _ => return None,
        };
        Some(effect.with_remedy("Unless the upstream speaks gRPC-Web, set `grpc_web: true` on the route."))
    }
}
