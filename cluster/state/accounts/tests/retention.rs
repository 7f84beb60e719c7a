//! What extends and shortens the time for which final accounts are kept.

use super::history::hourly;
use super::*;

const HOUR: Minute = 60;

/// One node, and a table of 8 accounts, whose history has room for 64 rows. Only `acme` is known.
fn small(quotas: &str) -> Ledger {
    let mut ledger = started(1, quotas);
    ledger.configure(quotas, "tenants: {acme: {}}");
    ledger.state.accounts_mut().store = Store::with_capacity(8);
    ledger
}

fn rows_of(ledger: &Ledger, tenant: &str) -> usize {
    ledger.rows().iter().filter(|row| row.label.tenant() == Some(tenant)).count()
}

#[test]
fn a_soft_limit_of_a_record_extends_only_the_default_retention_of_protocol_12() {
    for (protocol, settings, kept) in [(12, "", 72), (12, "keep_periods: 1", 1), (11, "", 1)] {
        // given a quota that the configuration does not invoice
        let mut ledger = Ledger::with_protocol(protocol, 1, &hourly(settings));
        ledger.register(0);
        ledger.spend("globex", 1);
        assert_eq!(ledger.quota("q").kept_periods(), 1);

        // when a tenant uses its own soft limit, and later loses it
        ledger.set("limits: {q: {included: 1, up_to: 9}}");
        ledger.spend("acme", 5);
        ledger.set("limits: {q: 9}");
        ledger.through_snapshot();
        ledger.configure(&hourly(settings).replace("10000", "20000"), "");
        (1..=3).for_each(|hour| ledger.begin_hour(hour));

        assert_eq!(ledger.quota("q").kept_periods(), kept, "{protocol} {settings}");
        assert_eq!(ledger.rows().len(), if kept > 1 { 2 } else { 0 });
    }
}

#[test]
fn a_quota_that_has_billed_under_a_plans_soft_limit_keeps_its_periods_without_that_plan() {
    let mut ledger = selling(MONTHLY);
    ledger.set("plan: pro");
    ledger.spend("acme", 1);

    ledger.configure(MONTHLY, "plans: {pro: {limits: {q: 1000}}}");

    assert_eq!(ledger.quota("q").kept_periods(), 13);
}

#[test]
fn a_full_history_loses_its_oldest_periods_and_rejects_no_tenant() {
    let mut ledger = small(&hourly("keep_periods: 72"));
    let tenants = ["acme", "token-1", "token-2", "token-3"];
    for hour in 1..=40 {
        for tenant in tenants {
            ledger.spend(tenant, 1);
        }
        ledger.begin_hour(hour);
    }

    assert!(ledger.accounts().history_capacity().used < 64);
    assert!(ledger.opens("q", "stranger", None));
    assert_eq!(rows_of(&ledger, "acme"), 40, "a known tenant loses nothing");

    // Every period that has lost a row counts as expired, so no export of it is complete.
    let expired_until = ledger.accounts().expired_until(ledger.key("q", "acme").limit).expect("a quota");
    let whole_hours = (START + 40 * HOUR - expired_until) / HOUR;
    assert!((15..=18).contains(&whole_hours), "{whole_hours}");
    let later = ledger.rows().into_iter().filter(|row| row.is_final && row.bounds.start() >= expired_until);
    assert_eq!(later.count(), tenants.len() * whole_hours as usize);
}

#[test]
fn a_tenant_that_fills_its_share_of_the_history_loses_only_its_own_rows() {
    let mut ledger = small(&hourly("keep_periods: 72").replace("key: tenant", "key: [tenant, client]"));
    let spend = |ledger: &mut Ledger, tenant: &str, client: &str| {
        let item = ledger.lease_request("q", tenant, Some((client, "issuer:idp")));
        ledger.report(0, vec![ReportItem { used: 1, needed: 0, needed_min: 0, ..item }]);
    };

    for hour in 1..=10 {
        spend(&mut ledger, "quiet", "app");
        spend(&mut ledger, "greedy", &format!("invented-{hour}"));
        ledger.begin_hour(hour);
    }

    assert_eq!([rows_of(&ledger, "quiet"), rows_of(&ledger, "greedy")], [10, 4]);

    // Only the exports that include `greedy` are incomplete.
    let quota = ledger.key("q", "quiet").limit;
    let evicted_until = |tenant: Option<&str>| {
        ledger.accounts().evicted_until(quota, tenant.map(|tenant| tenant_hash(&SECRET, tenant)))
    };
    let end = Some(START + 6 * HOUR);
    assert_eq!([Some("quiet"), Some("greedy"), None].map(evicted_until), [None, end, end]);
    assert!(ledger.accounts().expired_until(quota).is_some_and(|until| until < START));
}

#[test]
fn a_tenant_that_overruns_its_share_of_the_history_costs_others_no_row() {
    let mut ledger = small(&hourly("keep_periods: 72").replace("key: tenant", "key: [tenant, client]"));
    let usage = |ledger: &Ledger, tenant: &str, client: &str| {
        let item = ledger.lease_request("q", tenant, Some((client, "issuer:idp")));
        ReportItem { used: 1, needed: 0, needed_min: 0, ..item }
    };

    for hour in 1..=4 {
        // The previous period is never evicted, and that of `greedy` alone fills the history.
        let mut items = Vec::from_iter((0..13).map(|client| usage(&ledger, "greedy", &client.to_string())));
        items.push(usage(&ledger, "quiet", "app"));
        ledger.report(0, items);
        ledger.begin_hour(hour);
    }

    assert_eq!([rows_of(&ledger, "quiet"), rows_of(&ledger, "greedy")], [4, 13]);
}

#[test]
fn the_previous_period_is_never_evicted_and_keeps_unknown_tenants_out_at_twice_the_bound() {
    let mut ledger = small(&hourly("keep_periods: 72"));
    for tenant in 0..26 {
        ledger.spend(&format!("token-{tenant}"), 1);
    }

    ledger.begin_hour(1);
    assert_eq!(ledger.counts(), (0, 26));
    assert_eq!(["stranger", "token-0", "acme"].map(|it| ledger.opens("q", it, None)), [false, true, true]);

    ledger.begin_hour(2);
    assert!(ledger.opens("q", "stranger", None));
}

#[test]
fn a_receiver_that_is_down_keeps_few_old_accounts_open_and_misses_no_event() {
    const ROWS: u64 = 17_000;
    let mut ledger = selling(&hourly("notify_final: true"));
    let first = ledger.spend("acme", 1);
    ledger.begin_hour(1);
    let accounts = ledger.state.accounts_mut();
    let account = accounts.store.find(first).expect("it has usage").into_owned();
    for tenant in 1..ROWS {
        let key = Key { tenant, value: tenant, ..first.key };
        accounts.store.set(AccountId { key, ..first }, account.clone());
    }
    let sweep =
        |ledger: &mut Ledger| (0..2).for_each(|_| ledger.state.accounts_mut().sweep(3 * ROWS as usize));

    sweep(&mut ledger);
    assert_eq!(ledger.counts(), (ROWS, 0), "the previous period stays open");

    ledger.begin_hour(2);
    sweep(&mut ledger);
    assert_eq!(ledger.counts(), (16_384, ROWS - 16_384));

    assert_eq!(ledger.deliver_all(), 16_384);
    sweep(&mut ledger);
    assert_eq!(ledger.deliver_all() as u64, ROWS - 16_384);
}
