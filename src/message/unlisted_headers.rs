//! Logs each forwarding header that a trusted proxy sends and `trusted_headers` lacks, once per name.
//!
//! A load balancer may send such a header with every request, so the lookup takes no lock.

use std::net::SocketAddr;
use std::sync::OnceLock;

use http::HeaderName;
use tracing::warn;

/// The headers that proxies commonly set. Each has its own slot, so a client that invents names cannot keep
/// them out of the log.
const COMMON: [&str; 14] = [
    "forwarded",
    "x-forwarded-access-token",
    "x-forwarded-client-cert",
    "x-forwarded-email",
    "x-forwarded-for",
    "x-forwarded-groups",
    "x-forwarded-host",
    "x-forwarded-port",
    "x-forwarded-preferred-username",
    "x-forwarded-prefix",
    "x-forwarded-proto",
    "x-forwarded-user",
    "x-real-ip",
    "x-script-name",
];
/// How many other names are logged.
const OTHERS_MAX: usize = 32;

/// The names that a node has logged.
#[derive(Debug, Default)]
pub(crate) struct UnlistedHeaderLog {
    common: [OnceLock<HeaderName>; COMMON.len()],
    others: [OnceLock<HeaderName>; OTHERS_MAX],
}

impl UnlistedHeaderLog {
    pub(crate) fn record(&self, name: &HeaderName, peer: SocketAddr) {
        if self.insert(name) {
            warn!(
                %peer,
                "The gateway dropped a proxy's header {:.64}, which is not in `http.trusted_headers`. List it \
                 only if the proxy sets it on every request, because it may be a client's.",
                name.as_str()
            );
        }
    }

    /// Whether `name` is new, and has found a free slot.
    fn insert(&self, name: &HeaderName) -> bool {
        let slots = match COMMON.iter().position(|common| *common == name.as_str()) {
            Some(index) => &self.common[index..=index],
            None => &self.others[..],
        };

        for slot in slots {
            if slot.get().is_none() && slot.set(name.clone()).is_ok() {
                return true;
            }
            if slot.get() == Some(name) {
                return false;
            }
        }
        false
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_name_is_logged_once_and_invented_names_hide_no_common_one() {
        let log = UnlistedHeaderLog::default();
        let is_logged = |name: &str| log.insert(&name.parse().expect("a name"));

        let invented = (0..1_000).filter(|index| is_logged(&format!("x-forwarded-{}", index / 2)));

        assert_eq!(invented.count(), OTHERS_MAX);
        assert_eq!([is_logged("x-forwarded-user"), is_logged("x-forwarded-user")], [true, false]);
    }
}
