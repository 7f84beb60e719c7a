//! Names for what the translator generates, such as `shop.cart.80--k3v9q0c1m7ta`.
//!
//! A name depends only on its own object, because pools, counters and quotas keyed by route are kept by name.
//! The hash distinguishes names whose readable parts are equal after truncation.

use aws_lc_rs::digest::{Context, SHA256};
use config::gateway::GatewayConfiguration;
use config::generated::HASH_CHARS;
pub use config::generated::is_generated;

/// The limit of a DNS label, which is below that of the configuration's names.
const BYTES_MAX: usize = 63;

pub(crate) type Digest = [u8; 32];

pub(crate) fn digest(parts: &[&str]) -> Digest {
    let mut context = Context::new(&SHA256);
    for part in parts {
        context.update(&(part.len() as u64).to_be_bytes());
        context.update(part.as_bytes());
    }
    context.finish().as_ref().try_into().expect("SHA-256 has 32 bytes")
}

/// 60 bits of the digest, in base 32.
pub(crate) fn hash(parts: &[&str]) -> String {
    digest(parts)[..HASH_CHARS].iter().filter_map(|byte| char::from_digit(u32::from(byte % 32), 32)).collect()
}

/// A valid name for the configuration. `hidden` only affects the hash.
pub(crate) fn generate(readable: &[&str], hidden: &[&str]) -> String {
    let plain = |c: char| if matches!(c, 'a'..='z' | '0'..='9' | '.') { c } else { '-' };
    let mut name: String = readable.join(".").chars().map(plain).collect();
    if !name.starts_with(char::is_alphabetic) {
        name.insert(0, 'k');
    }
    name.truncate(BYTES_MAX - HASH_CHARS - 2);
    format!("{name}--{}", hash(&[readable, hidden].concat()))
}

/// A valid name for a Service (RFC 1035).
pub(crate) fn dns_label(parts: &[&str]) -> String {
    generate(parts, &[]).replace('.', "-")
}

/// The base configuration of a translation's configuration.
pub fn base_of(mut merged: GatewayConfiguration) -> GatewayConfiguration {
    merged.listeners.retain(|listener| !is_generated(listener.name.as_str()));
    merged.upstreams.retain(|upstream| !is_generated(upstream.name.as_str()));
    merged.quotas.retain(|quota| !is_generated(quota.name.as_str()));
    merged.routes.retain(|route| !is_generated(route.name.as_str()));
    merged.tcp_routes.retain(|route| !is_generated(route.name.as_str()));
    merged
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_stay_valid_and_distinct_whatever_their_parts() {
        let long = "a".repeat(253);
        let parts =
            [["a-b", "c"], ["a", "b-c"], ["a", "b.c"], [&long, "x"], [&long, "y"], ["", "Ü"], ["1", "a"]];
        let names = std::collections::BTreeSet::from(parts.map(|parts| dns_label(&parts)));
        assert_eq!(names.len(), parts.len());
        for name in names {
            assert!(config::ids::RouteName::parse(&name).is_ok() && name.len() <= 63, "{name}");
        }
    }
}
