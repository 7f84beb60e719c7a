//! IP allow and deny lists.

use ipnet::IpNet;

use crate::declare::section;
use crate::host::parse_network;
use crate::kind::{Kind, text, texts};
use crate::reader::{Diagnostics, Fields};
use crate::section::Partial;

/// Maximum networks per list.
const NETWORKS_MAX: usize = 10_000;

section! {
    /// IP allow and deny lists. A client that they exclude gets 403, before rate limits and authentication.
    stored pub struct IpRestriction checked by check_lists {
        /// Only clients in these networks are admitted.
        allow: Vec<IpNet> =
            texts(text(parse_network), NETWORKS_MAX).at_least(1, "at least one network").or_empty("all"),
        /// Clients in these networks are rejected, even if `allow` includes them.
        deny: Vec<IpNet> = texts(text(parse_network), NETWORKS_MAX).or_empty("none"),
    }
}

fn check_lists(_: &mut Partial<IpRestriction>, fields: &Fields<'_>, diagnostics: &mut Diagnostics) {
    if fields.get("allow").is_none() && fields.get("deny").is_none() {
        fields.of.report(diagnostics, "`allow`, `deny` or both").found = "neither key".to_owned();
    }
}

#[cfg(test)]
mod tests {
    use crate::gateway;

    #[test]
    fn an_empty_allow_list_is_rejected_instead_of_admitting_everyone() {
        let parse = |lists: &str| {
            gateway::parse(&format!("{{upstreams: {{}}, routes: [], ip_restriction: {lists}}}"))
        };
        assert!(parse("{allow: []}").is_err() && parse("{}").is_err());
        assert!(parse("{allow: 10.0.0.0/8, deny: []}").is_ok());
    }
}
