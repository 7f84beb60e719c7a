//! An upstream has exactly one of `endpoints` and `endpoint_set`.

use std::net::SocketAddr;

use super::Upstream;
use crate::findings::{Findings, ValuePath};
use crate::kind::{Kind, Setting};
use crate::reader::{Diagnostics, Expected, Fields};
use crate::shape::Presence;

const RULE: &str = "exactly one of `endpoints` and `endpoint_set`";

/// Marks a key as one of the two, for the schema and the reference.
pub(super) fn alternative<K: Kind>(setting: Setting<K>) -> Setting<K> {
    Setting { presence: Presence::OneOf, ..setting }
}

pub(super) fn parse_address(text: &str) -> Result<SocketAddr, Expected> {
    let address = text.parse::<SocketAddr>().ok().filter(|it| it.port() > 0 && !it.ip().is_unspecified());
    address.ok_or_else(|| "an IP address with a port, such as 10.96.0.7:80".into())
}

/// Validates an upstream of a file.
pub(super) fn check_keys(fields: &Fields<'_>, diagnostics: &mut Diagnostics) {
    let Some(set) = fields.get("endpoint_set") else {
        fields.get_required(diagnostics, "endpoints");
        if let Some(fallback) = fields.get("quorum_loss_endpoint") {
            fallback.report_key(diagnostics, "`quorum_loss_endpoint`", "it only with `endpoint_set`");
        }
        return;
    };
    if fields.get("endpoints").is_some() {
        set.report_key(diagnostics, "`endpoint_set` together with `endpoints`", RULE);
    }
}

/// Validates upstreams that did not come from a file.
pub(crate) fn check_endpoint_sources(upstreams: &[Upstream], findings: &mut Findings<'_>) {
    let section = ValuePath::section("upstreams");
    for upstream in upstreams.iter().filter(|it| it.endpoints.is_empty() == it.endpoint_set.is_none()) {
        let found = if upstream.endpoints.is_empty() { "0 entries" } else { "also `endpoint_set`" };
        findings.error(&section.key(upstream.name.as_str()).key("endpoints"), found, RULE);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::gateway::{self, GatewayConfiguration};
    use crate::upstream::Endpoint;
    use crate::upstream::tests::parse;

    #[test]
    fn an_endpoint_set_is_stored_and_exported() {
        let configuration = parse("endpoint_set: pods").expect("it is valid");
        let stored = GatewayConfiguration::from_canonical_json(&configuration.to_canonical_json());
        assert_eq!(stored.as_ref(), Ok(&configuration));
        let exported = gateway::parse(&crate::export::to_yaml(&configuration)).expect("it is valid");
        assert_eq!(exported.value, configuration);
    }

    #[test]
    fn an_upstream_has_one_source_of_endpoints() {
        for (upstream, expected) in [
            ("endpoint_set: pods, endpoints: 'http://a'", RULE),
            ("endpoints: 'http://a', quorum_loss_endpoint: '10.0.0.1:80'", "only with `endpoint_set`"),
            ("endpoint_set: pods, quorum_loss_endpoint: 'shop:80'", "an IP address with a port"),
            ("retries_max: 1", "a value for `endpoints`"),
            ("endpoints: []", "at least one endpoint"),
            ("endpoint_set: pods, drained: 'http://a'", "one of `endpoints`"),
        ] {
            let errors = parse(upstream).expect_err(upstream);
            assert!(errors.contains(expected), "{upstream}: {errors}");
        }
        let mut replicated = parse("endpoint_set: pods").expect("it is valid");
        replicated.upstreams[0].endpoints.push(Endpoint::new("a", 80));
        assert!(format!("{:?}", replicated.check()).contains(RULE));
    }
}
