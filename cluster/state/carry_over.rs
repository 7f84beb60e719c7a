//! Keeps a restore from reviving what was stopped after its backup.
//!
//! It runs offline on one node, before the new cluster has a log, so its work has no bound.

use std::sync::Arc;

use crate::State;
use crate::command::Command;
use crate::keyring::{Keyring, KeyringChange};
use crate::tenants::{TenantsChange, TenantsError};

impl State {
    /// Stops the credentials and tenants of this backup that any of the `later` states has stopped. It adds
    /// no API key and no operator, and lifts no revocation, pause or suspension.
    ///
    /// - `later`: states that descend from the backup. If several have replaced a secret, the last one wins.
    /// - `index`: the log index of the restore.
    /// - `protocol_max`: the newest protocol that the restored node may use.
    ///
    /// # Errors
    /// There is no room for a suspension. The state must then be discarded.
    pub fn carry_over(&mut self, later: &[&Self], index: u64, protocol_max: u16) -> Result<(), TenantsError> {
        let backup = Arc::clone(&self.records.keyring);
        later.iter().try_for_each(|later| self.carry_over_from(later, &backup, index, protocol_max))
    }

    fn carry_over_from(
        &mut self,
        later: &Self,
        backup: &Keyring,
        index: u64,
        protocol_max: u16,
    ) -> Result<(), TenantsError> {
        // The backup's protocol may be unable to store the later revocations.
        let protocol = later.protocol().min(protocol_max);
        if protocol > self.protocol() {
            self.apply(index, 0, &Command::SetProtocol(protocol));
        }

        // A command also removes the key's limits from the ledger and the accounts.
        for name in self.keyring().deleted_in(later.keyring()) {
            self.apply(index, 0, &Command::Keyring(KeyringChange::Delete(name)));
        }

        let mut later = later.clone();
        later.bind_stored_revocations(index);
        later.follow_issuers_of(self, index);
        let binds_revocations = self.binds_revocations();
        Arc::make_mut(&mut self.records.keyring).carry_over(
            later.keyring(),
            backup,
            index,
            binds_revocations,
        );

        for (id, status) in later.tenants().statuses() {
            if let Some(suspension) = &status.suspension
                && self.tenants().suspension(id) != Some(suspension)
            {
                self.change_tenants(index, &TenantsChange::Suspend(id.clone(), suspension.clone()))?;
            }
        }

        self.update_directory();
        Ok(())
    }

    /// To its revocations, a restore is a rollback to the issuers of `backup`.
    fn follow_issuers_of(&mut self, backup: &Self, index: u64) {
        let own = self.issuer_sources();
        Arc::make_mut(&mut self.records.keyring).follow_issuers(&own, &backup.issuer_sources(), index);
    }
}

#[cfg(test)]
mod tests {
    use config::ids::{KeyName, TenantId};
    use world::UnixMs;

    use super::*;
    use crate::PROTOCOL_MAX;
    use crate::command::Outcome;
    use crate::keyring::operators::{Operator, OperatorChange, OperatorName, Role};
    use crate::keyring::tests::{DAY, key, revoke};
    use crate::keyring::{ApiKey, KeyEdit, KeyHash, KeyUpdate, RevocationScope};
    use crate::secret::SecretKey;
    use crate::tenants::Suspension;
    use crate::tests::fixture::{Cluster, through_snapshot};

    fn change(cluster: &mut Cluster, changes: impl IntoIterator<Item = KeyringChange>) {
        for change in changes {
            cluster.index += 1;
            let outcome = cluster.state.apply(cluster.index, 1, &Command::Keyring(change));
            assert_eq!(outcome, Outcome::Keyring(Ok(cluster.index)));
        }
    }

    /// The result of restoring a backup from between the two lists of changes.
    fn restored(before: Vec<KeyringChange>, after: Vec<KeyringChange>) -> State {
        let mut cluster = Cluster::with(10, 10);
        change(&mut cluster, before);
        let (mut backup, index) = (cluster.state.clone(), cluster.index);
        change(&mut cluster, after);

        backup.carry_over(&[&cluster.state], index + 1, PROTOCOL_MAX).expect("there is room");
        through_snapshot(&backup)
    }

    fn name(text: &str) -> KeyName {
        KeyName::parse(text).expect("a name")
    }

    fn create(text: &str, hash: u8) -> KeyringChange {
        KeyringChange::Create(key(text, hash))
    }

    fn edit(text: &str, edit: KeyEdit) -> KeyringChange {
        KeyringChange::Edit(name(text), edit, KeyUpdate::default())
    }

    /// The secrets that a route accepts on day 2.
    fn working(state: &State) -> Vec<u8> {
        let keyring = state.keyring();
        let works = |hash: &u8| {
            keyring.find(&KeyHash([*hash; 32])).is_some_and(|(key, expires)| {
                !keyring.is_paused(&key.name) && expires.is_none_or(|end| end > UnixMs(2 * DAY))
            })
        };
        (0..=u8::MAX).filter(works).collect()
    }

    #[test]
    fn no_stopped_secret_returns_and_its_replacement_works() {
        let names = ["kept", "deleted", "revoked", "paused", "shortened", "rotated", "replaced", "renamed"];
        let before = (1..).zip(names).map(|(hash, name)| create(name, hash)).collect();
        let now = UnixMs(DAY);
        let after = vec![
            KeyringChange::Delete(name("deleted")),
            KeyringChange::RevokeSecret(KeyHash([3; 32])),
            edit("paused", KeyEdit { paused: Some(true), ..KeyEdit::default() }),
            edit("shortened", KeyEdit { expires: Some(Some(now)), ..KeyEdit::default() }),
            KeyringChange::Rotate {
                name: name("rotated"),
                hash: KeyHash([16; 32]),
                replaced_until: now,
                now,
                again: false,
            },
            KeyringChange::RevokeSecret(KeyHash([7; 32])),
            KeyringChange::Delete(name("replaced")),
            create("replaced", 17),
            KeyringChange::Delete(name("renamed")),
            create("new-name", 8),
            create("later", 20),
            create("later-revoked", 21),
            KeyringChange::RevokeSecret(KeyHash([21; 32])),
        ];

        let state = restored(before, after);

        assert_eq!(working(&state), [1, 8, 16, 17]);
        let cannot_be_imported = [3, 7, 21].map(|hash| state.keyring().is_revoked(&KeyHash([hash; 32])));
        assert_eq!(cannot_be_imported, [true; 3]);
    }

    #[test]
    fn what_one_of_two_later_clusters_has_stopped_stays_stopped() {
        let before =
            || (1..).zip(["kept", "first", "second", "rotated"]).map(|(hash, name)| create(name, hash));
        let now = UnixMs(DAY);
        let hash = KeyHash([14; 32]);
        let rotate =
            KeyringChange::Rotate { name: name("rotated"), hash, replaced_until: now, now, again: false };
        let after = [
            vec![],
            vec![KeyringChange::Delete(name("first")), rotate],
            vec![KeyringChange::RevokeSecret(KeyHash([3; 32]))],
        ];
        let [backup, first, second] = after.map(|changes| {
            let mut cluster = Cluster::with(10, 10);
            change(&mut cluster, before().chain(changes));
            cluster
        });

        for later in [[&first.state, &second.state], [&second.state, &first.state]] {
            let mut state = backup.state.clone();
            state.carry_over(&later, backup.index + 1, PROTOCOL_MAX).expect("there is room");
            assert_eq!(working(&through_snapshot(&state)), [1, 14]);
        }
    }

    #[test]
    fn a_key_gains_no_access() {
        let scopes = |scopes: &[&str]| KeyEdit {
            scopes: Some(scopes.iter().map(|&scope| scope.to_owned()).collect()),
            ..KeyEdit::default()
        };
        let before = vec![
            create("edited", 1),
            edit("edited", scopes(&["read", "write"])),
            create("resumed", 2),
            edit("resumed", KeyEdit { paused: Some(true), ..KeyEdit::default() }),
            create("reused", 3),
        ];
        let after = vec![
            edit("edited", scopes(&["admin", "read"])),
            edit("resumed", KeyEdit { paused: Some(false), ..KeyEdit::default() }),
            KeyringChange::Delete(name("reused")),
            KeyringChange::Create(ApiKey { tenant: TenantId::parse("globex").ok(), ..key("reused", 13) }),
        ];

        let state = restored(before, after);

        assert_eq!(working(&state), [1]);
        assert_eq!(state.keyring().key(&name("edited")).expect("it was kept").scopes, ["read"]);
    }

    #[test]
    fn removed_operators_revocations_and_the_cookie_key_are_carried_over() {
        let operator = |name: &str| OperatorName::parse(name).expect("a name");
        let add = |name, role, hash| {
            KeyringChange::Operator(OperatorChange::Add(Operator {
                name: operator(name),
                role,
                team: None,
                external: None,
                hash: KeyHash([hash; 32]),
                created: UnixMs(DAY),
                expires: None,
            }))
        };
        let remove = |name| KeyringChange::Operator(OperatorChange::Remove(operator(name)));
        let names = ["kept", "removed", "replaced", "promoted"];
        let before = (1..).zip(names).map(|(hash, name)| add(name, Role::Operator, hash)).collect();
        let cookie_key = SecretKey::new([9; 16]);
        let after = vec![
            remove("removed"),
            remove("replaced"),
            add("replaced", Role::Operator, 13),
            remove("promoted"),
            add("promoted", Role::Owner, 14),
            add("later", Role::Owner, 20),
            revoke(None, RevocationScope::Subject("ann".into()), DAY, 9 * DAY, DAY),
            KeyringChange::RotateCookieKey(cookie_key),
        ];

        let state = restored(before, after);

        let keyring = state.keyring();
        assert_eq!(Vec::from_iter(keyring.operators().iter().map(|it| it.hash.0[0])), [1, 13]);
        assert!(keyring.revokes_certificate(None, Some("ann"), UnixMs(1)));
        assert_eq!(keyring.cookie_key(), Some(cookie_key));
    }

    #[test]
    fn a_tenant_that_was_suspended_before_or_after_the_backup_stays_suspended() {
        let [early, late] = ["early", "late"].map(|id| TenantId::parse(id).expect("an ID"));
        let suspend = |id: &TenantId| TenantsChange::Suspend(id.clone(), Suspension { reason: None });
        let mut cluster = Cluster::with(10, 10);
        cluster.tenants(0, suspend(&early)).expect("there is room");
        let (mut backup, index) = (cluster.state.clone(), cluster.index);
        cluster.tenants(0, suspend(&late)).expect("there is room");
        cluster.tenants(0, TenantsChange::Resume(early.clone())).expect("it is suspended");

        backup.carry_over(&[&cluster.state], index + 1, PROTOCOL_MAX).expect("there is room");

        let state = through_snapshot(&backup);
        assert!([early, late].iter().all(|id| state.tenants().suspension(id).is_some()));
    }
}
