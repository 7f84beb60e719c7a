//! Terms that are resolved on lookup.

use std::assert_matches;
use std::cell::Cell;

use config::amount::Amount;
use config::ids::{KeyName, QuotaName};
use world::UnixMs;

use super::super::api_key_limits::BACKFILL_KEYS;
use super::*;
use crate::key::{ClientOrigin, KeyValues, key};
use crate::keyring::{ApiKey, KeyHash, KeyLimit, KeyUpdate, KeyringChange};

thread_local! {
    /// Caps the sweep, so that a few accounts stand in for many.
    pub(in crate::accounts) static SWEEP_MAX: Cell<usize> = const { Cell::new(usize::MAX) };
}

pub(super) const PER_CLIENT: &str = "q: {key: [tenant, client], limit: 99, period: month}";

impl Ledger {
    pub(super) fn create_key(&mut self, name: &str, tenant: &str) {
        let mut hash = [0; 32];
        hash[..name.len()].copy_from_slice(name.as_bytes());
        let api_key = ApiKey {
            name: KeyName::parse(name).expect("a name"),
            tenant: TenantId::parse(tenant).ok(),
            scopes: Vec::new(),
            created: UnixMs(1),
            expires: None,
            hash: KeyHash(hash),
            replaced: None,
            last_used: None,
        };
        self.change_keys(KeyringChange::Create(api_key));
    }

    pub(super) fn limit_key(&mut self, name: &str, quota: &str, limit: Option<u64>) {
        let limit = limit.map(|limit| KeyLimit::Amount(Amount::whole(limit)));
        let limits = [(QuotaName::parse(quota).expect("a name"), limit)].into();
        let name = KeyName::parse(name).expect("a name");
        self.change_keys(KeyringChange::Update(name, KeyUpdate { limits, models: None }));
    }

    fn change_keys(&mut self, change: KeyringChange) {
        let outcome = self.apply(&Command::Keyring(change));
        assert_matches!(outcome, Outcome::Keyring(Ok(_)));
    }

    /// The key of a tenant's API key in an active quota.
    pub(super) fn client_key(&self, quota: &str, tenant: &str, client: &str) -> Key {
        let quota = self.state.configuration().and_then(|active| active.quota(quota)).expect("it is active");
        let values = KeyValues { tenant: Some(tenant), client: Some(client), ..KeyValues::default() };
        ClientOrigin::ApiKey.qualify(key(&SECRET, quota, &values), quota)
    }

    pub(super) fn limit_of(&self, key: Key) -> u64 {
        self.accounts().position(key).expect("the calendar is known").balance.limit
    }
}

/// `count` tenants on the plan `pro`, of which each has used 300. The sweep visits one account per entry.
fn with_customers(quotas: &str, count: usize) -> (Ledger, Vec<AccountId>) {
    let mut ledger = selling(quotas);

    let names: Vec<_> = (0..count).map(|number| format!("tenant-{number}")).collect();
    let id = |name| TenantId::parse(name).expect("an ID");
    let records = names.iter().map(|name| TenantRecord { id: id(name), ..update("plan: pro").set });
    ledger.change(TenantsChange::set(records.collect()));
    let accounts = names.iter().map(|name| ledger.spend(name, 300)).collect();

    SWEEP_MAX.set(1);
    (ledger, accounts)
}

fn pro(limit: u64) -> String {
    format!("plans: {{pro: {{limits: {{q: {limit}}}}}}}")
}

#[test]
fn an_untouched_account_is_billed_under_the_last_edit_of_its_period() {
    let (mut ledger, accounts) = with_customers(MONTHLY, 40);
    for (minute, limit) in [(START + 5, 700), (FEBRUARY, 900)] {
        ledger.advance(minute);
        ledger.configure(MONTHLY, &pro(limit));
    }
    let stale = accounts.iter().filter(|id| ledger.accounts().has_missed_changes(**id));
    assert!(stale.count() > 30, "the edits have visited no account");

    let terms = Terms { plan: update("plan: pro").set.plan, limit: 5000, included: Some(1000) };
    let earlier = vec![EarlierTerms { terms, until: START + 5, billed: 300 }];
    ledger.advance(FEBRUARY + 1);
    for _ in 0..130 {
        for id in &accounts {
            let row = ledger.accounts().usage_of(*id).expect("a row");
            assert_eq!((row.limit, &row.earlier_terms, ledger.limit_of(id.key)), (Some(700), &earlier, 900));
        }
        ledger.report(0, Vec::new());
    }

    // The sweep has stored the result, so the earlier terms of the plan are dropped.
    ledger.skip_to(FEBRUARY + 2);
    let quota = ledger.accounts().quotas.get(accounts[0].key.limit).expect("it is active");
    assert_eq!(quota.references.as_ref().map(|it| it.earlier_plans.iter().count()), Some(0));
    assert_eq!(quota.overrides.iter().count(), 0, "no tenant holds a copy");
    assert_eq!(ledger.stored(accounts[0]).map(|row| row.earlier_terms), Some(earlier));
}

#[test]
fn a_lowered_plan_sends_the_webhooks_of_idle_accounts() {
    let quotas = MONTHLY.replace('}', ", notify_at: [80%]}");
    let (mut ledger, accounts) = with_customers(&quotas, 10);
    assert_eq!(ledger.accounts().pending_notices(None).count(), 0);

    ledger.configure(&quotas, &pro(350));
    accounts.iter().for_each(|_| ledger.report(0, Vec::new()));
    ledger.report(0, Vec::new());

    assert_eq!(ledger.accounts().pending_notices(None).count(), accounts.len());
}

#[test]
fn a_final_bill_is_not_announced_again_when_its_tenant_moves_to_a_plan_that_was_edited() {
    let quotas = MONTHLY.replace('}', ", notify_final: true}");
    let (mut ledger, accounts) = with_customers(&quotas, 10);
    ledger.configure(&quotas, &PLANS.replace("{q: 10}", "{q: 20}"));
    ledger.advance(FEBRUARY);
    ledger.report(0, Vec::new());
    let notice = ledger.accounts().pending_notices(None).next().expect("the sweep has found a final bill");
    let id = TenantId::parse(notice.row.label.tenant().expect("it has a label")).expect("an ID");
    let mut announced = ledger.deliver_all();

    ledger.change(TenantsChange::set(vec![TenantRecord { id, ..update("plan: free").set }]));
    for _ in 0..3 * accounts.len() {
        announced += ledger.deliver_all();
    }

    assert_eq!(announced, accounts.len());
}

#[test]
fn an_import_records_earlier_settings_only_for_tenants_with_accounts() {
    let quotas = format!("{MONTHLY}, keys: {{key: [tenant, client], limit: 99, period: month}}");
    let (mut ledger, _) = with_customers(&quotas, 10);
    let key = ledger.client_key("keys", "tenant-0", "client");
    let account = ledger.accounts().current_usage(key).expect("a row").id;
    ledger.report(0, vec![ReportItem { used: 1, ..ReportItem::empty(account) }]);
    ledger.configure(&quotas, &PLANS.replace("{q: 10}", "{q: 20}"));

    let free = update("plan: free").set;
    let id = |number| TenantId::parse(&format!("tenant-{number}")).expect("an ID");
    let records = (0..200).map(|number| TenantRecord { id: id(number), ..free.clone() });
    ledger.change(TenantsChange::set(records.collect()));

    let timelines = |name| {
        let quota = ledger.accounts().quotas.get(ledger.key(name, "acme").limit).expect("it is active");
        quota.references.as_ref().map(|references| references.earlier_settings.iter().count())
    };
    assert_eq!([timelines("q"), timelines("keys")], [Some(10), Some(1)]);
}

#[test]
fn repeated_changes_of_a_tenant_keep_its_timeline_short() {
    let mut ledger = selling(PER_CLIENT);
    let item = |client: usize| {
        let key = ledger.client_key("q", "acme", &client.to_string());
        ReportItem { used: 1, ..ReportItem::empty(ledger.accounts().current_usage(key).expect("a row").id) }
    };
    let items: Vec<_> = (0..SWEEP_LARGE - 1).map(item).collect();
    let key = items[0].account.key;
    ledger.report(0, items);

    for plan in ["plan: free", "plan: pro"].repeat(8) {
        ledger.stamp(Stamped { tenants: Some(TenantsChange::Merge(vec![update(plan)])), ..stamped(0) });

        let references = ledger.accounts().quotas.get(key.limit).and_then(|quota| quota.references.as_ref());
        let timeline = references.and_then(|references| references.earlier_settings.get(&key.tenant));
        // Within its minute, a swept value stays for a period that may have been closed. That has its own bound.
        let swept = ledger.accounts().replay.horizon.swept;
        assert!(timeline.is_some_and(|timeline| timeline.since(swept).len() <= 7), "{timeline:?}");
    }
}

#[test]
fn a_late_first_report_is_billed_under_the_default_of_its_period() {
    let (mut ledger, _) = with_customers(MONTHLY, 1);
    let late = ledger.item("acme", 1);
    ledger.advance(FEBRUARY);
    ledger.configure(&MONTHLY.replace("10000", "5"), PLANS);

    ledger.report(0, vec![late.clone()]);

    assert_eq!(ledger.stored(late.account).map(|row| row.limit), Some(Some(10_000)));
}

#[test]
fn a_first_report_for_a_removed_quota_is_billed_under_the_plan_at_the_removal() {
    let (mut ledger, _) = with_customers(MONTHLY, 1);
    ledger.set("plan: pro");
    let late = ledger.item("acme", 1);
    ledger.advance(START + 1);
    ledger.configure("", "plans: {free: {}, pro: {}}");

    ledger.set("plan: free");
    ledger.report(0, vec![late.clone()]);

    assert_eq!(ledger.stored(late.account).map(|row| row.limit), Some(Some(5000)));
}

#[test]
fn own_limits_apply_while_a_rename_is_rewriting_the_records() {
    let (mut ledger, accounts) = with_customers(MONTHLY, 200);
    let own = update("limits: {q: 777}").set;
    let records = ledger.state.tenants().all().map(|old| TenantRecord { id: old.id.clone(), ..own.clone() });
    ledger.change(TenantsChange::set(records.collect()));

    ledger.configure("new: {key: tenant, limit: 1, period: month, renamed_from: q}", "");

    for has_backlog in [true, false] {
        assert_eq!(ledger.state.has_rename_backlog(), has_backlog);
        ledger.through_snapshot();
        for id in &accounts {
            let row = ledger.accounts().usage_of(*id).expect("a row");
            assert_eq!((row.limit, row.earlier_terms.len()), (Some(777), 1));
        }
        ledger.commit(Some(CalendarChange::CatchUp), Vec::new());
    }
}

#[test]
fn a_packed_account_that_a_set_back_has_reopened_follows_the_edits() {
    let (mut ledger, accounts) = with_customers(MONTHLY, 3);
    SWEEP_MAX.set(usize::MAX);
    ledger.skip_to(FEBRUARY + 5);
    assert_eq!(ledger.accounts().final_row_count(), 3);

    // With this budget, the open accounts are swept and the history is not.
    SWEEP_MAX.set(1);
    ledger.commit(Some(CalendarChange::SetBack(FEBRUARY - 5)), Vec::new());
    ledger.configure(MONTHLY, &pro(700));

    for sweep_max in [1, usize::MAX] {
        SWEEP_MAX.set(sweep_max);
        ledger.advance(FEBRUARY);
        (0..5).for_each(|_| ledger.report(0, Vec::new()));
        for id in &accounts {
            assert_eq!(ledger.stored(*id).map(|row| (row.limit, row.is_final)), Some((Some(700), true)));
        }
    }
    assert_eq!(ledger.accounts().replay.horizon.obsolete, ledger.accounts().replay.horizon.latest.serial);
}

/// Creates API keys of `acme` with a limit of 7, more than two entries can copy. Returns their names.
pub(super) fn create_keys_with_limits(ledger: &mut Ledger) -> Vec<String> {
    let names: Vec<_> = (0..2 * BACKFILL_KEYS + 50).map(|number| format!("key-{number}")).collect();
    for name in &names {
        ledger.create_key(name, "acme");
        ledger.limit_key(name, "q", Some(7));
    }
    names
}

pub(super) fn keys_without_their_limit<'a>(ledger: &Ledger, names: &'a [String]) -> Vec<&'a String> {
    names.iter().filter(|name| ledger.limit_of(ledger.client_key("q", "acme", name)) != 7).collect()
}

#[test]
fn the_limits_of_many_api_keys_are_copied_in_parts() {
    let mut ledger = selling(PER_CLIENT);
    let names = create_keys_with_limits(&mut ledger);
    let unlimited = |ledger: &Ledger| keys_without_their_limit(ledger, &names);
    assert_eq!(unlimited(&ledger).len(), 0);

    // With another period it is a new quota, in which the keys have other hashes.
    ledger.configure(&PER_CLIENT.replace("month", "week"), PLANS);
    assert_eq!(unlimited(&ledger).len(), BACKFILL_KEYS + 50);
    let mut one_entry_later = ledger.clone();
    one_entry_later.report(0, Vec::new());
    let client = unlimited(&one_entry_later)[0].as_str();

    // A key that the backfill has not reached gets its limit with its first report.
    let account = ledger.accounts().current_usage(ledger.client_key("q", "acme", client)).expect("a row").id;
    let label =
        Label::new(LabelParts { tenant: Some("acme"), client: Some(client), ..LabelParts::default() });
    ledger.report(0, vec![ReportItem { needed: 50, label: Some(label), ..ReportItem::empty(account) }]);
    assert_eq!(ledger.accounts().usage_of(account).map(|row| (row.limit, row.reserved)), Some((Some(7), 7)));

    ledger.report(0, Vec::new());
    assert_eq!(unlimited(&ledger).len(), 0);
}
