//! Records a request whose head exceeds a limit of the node. It never enters the pipeline, so it would leave
//! no record.

use std::sync::Arc;

use http::{HeaderMap, Method, StatusCode};
use message::body::RequestEnd;
use message::caller::Caller;
use message::header_set::HeaderSet;
use message::received::Arrival;
use message::recorded_path::RecordedPath;
use message::rejection::Rejection;
use telemetry::exchange::{Exchange, ResponseEnd};
use tokio::time::Instant;

use crate::pipeline::Gateway;

/// - `received`: the bytes that hyper has read, from the start of the head.
/// - `end`: [`ResponseEnd::HeadTooLarge`] or [`ResponseEnd::HeadTimeout`].
#[cold]
pub(crate) fn record(gateway: &Gateway, caller: &Arc<Caller>, received: &[u8], end: ResponseEnd) {
    let head = String::from_utf8_lossy(received);
    let mut lines = head.trim_start().lines().take_while(|line| !line.is_empty());
    let mut words = lines.next().unwrap_or_default().split([' ', '?', '#']);
    let Some(Ok(method)) = words.next().map(str::parse::<Method>) else { return };
    let Some(path) = words.next() else { return };

    let arrival = Arrival { id: gateway.ids.next(), caller: Arc::clone(caller), at: Instant::now() };
    let observers = Arc::clone(&gateway.observers);
    let mut exchange = Exchange::begin(
        observers,
        arrival,
        method,
        &HeaderMap::new(),
        HeaderSet::default(),
        RequestEnd::default(),
    );
    // An absolute target may contain a password.
    if path.starts_with('/') {
        exchange.path = RecordedPath::new(path);
    }

    exchange.end = end;
    if end == ResponseEnd::HeadTimeout {
        exchange.status = StatusCode::REQUEST_TIMEOUT.as_u16();
    } else {
        exchange.status = StatusCode::REQUEST_HEADER_FIELDS_TOO_LARGE.as_u16();
        let fields_max = gateway.limits.headers_max;
        if lines.count() > fields_max {
            exchange.rejection = Some(Rejection::TooManyHeaders { fields_max });
        }
    }
    exchange.report_abort();
}
