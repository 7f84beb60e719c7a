//! Checks that all keys of a file fit. A node validates one batch at a time, so it cannot do that.

use api::keys::{HashedKey, KeyRoom};
use config::ids::TenantId;
use state::keyring::{KeyCapacity, KeyringError};

#[derive(Debug, thiserror::Error)]
#[error(
    "No API keys were imported, because they do not all fit. The cluster has {used} API keys and the file has \
     {new} new ones, of which only the first {fitting} fit. After those: {cause}"
)]
pub(super) struct NoRoom {
    used: usize,
    new: usize,
    fitting: usize,
    cause: KeyringError,
}

/// Adds the room that the dry run of a further batch reports.
pub(super) fn merge(total: &mut KeyRoom, batch: KeyRoom) {
    total.capacity = batch.capacity;
    total.used = batch.used;
    total.used_by_tenant.extend(batch.used_by_tenant);
    total.existing.extend(batch.existing);
}

/// Adds the keys in the order in which the cluster will, because a tenant's share depends on what is free.
pub(super) fn check<'k>(room: KeyRoom, keys: impl Iterator<Item = &'k HashedKey>) -> Result<(), NoRoom> {
    let KeyRoom { capacity, used, mut used_by_tenant, existing } = room;
    let new: Vec<&HashedKey> = keys.filter(|key| !existing.contains(&key.name)).collect();

    for (fitting, key) in new.iter().enumerate() {
        // The dry run has validated the ID.
        let tenant = key.tenant.as_deref().and_then(|id| TenantId::parse(id).ok());
        let mut share = None;
        if let Some(tenant) = &tenant {
            let held = used_by_tenant.entry(tenant.to_string()).or_default();
            share = Some((tenant, *held));
            *held += 1;
        }
        if let Err(cause) = KeyCapacity(capacity).check(used + fitting, share) {
            return Err(NoRoom { used, new: new.len(), fitting, cause });
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;

    /// Checks keys `k0`, `k1`, … of these tenants against a cluster for 10 keys, in which `a` has `k0` and `k1`.
    fn check_tenants(tenants: &str) -> Result<(), NoRoom> {
        let room = KeyRoom {
            capacity: 10,
            used: 2,
            used_by_tenant: [("a".to_owned(), 2)].into(),
            existing: ["k0", "k1"].map(str::to_owned).into(),
        };
        let key = |(number, tenant): (usize, char)| HashedKey {
            name: format!("k{number}"),
            tenant: Some(tenant.to_string()),
            ..HashedKey::default()
        };
        check(room, Vec::from_iter(tenants.chars().enumerate().map(key)).iter())
    }

    #[test]
    fn new_keys_must_fit_into_the_cluster_and_existing_ones_need_no_room() {
        assert!(check_tenants("aabcdefghi").is_ok());

        let error = check_tenants("aabcdefghijk").expect_err("two too many");
        assert_matches!(error, NoRoom { used: 2, new: 10, fitting: 8, cause: KeyringError::KeysFull { .. } });
    }

    #[test]
    fn new_keys_must_fit_into_the_share_of_their_tenant() {
        assert!(check_tenants("aaaaab").is_ok());

        for (tenants, expected) in [("aaaaaa", 3), ("aabcaaa", 4)] {
            let error = check_tenants(tenants).expect_err(tenants);
            assert_matches!(error.cause, KeyringError::KeyShareFull { .. }, "{error}");
            assert_eq!(error.fitting, expected);
        }
    }
}
