//! The spelling of a gateway configuration for the nodes of a cluster.

use std::borrow::Cow;

/// Returns `source`, because every supported protocol has the same spelling.
pub fn spell_for_protocol(source: &str, _protocol: u16) -> Option<Cow<'_, str>> {
    Some(Cow::Borrowed(source))
}
