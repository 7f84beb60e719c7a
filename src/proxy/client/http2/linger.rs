//! Reads and discards the rest of a request after an early response, before its stream is reset.
//!
//! RFC 9113 section 8.1 lets a server reset such a stream at once, but curl 7.88 then reports the reset
//! instead of the response, and so do clients that send the whole body before they read.

use std::time::Duration;

use config::node::Limits;
use message::http2_body::UnreadBody;
use tokio::time::timeout;

/// Shorter than over HTTP/1.1, because a browser shows the response only when its upload is complete or reset.
const LINGER_MAX: Duration = Duration::from_secs(1);

/// Reads until the client completes or resets the request, or a limit is reached.
pub(super) async fn discard_rest(body: UnreadBody, limits: &Limits) {
    let discarding = async {
        let Ok(mut stream) = body.await else { return };

        let mut left_bytes = limits.linger_bytes_max;
        while left_bytes > 0
            && let Some(Ok(data)) = stream.data().await
        {
            left_bytes = left_bytes.saturating_sub(data.len() as u64);
            // Fails only if the stream has ended.
            let _ = stream.flow_control().release_capacity(data.len());
        }
    };
    let _ = timeout(limits.linger_timeout.min(LINGER_MAX), discarding).await;
}
