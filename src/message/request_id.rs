//! Request IDs and their generator.

use std::fmt;
use std::sync::atomic::{AtomicU64, Ordering};

use http::header::{HeaderMap, HeaderName, HeaderValue};
use world::World;

use super::header_values;

pub const X_REQUEST_ID: HeaderName = HeaderName::from_static("x-request-id");

/// A request's id, unique in the cluster for all practical purposes. Sent as `x-request-id`, and written to
/// logs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct RequestId(pub u128);

impl RequestId {
    /// The value of `x-request-id`.
    pub fn header_value(self) -> HeaderValue {
        header_values::hexadecimal(self.0)
    }

    /// The 32 hexadecimal digits of its text form.
    pub fn digits(self) -> [u8; 32] {
        header_values::digits(self.0)
    }

    /// A uniformly distributed hash of the id, for sampling.
    pub fn point(self) -> u64 {
        mix(self.0 as u64 ^ (self.0 >> 64) as u64)
    }
}

impl fmt::Display for RequestId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:032x}", self.0)
    }
}

/// The `X-Request-Id` that a proxy sent, unless it is repeated or does not look like an ID. Many proxies pass
/// on the client's.
pub(super) fn of_proxy(headers: &HeaderMap) -> Option<Box<str>> {
    let mut values = headers.get_all(X_REQUEST_ID).iter();
    let (Some(value), None) = (values.next(), values.next()) else { return None };

    let id = value.to_str().ok()?;
    let is_plain = id.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_.:=/+|@#".contains(&byte));
    (is_plain && (1..=200).contains(&id.len())).then(|| id.into())
}

/// Generates request ids. They double as trace ids, which samplers expect to be random in every bit. An id is
/// a permutation of 64 random bits per worker and a counter with a random start, so it never repeats.
#[derive(Debug)]
pub struct RequestIds {
    worker: u64,
    next: AtomicU64,
}

impl RequestIds {
    pub fn new(world: &World) -> Self {
        let mut seed = [0; 16];
        world.rng.fill(&mut seed);
        let seed = u128::from_le_bytes(seed);
        Self { worker: (seed >> 64) as u64, next: AtomicU64::new(seed as u64) }
    }

    pub fn next(&self) -> RequestId {
        let count = self.next.fetch_add(1, Ordering::Relaxed);
        let low = mix(count);
        RequestId(u128::from(mix(low ^ self.worker)) << 64 | u128::from(low))
    }
}

/// SplitMix64's finalizer: a permutation in which every output bit depends on every input bit.
fn mix(value: u64) -> u64 {
    let mixed = (value ^ (value >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    mixed ^ (mixed >> 31)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_bit_of_a_request_id_is_set_about_half_the_time() {
        let ids = RequestIds { worker: 7, next: AtomicU64::new(1) };
        let ids: Vec<u128> = (0..1_000).map(|_| ids.next().0).collect();
        for bit in 0..128 {
            let set = ids.iter().filter(|id| (**id >> bit) & 1 == 1).count();
            assert!((400..600).contains(&set), "bit {bit} is set in {set} of 1000");
        }
    }
}
