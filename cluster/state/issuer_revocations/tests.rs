use world::UnixMs;

use super::*;
use crate::command::{Command, Outcome};
use crate::keyring::tests::{DAY, revoke};
use crate::keyring::{RevocationScope, TokenFacts};
use crate::tests::fixture::{Cluster, through_snapshot};
use crate::{PROTOCOL_MAX, PROTOCOL_MIN};

const A: &str = "{issuer: 'https://a.example', audiences: [api]}";
const B: &str = "{issuer: 'https://b.example', audiences: [api]}";
const SERVICE: &str = "{service: {upstream: auth, path: /verify}}";
const MOVED_SERVICE: &str = "{service: {upstream: auth, path: /v2/verify}}";

fn configuration(issuers: &[(&str, &str)]) -> GatewayConfiguration {
    let issuers = Vec::from_iter(issuers.iter().map(|(name, settings)| format!("{name}: {settings}")));
    let text = format!(
        "upstreams: {{auth: {{endpoints: 'http://auth'}}}}\nroutes: []\nissuers: {{{}}}",
        issuers.join(", ")
    );
    config::gateway::parse(&text).expect("a valid configuration").value
}

fn configure(cluster: &mut Cluster, issuers: &[(&str, &str)]) {
    cluster.document(0, &configuration(issuers)).expect("a valid configuration");
    through_snapshot(&cluster.state);
}

fn apply(cluster: &mut Cluster, command: &Command) -> Outcome {
    cluster.index += 1;
    cluster.state.apply(cluster.index, 1, command)
}

fn revoke_ann(cluster: &mut Cluster, issuer: &str) -> Outcome {
    let change = revoke(Some(issuer), RevocationScope::Subject("ann".into()), DAY, 9 * DAY, DAY);
    apply(cluster, &Command::Keyring(change))
}

fn undo(cluster: &mut Cluster, issuer: &str) {
    let issuer = IssuerName::parse(issuer).ok();
    let revoked = RevocationTarget { issuer, scope: RevocationScope::Subject("ann".into()) };
    apply(cluster, &Command::Keyring(KeyringChange::Restore(revoked)));
}

/// A cluster in which the tokens of `ann` from the first issuer are revoked.
fn revoked(protocol: u16, issuers: &[(&str, &str)]) -> Cluster {
    let mut cluster = Cluster::with_protocol(protocol);
    configure(&mut cluster, issuers);
    assert_eq!(revoke_ann(&mut cluster, issuers[0].0), Outcome::Keyring(Ok(cluster.index)));
    cluster
}

/// Whether the token of `ann` is revoked at a node that serves this issuer.
fn is_revoked(cluster: &Cluster, name: &str, settings: &str) -> bool {
    let (issuer, source) = named_sources(&configuration(&[(name, settings)]).issuers).remove(0);
    let subject = Some("ann".into());
    let token = TokenFacts { issuer, source, tenant: None, subject, id: None, issued: Some(UnixMs(1)) };
    cluster.state.keyring().revokes(&token)
}

fn listed(cluster: &Cluster) -> Vec<&str> {
    cluster.state.keyring().revocations().filter_map(|it| it.issuer).collect()
}

#[test]
fn a_revocation_follows_a_rename_and_is_undone_under_the_new_name() {
    for settings in [A, SERVICE] {
        let mut cluster = revoked(PROTOCOL_MAX, &[("old", settings)]);

        configure(&mut cluster, &[("new", settings)]);
        assert!(is_revoked(&cluster, "new", settings));
        assert!(is_revoked(&cluster, "old", settings), "a node may still serve the previous revision");
        assert_eq!(listed(&cluster), ["new"]);

        undo(&mut cluster, "new");
        assert!(!is_revoked(&cluster, "new", settings));
        through_snapshot(&cluster.state);
    }
}

#[test]
fn a_revocation_outlasts_the_removal_of_its_issuer() {
    for settings in [A, SERVICE] {
        let mut cluster = revoked(PROTOCOL_MAX, &[("old", settings)]);
        configure(&mut cluster, &[("other", B)]);
        configure(&mut cluster, &[("other", B), ("new", settings)]);
        assert!(is_revoked(&cluster, "new", settings) && !is_revoked(&cluster, "other", B));
    }
}

#[test]
fn swapped_names_swap_no_revocations() {
    for (one, other) in [(A, B), (SERVICE, MOVED_SERVICE)] {
        let mut cluster = revoked(PROTOCOL_MAX, &[("x", one), ("y", other)]);
        configure(&mut cluster, &[("y", one), ("x", other)]);
        assert!(is_revoked(&cluster, "y", one) && !is_revoked(&cluster, "x", other));
    }
}

#[test]
fn another_issuer_under_the_same_name_neither_inherits_nor_undoes_a_revocation() {
    let mut cluster = revoked(PROTOCOL_MAX, &[("main", A)]);

    configure(&mut cluster, &[("main", B)]);
    assert!(!is_revoked(&cluster, "main", B));
    assert_eq!(listed(&cluster), ["https://a.example"]);

    undo(&mut cluster, "main");
    configure(&mut cluster, &[("main", A)]);
    assert!(is_revoked(&cluster, "main", A));
    assert_eq!(listed(&cluster), ["main"]);
}

#[test]
fn an_issuer_of_opaque_credentials_keeps_its_revocations_through_one_change_at_a_time() {
    let introspecting = |iss: &str| {
        format!(
            "{{issuer: {iss}, audiences: [api], introspection: {{url: 'https://id.example/introspect', \
             client_id: gateway, client_secret: {{env: SECRET}}}}}}"
        )
    };
    let (first, second) = (introspecting("first"), introspecting("second"));

    for (before, after) in [(SERVICE, MOVED_SERVICE), (&first, &second), (A, SERVICE), (SERVICE, A)] {
        let mut cluster = revoked(PROTOCOL_MAX, &[("old", before)]);
        configure(&mut cluster, &[("old", after)]);
        configure(&mut cluster, &[("new", after)]);
        assert!(is_revoked(&cluster, "new", after), "{before} became {after}");
    }
}

#[test]
fn a_revocation_for_a_template_covers_the_issuer_of_one_tenant() {
    let template = "{issuer: 'https://id.example/{tenantid}', audiences: [api], allowed_tenants: ['*']}";
    let single = "{issuer: 'https://id.example/t-1', audiences: [api]}";
    let mut cluster = revoked(PROTOCOL_MAX, &[("all", template)]);
    configure(&mut cluster, &[("one", single)]);
    assert!(is_revoked(&cluster, "one", single));
}

#[test]
fn a_revocation_that_a_rename_has_overtaken_fails() {
    let mut cluster = Cluster::bootstrapped();
    configure(&mut cluster, &[("new", A)]);
    let error = KeyringError::UnknownIssuer(IssuerName::parse("old").expect("a name"));
    assert_eq!(revoke_ann(&mut cluster, "old"), Outcome::Keyring(Err(error)));
    assert_eq!(cluster.state.keyring().revocations().count(), 0);
}

#[test]
fn the_protocol_switch_binds_stored_revocations_also_after_a_rename() {
    for name in ["old", "renamed-before"] {
        let mut cluster = revoked(PROTOCOL_MIN, &[("old", A)]);
        configure(&mut cluster, &[(name, A), ("other", B)]);
        assert_eq!(listed(&cluster), ["old"], "the previous release applies the same log");

        apply(&mut cluster, &Command::SetProtocol(PROTOCOL_MAX));
        assert_eq!(listed(&cluster), [name]);

        configure(&mut cluster, &[("new", A), ("other", B)]);
        assert!(is_revoked(&cluster, "new", A) && !is_revoked(&cluster, "other", B));
    }
}

#[test]
fn a_revocation_without_a_known_source_is_bound_to_the_next_issuer_of_its_name() {
    let mut cluster = Cluster::with_protocol(PROTOCOL_MIN);
    revoke_ann(&mut cluster, "old");
    apply(&mut cluster, &Command::SetProtocol(PROTOCOL_MAX));

    configure(&mut cluster, &[("old", A)]);
    configure(&mut cluster, &[("new", A)]);
    assert!(is_revoked(&cluster, "new", A));
}

#[test]
fn a_restore_keeps_a_later_revocation_under_the_name_in_the_backup() {
    let (old, new) = (PROTOCOL_MIN, PROTOCOL_MAX);
    for (of_backup, of_later, of_node) in [(old, old, old), (old, old, new), (old, new, old), (new, new, new)]
    {
        let mut cluster = Cluster::with_protocol(of_backup);
        configure(&mut cluster, &[("old", A)]);
        let (mut restored, index) = (cluster.state.clone(), cluster.index);
        apply(&mut cluster, &Command::SetProtocol(of_later));
        configure(&mut cluster, &[("new", A)]);
        revoke_ann(&mut cluster, "new");

        restored.carry_over(&[&cluster.state], index + 1, of_node).expect("there is room");

        cluster.state = through_snapshot(&restored);
        assert!(is_revoked(&cluster, "old", A));
        assert_eq!(listed(&cluster), ["old"]);
        assert_eq!(restored.keyring().unbound_issuers().is_empty(), restored.protocol() == new);
        assert!(restored.protocol() <= of_node);
    }
}
