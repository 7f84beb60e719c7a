//! What operators change: prices, tenants, API keys and grants.

use std::sync::Arc;

use config::period::BillingAnchor;
use state::accounts::{AccountCommand, Adjustment, AdjustmentKind, Delivered};
use state::command::Command;
use state::key::limit_id;
use state::keyring::{KeyEdit, KeyLimit, KeyUpdate, KeyringChange, RevocationScope, RevocationTarget};
use state::tenants::{PeriodClosure, ScheduledChange, Suspension, TenantRecord, TenantsChange};
use world::UnixMs;

use crate::large_state::{
    SECRET, key_hash, key_name, month_of, own_key_settings, own_limit, parse, record, tenant_id, update,
};
use crate::{Bench, NOW, ROOM, configuration_text};

/// The most keys in a request of `key import`.
const IMPORTED_KEYS: usize = 500;

/// Ends with the initial configuration.
pub fn change_pricing(bench: &mut Bench) {
    let initial = configuration_text();
    let with_quota = |quota: &str| {
        let text = initial.replace("quotas:", &format!("quotas:\n  added: {quota}"));
        text.replace(
            "{limits: {",
            if quota.contains("period") { "{limits: {added: 5, " } else { "{limits: {added: 5/s, " },
        )
    };
    let renamed = |quota: &str| {
        let text =
            initial.replace(&format!("  {quota}: {{"), &format!("  renamed: {{renamed_from: {quota}, "));
        text.replace(&format!("{{{quota}: "), "{renamed: ").replace(&format!(", {quota}: "), ", renamed: ")
    };
    let daily = with_quota("{key: tenant, limit: 1, period: day}");
    let rate = with_quota("{key: tenant, limit: 1/s}");

    let revisions = [
        ("configuration with the same limits", initial.clone()),
        ("edit of a plan's rate", initial.replace("rate: 200/s", "rate: 250/s")),
        ("edit of a plan's rate", initial.clone()),
        ("edit of a plan's amount", initial.replace("monthly: 2000000", "monthly: 2500000")),
        ("edit of a plan's amount", initial.clone()),
        ("edit of a default limit", initial.replace("limit: 1000/s", "limit: 900/s")),
        ("edit of a default limit", initial.clone()),
        ("new rate limit", rate.clone()),
        ("removed rate limit", initial.clone()),
        ("restored rate limit", rate),
        ("removed rate limit", initial.clone()),
        ("new calendar quota", daily.clone()),
        ("removed calendar quota", initial.clone()),
        ("restored calendar quota", daily),
        ("removed calendar quota", initial.clone()),
        ("renamed rate limit", renamed("rate")),
        ("renamed rate limit", initial.clone()),
        ("renamed calendar quota", renamed("monthly")),
        ("renamed calendar quota", initial.clone()),
    ];
    for (name, text) in revisions {
        bench.measure(name, &bench.large.configuration_entry(&parse(&text)));
        bench.measure_backlog("part of the work after a new revision");
    }
}

pub fn change_tenants(bench: &mut Bench) {
    let count = bench.large.size.tenants;
    let anchor = BillingAnchor::parse("2026-03-20").ok();

    let new = (count..count + ROOM).map(|tenant| record(tenant, "pro")).collect();
    for change in TenantsChange::in_parts(new, &SECRET) {
        bench.measure("import of new tenants", &bench.large.tenants_entry(change));
    }
    let existing =
        (count - ROOM..count).map(|tenant| TenantRecord { billing_anchor: anchor, ..record(tenant, "team") });
    for change in TenantsChange::in_parts(existing.collect(), &SECRET) {
        bench.measure("import that changes plans and anchors", &bench.large.tenants_entry(change));
    }

    let many = count..count + TenantsChange::TENANTS_MAX;
    let last = count - 1;
    let monthly = limit_id(&bench.quota("monthly"));
    let upgrade = |tenant| update(TenantRecord { limits: vec![own_limit("rate")], ..record(tenant, "team") });
    let downgrade = ScheduledChange {
        at: month_of(NOW).end,
        period_of: Some(monthly),
        update: update(record(last, "free")),
    };
    let closure = PeriodClosure {
        tenant: tenant_id(last),
        quotas: [monthly].into(),
        id: None,
        update: Some(upgrade(last)),
    };

    for (name, change) in [
        ("update of a tenant", TenantsChange::Merge(vec![upgrade(0)])),
        ("update of 250 tenants", TenantsChange::Merge(many.clone().map(upgrade).collect())),
        ("removal of 250 tenants", TenantsChange::Remove(many.map(tenant_id).collect())),
        ("suspension", TenantsChange::Suspend(tenant_id(last), Suspension { reason: None })),
        ("suspension", TenantsChange::Resume(tenant_id(last))),
        ("scheduling a change", TenantsChange::Schedule(Arc::new(downgrade))),
        ("scheduling a change", TenantsChange::Unschedule(tenant_id(last))),
        ("closing a period", TenantsChange::ClosePeriod(Arc::new(closure))),
    ] {
        bench.measure(name, &bench.large.tenants_entry(change));
    }
}

pub fn change_keys(bench: &mut Bench) {
    let count = bench.large.size.keys;
    let now = UnixMs(u64::from(NOW) * 60_000);

    for first in (count..count + ROOM - IMPORTED_KEYS).step_by(IMPORTED_KEYS) {
        let keys = (first..first + IMPORTED_KEYS).map(|number| bench.large.api_key(number)).collect();
        bench.measure("import of 500 keys", &Command::Keyring(KeyringChange::Import(keys)));
    }

    let unused = count + ROOM - IMPORTED_KEYS;
    let (quota, limit) = own_limit("key-rate");
    let limits = KeyUpdate { limits: [(quota, Some(KeyLimit::Rate(limit)))].into(), ..KeyUpdate::default() };
    let pause = KeyEdit { scopes: None, expires: None, paused: Some(true) };
    let rotation = KeyringChange::Rotate {
        name: key_name(1),
        hash: key_hash(unused + 2),
        replaced_until: now,
        now,
        again: false,
    };
    let tenant = RevocationTarget { issuer: None, scope: RevocationScope::Tenant(tenant_id(2)) };
    let revocation =
        KeyringChange::Revoke { revoked: tenant.clone(), issued_until: now, kept_until: now, now };
    // Keys that are far apart share no chunk of the keyring.
    let spread = (0..count).step_by(count.div_ceil(KeyringChange::KEYS_MAX));
    let uses = spread.map(|number| (key_name(number), now)).collect();
    let names = bench.large.state.keyring().keys_of(&tenant_id(3)).map(|key| key.name.clone()).collect();
    let further_keys = KeyringChange::RevokeKeys { tenant: tenant_id(3), cutoff: now, names };

    for (name, change) in [
        ("new key", KeyringChange::Create(bench.large.api_key(unused))),
        ("new key", KeyringChange::CreateWith(Box::new(bench.large.api_key(unused + 1)), own_key_settings())),
        ("change of a key", KeyringChange::Update(key_name(count), limits.clone())),
        ("change of a key", KeyringChange::Edit(key_name(count + 1), pause, limits)),
        ("change of a key", rotation),
        ("removal of a key", KeyringChange::RevokeSecret(key_hash(count))),
        ("removal of a key", KeyringChange::Delete(key_name(count))),
        ("revocation of a tenant", revocation),
        ("revocation of a tenant", KeyringChange::Restore(tenant)),
        ("revocation of a tenant", further_keys),
        ("last use of 1,000 keys", KeyringChange::Used(uses)),
    ] {
        bench.measure(name, &Command::Keyring(change));
    }
}

pub fn adjust_usage(bench: &mut Bench) {
    let quota = bench.quota("monthly");
    let (key, label) = bench.large.caller(&quota, 0);
    let adjustment = |id: &str, kind| {
        AccountCommand::Adjust(Adjustment { id: id.into(), key, label: label.clone(), kind })
    };

    let accounts: Vec<_> =
        (0..AccountCommand::ITEMS_MAX).map(|number| bench.large.usage(&quota, number).account).collect();
    let delivered = |account| Delivered { account, round: 0, share: 1, has_exhausted: true, has_final: true };

    for (name, command) in [
        ("grant, void or reset", adjustment("grant", AdjustmentKind::Grant(5))),
        ("grant, void or reset", AccountCommand::Recall(accounts[0])),
        ("grant, void or reset", AccountCommand::Void(key.limit, "grant".into())),
        ("grant, void or reset", adjustment("reset", AdjustmentKind::Reset)),
        (
            "delivered webhooks",
            AccountCommand::MarkDelivered(accounts.iter().copied().map(delivered).collect()),
        ),
        ("delivered webhooks", AccountCommand::MarkNotified(accounts.iter().map(|id| (*id, 2)).collect())),
    ] {
        bench.measure_account_command(name, command);
    }
}
