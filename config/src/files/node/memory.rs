//! Sizes a node's default budgets to the memory limit of its container.

use super::Limits;
use crate::yaml::Node;

/// The memory that the documented defaults are for.
const REFERENCE_BYTES: u64 = 1 << 30;
/// Budgets do not shrink further below this limit.
const SMALLEST_BYTES: u64 = 64 << 20;
/// A stalled download with small buffers, and a margin for the rest of the node.
const STALLED_CONNECTION_BYTES: u64 = 100 << 10;

/// The memory that a process may use. The default is unlimited.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct MemoryLimit {
    pub bytes: Option<u64>,
}

impl MemoryLimit {
    /// Whether [`Self::scale`] lowers budgets.
    pub fn lowers_defaults(self) -> bool {
        self.bytes.is_some_and(|bytes| bytes < REFERENCE_BYTES)
    }

    /// Lowers a budget for 1 GiB in proportion: with 256 MiB, 10,000 becomes 2,500. Never raises it.
    pub fn scale(self, default: u32) -> u32 {
        let bytes = self.bytes.unwrap_or(REFERENCE_BYTES).clamp(SMALLEST_BYTES, REFERENCE_BYTES);
        (u64::from(default) * bytes / REFERENCE_BYTES) as u32
    }

    /// How many stalled downloads fit into the memory. `None` if all `connections_max` do.
    pub fn advised_connections_max(self, connections_max: u32) -> Option<u64> {
        let fitting = self.bytes? / STALLED_CONNECTION_BYTES;
        if fitting < u64::from(connections_max) { Some(fitting) } else { None }
    }

    /// Scales the limits that bound memory, except those that the `written` section sets.
    ///
    /// `connections_max` stays, because an idle connection needs little memory, and a lower limit would
    /// reject it.
    pub(super) fn lower_defaults(self, limits: &mut Limits, written: Option<&Node>) {
        let is_default = |key| written.and_then(|section| section.get(key)).is_none();

        let counts = [
            ("quota_keys_max", &mut limits.keys_max),
            ("tokens_cached_max", &mut limits.tokens_cached_max),
            ("records_max", &mut limits.records_max),
        ];
        for (key, count) in counts {
            if is_default(key) {
                *count = self.scale(*count);
            }
        }
        if is_default("cache_bytes_max") {
            limits.cache_bytes_max = self.scale(limits.cache_bytes_max as u32) as usize;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::node::parse_for_process;

    fn limits(bytes: Option<u64>, written: &str) -> Limits {
        let text = format!(
            "name: a\n\
             data: data\n\
             cluster: {{listen: '127.0.0.1:1', plaintext: true}}\n\
             http: {{listen: '127.0.0.1:2'}}\n\
             {written}"
        );
        parse_for_process(&text, "/".as_ref(), &|_| None, MemoryLimit { bytes })
            .expect("a valid file")
            .value
            .limits
    }

    #[test]
    fn defaults_shrink_in_proportion_below_one_gibibyte() {
        assert_eq!(limits(None, ""), Limits::default());
        assert_eq!(limits(Some(8 << 30), ""), Limits::default());
        assert_eq!(limits(Some(0), "").records_max, 1_875);

        let quarter = Limits {
            keys_max: 250_000,
            tokens_cached_max: 25_000,
            records_max: 7_500,
            cache_bytes_max: 16 << 20,
            ..Limits::default()
        };
        assert_eq!(limits(Some(256 << 20), ""), quarter);
    }

    #[test]
    fn fewer_connections_are_advised_only_if_their_downloads_would_not_fit() {
        let advice = |bytes, connections_max| MemoryLimit { bytes }.advised_connections_max(connections_max);
        let default = Limits::default().connections_max;

        assert_eq!(advice(None, default), None);
        assert_eq!(advice(Some(1 << 30), default), None);
        assert_eq!(advice(Some(256 << 20), default), Some(2_621));
        assert_eq!(advice(Some(256 << 20), 2_621), None);
    }

    #[test]
    fn written_limits_are_kept_even_if_they_equal_the_default() {
        let written = "limits: {quota_keys_max: 1000000, tokens_cached_max: 100000, \
                       records_max: 30000, cache_bytes_max: 64MiB}";
        assert_eq!(limits(Some(256 << 20), written), Limits::default());
    }
}
