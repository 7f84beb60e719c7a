//! The renames of issuers that their revocations cannot follow.

use config::gateway::GatewayConfiguration;
use config::identity::Issuer;
use state::UPGRADE_ALL;
use state::issuer_revocations::last_sources;
use state::keyring::IssuerSource;
use state::view::View;

use super::Losses;

impl Losses {
    /// Adds the revocations that would no longer apply if `after` replaced the configuration of `view`. They
    /// count even in a rollback.
    pub fn add_revocations(&mut self, view: &View, after: &GatewayConfiguration) {
        let before = view.configuration.as_ref().map_or_default(|it| it.issuers.as_slice());
        let is_new = |issuer: &&Issuer| !before.iter().any(|old| is_same(old, issuer));
        let added = Vec::from_iter(after.issuers.iter().filter(is_new));
        if added.is_empty() {
            return;
        }

        // Until the protocol switch, nodes of the previous release match revocations by name.
        for (name, source) in last_sources(&view.history, view.keyring.unbound_issuers()) {
            let is_renamed = |new: &&&Issuer| new.name != name && IssuerSource::of(new).overlaps(&source);
            if let Some(new) = added.iter().find(is_renamed) {
                self.destructive.push(format!(
                    "Issuer \"{}\" would accept the tokens that are revoked for issuer \"{name}\". Keep that \
                     name until the upgrade is complete: {UPGRADE_ALL}.",
                    new.name
                ));
            }
        }

        let Some(new) = added.iter().find(|new| is_unrelated_service(new, before)) else { return };
        for old in before.iter().filter(|old| is_unrelated_service(old, &after.issuers)) {
            if view.keyring.revocations().any(|it| it.issuer == Some(old.name.as_str())) {
                self.destructive.push(format!(
                    "The revocations of issuer \"{}\" would not apply to issuer \"{}\", which has another name \
                     and another `service`. To keep them, change the name and the `service` in two steps.",
                    old.name, new.name
                ));
            }
        }
    }
}

fn is_same(one: &Issuer, other: &Issuer) -> bool {
    one.name == other.name && IssuerSource::of(one) == IssuerSource::of(other)
}

/// Whether it is an auth service that shares neither its name nor its address with one of `others`.
fn is_unrelated_service(issuer: &Issuer, others: &[Issuer]) -> bool {
    let source = IssuerSource::of(issuer);
    let is_related = |other: &Issuer| other.name == issuer.name || IssuerSource::of(other) == source;
    issuer.service.is_some() && !others.iter().any(is_related)
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use config::ids::{IssuerName, NodeName};
    use state::command::{Command, ConfigChange, Member, Stamped};
    use state::ids::ClusterTime;
    use state::keyring::{KeyringChange, RevocationScope, RevocationTarget};
    use state::secret::SecretKey;
    use state::{PROTOCOL_MAX, PROTOCOL_MIN, State};
    use world::UnixMs;

    use super::*;

    const JWT: &str = "old: {issuer: 'https://a.example', audiences: [api]}";
    const SERVICE: &str = "old: {service: {upstream: auth, path: /v1}}";

    fn configuration(issuers: &str) -> GatewayConfiguration {
        let text =
            format!("upstreams: {{auth: {{endpoints: 'http://auth'}}}}\nroutes: []\nissuers: {{{issuers}}}");
        config::gateway::parse(&text).expect("a valid configuration").value
    }

    /// Revokes the issuer `old` of the first revision, applies the others, and checks a change to `next`.
    fn is_rejected(protocol: u16, revisions: &[&str], next: &str) -> bool {
        let mut commands = Vec::from_iter((1..).zip(revisions).map(|(request_id, issuers)| {
            let json = configuration(issuers).to_canonical_json().into();
            Command::Stamped(Stamped {
                term: 1,
                stamp: ClusterTime(0),
                document: Some(ConfigChange { json, expected: None, request_id, note: None }),
                tenants: None,
                accounts: None,
                registers: Vec::new(),
                batches: Vec::new(),
                draws: Default::default(),
                approvals: Default::default(),
            })
        }));
        let revoked = RevocationTarget { issuer: IssuerName::parse("old").ok(), scope: RevocationScope::All };
        let now = UnixMs(1);
        let revoke = KeyringChange::Revoke { revoked, issued_until: now, kept_until: now, now };
        commands.insert(1, Command::Keyring(revoke));

        let founder = Member { name: NodeName::parse("n").expect("a name"), address: "n:1".to_owned() };
        let mut state = State::default();
        state.apply(1, 1, &Command::Bootstrap { cluster_id: 1, secret: SecretKey::new([7; 16]), founder });
        state.apply(2, 1, &Command::SetProtocol(protocol));
        for (index, command) in (3..).zip(&commands) {
            state.apply(index, 1, command);
        }
        let view = View {
            configuration: state.configuration().cloned(),
            history: Arc::clone(state.revisions().history()),
            keyring: Arc::clone(state.keyring()),
            ..View::default()
        };

        let mut losses = Losses::default();
        losses.add_revocations(&view, &configuration(next));
        losses.is_destructive()
    }

    #[test]
    fn a_rename_is_rejected_only_before_the_protocol_switch() {
        for issuer in [JWT, SERVICE] {
            let renamed = issuer.replace("old", "new");
            assert!(is_rejected(PROTOCOL_MIN, &[issuer], &renamed));
            assert!(is_rejected(PROTOCOL_MIN, &[issuer, ""], &renamed), "after a removal");
            assert!(!is_rejected(PROTOCOL_MAX, &[issuer], &renamed));
        }
    }

    #[test]
    fn other_changes_of_issuers_need_no_flag_before_the_switch() {
        let other = "other: {issuer: 'https://b.example', audiences: [api]}";
        assert!(!is_rejected(PROTOCOL_MIN, &[JWT], other));
        assert!(!is_rejected(PROTOCOL_MIN, &[JWT, other], JWT));
        assert!(!is_rejected(PROTOCOL_MIN, &[SERVICE], &SERVICE.replace("v1", "v2")));
    }

    #[test]
    fn an_auth_service_cannot_change_its_name_and_its_address_at_once() {
        let moved = SERVICE.replace("v1", "v2");
        assert!(is_rejected(PROTOCOL_MAX, &[SERVICE], &moved.replace("old", "new")));
        assert!(!is_rejected(PROTOCOL_MAX, &[SERVICE, &moved], &moved.replace("old", "new")));
    }
}
