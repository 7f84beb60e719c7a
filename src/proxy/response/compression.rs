//! Response compression, with a bound on the memory of its compressors.

use config::response::Compression;
use gateway_io::fair_semaphore::FairSemaphore;
use http::{Method, Response};
use router::message::content_coding;
use telemetry::exchange::Exchange;
use world::capacity::Owner;

use super::ResponseBody;

/// Concurrently compressed responses per worker thread. Each takes about 400 KiB.
const COMPRESSORS_MAX: usize = 256;

/// The compressors of one worker thread. One tenant gets at most half of them.
pub struct Compressors(FairSemaphore<Owner>);

impl Default for Compressors {
    fn default() -> Self {
        Self(FairSemaphore::new(COMPRESSORS_MAX, 0))
    }
}

impl Compressors {
    /// Compresses `response` if it and its request allow that. Without a free compressor, it is sent uncompressed.
    pub fn compress(
        &self,
        settings: &Compression,
        exchange: &Exchange,
        response: &mut Response<ResponseBody>,
    ) {
        let request = exchange.accepts_gzip.as_deref();
        let status = response.status();
        if response.body().is_tunnel()
            || !content_coding::negotiate(settings, request, status, response.headers_mut())
        {
            return;
        }
        // A response to HEAD has the headers of the response to GET.
        if exchange.method != Method::HEAD {
            let Some(permit) = exchange.owner().and_then(|owner| self.0.try_acquire_share(&owner)) else {
                return;
            };
            response.body_mut().compress(settings.level, permit);
        }
        content_coding::mark_compressed(response.headers_mut());
    }
}
