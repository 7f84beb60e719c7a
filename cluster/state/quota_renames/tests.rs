use config::gateway::GatewayConfiguration;
use config::ids::{QuotaName, TenantId};
use config::quota::Tenant;

use crate::accounts::{AccountsChange, CalendarChange};
use crate::command::Stamped;
use crate::key::{KeyValues, key};
use crate::tenants::{TenantRecord, TenantsChange};
use crate::tests::fixture::{Cluster, SECRET, limit, stamped, through_snapshot};
use crate::{PROTOCOL_MAX, State};

/// More than two entries rewrite.
pub(crate) const TENANTS: usize = 300;

/// The rate limits that were first called `a` and `b`, and the calendar quota `c`, under these names.
pub(crate) fn document(names: [&str; 3]) -> GatewayConfiguration {
    let mut text = String::from("upstreams: {}\nroutes: []\nquotas:\n");
    let quotas = [("a", "limit: 1/s"), ("b", "limit: 2/s"), ("c", "limit: 3, period: month")];
    for (name, (first_name, settings)) in names.into_iter().zip(quotas) {
        let renamed =
            if name == first_name { String::new() } else { format!(", renamed_from: {first_name}") };
        text += &format!("  {name}: {{key: tenant, {settings}{renamed}}}\n");
    }
    config::gateway::parse(&text).unwrap_or_else(|errors| panic!("{errors:?}")).value
}

pub(crate) fn tenant(number: usize) -> TenantId {
    TenantId::parse(&format!("t{number}")).expect("a valid name")
}

fn name(text: &str) -> QuotaName {
    QuotaName::parse(text).expect("a valid name")
}

pub(crate) fn with_own_limits(protocol: u16) -> Cluster {
    let mut cluster = Cluster::with_protocol(protocol);
    cluster.document(0, &document(["a", "b", "c"])).expect("a valid configuration");
    change_calendar(&mut cluster, CalendarChange::Advance(30_000_000));

    let limits = [
        (name("a"), limit(10, 10).into()),
        (name("b"), limit(20, 20).into()),
        (name("c"), config::amount::Amount::whole(30).into()),
    ];
    let entry = |number| Tenant {
        id: tenant(number),
        plan: None,
        limits: limits.clone().into(),
        billing_anchor: None,
    };
    let records = (0..TENANTS).map(|number| entry(number).into()).collect();
    for change in TenantsChange::in_parts(records, &SECRET) {
        cluster.tenants(0, change).expect("valid records");
    }
    cluster
}

pub(crate) fn change_calendar(cluster: &mut Cluster, change: CalendarChange) {
    let accounts = AccountsChange { calendar: Some(change), commands: Vec::new() };
    cluster.apply(Stamped { accounts: Some(accounts), ..stamped(0) });
}

/// Each tenant's settings as operators see them, and its limits in the ledger and the accounts.
pub(crate) fn seen(state: &State) -> Vec<(TenantRecord, Vec<u64>)> {
    let document = state.configuration().expect("it is configured");
    let of_tenant = |id: TenantId| {
        let limit = |quota| {
            let key = key(&SECRET, quota, &KeyValues { tenant: Some(id.as_str()), ..KeyValues::default() });
            match state.limit(key) {
                Some(rate) => rate.burst,
                None => state.accounts().position(key).expect("an account").balance.limit,
            }
        };
        (state.tenants().settings(document, &id), document.quotas.iter().map(limit).collect())
    };
    (0..TENANTS).map(tenant).map(of_tenant).collect()
}

#[test]
fn a_rename_rewrites_one_part_per_entry_and_every_limit_applies_meanwhile() {
    let mut cluster = with_own_limits(PROTOCOL_MAX);
    let rewritten =
        |cluster: &Cluster| cluster.state.tenants().record_references().by_quota.count(&name("x"));

    cluster.document(0, &document(["x", "b", "c"])).expect("a valid configuration");

    for expected in [128, 256, 300] {
        assert_eq!(rewritten(&cluster), expected);
        assert_eq!(cluster.state.has_rename_backlog(), expected < 300);
        assert!(seen(&cluster.state).iter().all(|(_, limits)| *limits == [20, 30, 10]));
        cluster.state = through_snapshot(&cluster.state);
        change_calendar(&mut cluster, CalendarChange::CatchUp);
    }
}

#[test]
fn a_rollback_during_the_backlog_also_rewrites_only_one_part() {
    let mut cluster = with_own_limits(PROTOCOL_MAX);
    cluster.document(0, &document(["x", "b", "c"])).expect("a valid configuration");
    change_calendar(&mut cluster, CalendarChange::CatchUp);

    cluster.document(0, &document(["a", "b", "c"])).expect("a valid configuration");

    assert_eq!(cluster.state.tenants().record_references().by_quota.count(&name("x")), 128);
    assert!(seen(&cluster.state).iter().all(|(_, limits)| *limits == [10, 20, 30]));
}

#[test]
fn own_limits_are_found_by_the_new_name_before_their_records_are_rewritten() {
    let mut cluster = with_own_limits(PROTOCOL_MAX);

    cluster.document(0, &document(["x", "b", "c"])).expect("a valid configuration");

    assert!(cluster.state.has_rename_backlog());
    let limits = Vec::from_iter(cluster.state.tenants().own_limits(&name("x")).map(|(_, limit)| limit));
    assert_eq!(limits, vec![limit(10, 10).into(); TENANTS]);
}
