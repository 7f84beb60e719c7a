//! Response compression, with a bound on the memory of its compressors.

use config::response::Compression;
use gateway_io::fair_semaphore::FairSemaphore;
use http::{Method, Response};
use message::content_coding;
use telemetry::exchange::Exchange;
use world::capacity::Owner;

use super::ResponseBody;
use super::encoder::Encoder;

/// Concurrently compressed responses per worker thread. Each takes about 400 KiB with gzip, and up to 2 MiB
/// otherwise.
const COMPRESSORS_MAX: usize = 256;

/// The compressors of one worker thread. One tenant gets at most half of them.
pub struct Compressors(FairSemaphore<Owner>);

impl Default for Compressors {
    fn default() -> Self {
        Self(FairSemaphore::new(COMPRESSORS_MAX, 0))
    }
}

impl Compressors {
    /// Compresses `response` if it and its request allow that. Without a free compressor, it is sent
    /// uncompressed.
    pub fn compress(
        &self,
        settings: &Compression,
        exchange: &Exchange,
        response: &mut Response<ResponseBody>,
    ) {
        let request = exchange.accepted_coding.as_deref();
        let status = response.status();
        if response.body().is_tunnel()
            || !content_coding::negotiate(settings, request, status, response.headers_mut())
        {
            return;
        }
        let Some(coding) = request.map(|request| request.coding) else { return };

        // A response to HEAD has the headers of the response to GET.
        if exchange.method != Method::HEAD {
            let Some(permit) = exchange.owner().and_then(|owner| self.0.try_acquire_share(&owner)) else {
                return;
            };
            let Ok(encoder) = Encoder::new(coding, settings.level) else { return };
            response.body_mut().compress(encoder, permit);
        }
        content_coding::mark_compressed(coding, response.headers_mut());
    }
}
