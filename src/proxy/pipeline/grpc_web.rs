//! Translates a gRPC-Web call right after routing, and its response last. All steps in between see gRPC.

use http::Response;
use message::grpc_web::GrpcWebCall;
use telemetry::exchange::Exchange;

use crate::response::ResponseBody;
use crate::steps::Routed;

#[cold]
pub(super) fn translate_request(routed: &mut Routed, exchange: &mut Exchange) {
    let received = routed.received();
    let Some(call) = GrpcWebCall::of(received.method(), received.headers()) else { return };
    if routed.rule().route.grpc_web {
        routed.translate_grpc_web(&call);
    }
    exchange.grpc_web = Some(Box::new(call));
}

/// Hands the exchange to the gRPC body, and wraps that. So the exchange records an upstream's failure, even
/// though the client receives a complete response with an error status.
#[cold]
pub(super) fn translate_response(response: &mut Response<ResponseBody>, exchange: Box<Exchange>) {
    let status = response.status();
    let mut encoding = None;
    if let (Some(call), Some(rule)) = (&exchange.grpc_web, &exchange.rule)
        && rule.route.grpc_web
        && call.translate_response_head(status, response.headers_mut())
    {
        encoding = Some(call.response);
    }

    response.body_mut().set_exchange(exchange);
    if let Some(encoding) = encoding {
        ResponseBody::encode_grpc_web(response, encoding);
    }
}
