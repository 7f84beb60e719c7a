//! Usage queries against a replicated state.

use control::testing::TestCluster;
use state::accounts::ReportItem;

use super::*;

const MONTHLY: &str = "quotas: {q: {key: tenant, limit: 100, period: month}}";

fn request(cluster: &TestCluster, query: &str) -> Result<PageRequest, AdminRejection> {
    let Query(query) = Query::try_from_uri(&format!("/?{query}").parse().expect("a URI")).expect("a query");
    PageRequest::new(&cluster.view, cluster.accounts(), &query)
}

fn get(cluster: &TestCluster, query: &str) -> UsageList {
    request(cluster, query).expect("a valid query").page(&cluster.view, cluster.accounts(), true)
}

#[track_caller]
fn assert_incomplete(list: &UsageList, reason: &str) {
    assert!(!list.complete && matches!(&list.warnings[..], [only] if only.contains(reason)), "{list:?}");
}

#[test]
fn an_empty_result_is_complete_only_if_no_row_can_be_missing() {
    let mut cluster =
        TestCluster::new(&format!("{MONTHLY}\ntenants: {{acme: {{billing_anchor: 2025-01-20}}}}"));

    for date in ["2026-01-20", "2026-02-01"] {
        cluster.advance(date);
        assert_incomplete(&get(&cluster, "period=previous"), "node-1");
        cluster.report(Vec::new());
        assert!(get(&cluster, "period=previous").complete);
    }
    assert!(get(&cluster, "period=2026-01-01").complete);

    for (query, reason) in [
        ("period=2026-01", "has not ended"),
        ("period=2026-02-01", "has not ended"),
        ("period=2027", "has not ended"),
        ("period=2025-11", "have expired"),
        ("period=2026-01-02", "such a period"),
        ("period=previous&tenant=amce", "did you mean `acme`?"),
    ] {
        assert_incomplete(&get(&cluster, query), reason);
    }

    let previous = request(&cluster, "period=previous").expect("a valid query");
    assert_incomplete(&previous.page(&cluster.view, cluster.accounts(), false), "no quorum");

    for list in ["period=current", "period=all"].map(|query| get(&cluster, query)) {
        assert!(!list.complete && list.warnings.is_empty(), "{list:?}");
    }
}

#[test]
fn an_open_request_makes_every_page_incomplete_but_not_the_bill_of_another_tenant() {
    let mut cluster = TestCluster::new(MONTHLY);
    cluster.spend("acme", 3, 0);
    let slow = cluster.spend("slow", 1, 5);
    cluster.advance("2026-02-01");
    cluster.report(Vec::new());
    let first = get(&cluster, "period=previous&limit=1");
    assert_incomplete(&first, "slow in quota q");
    assert!(get(&cluster, "period=previous&tenant=acme").complete);

    cluster.report(vec![ReportItem::empty(slow)]);
    let next =
        |page: UsageList| get(&cluster, &format!("period=previous&after={}", page.next.expect("more")));
    assert!(!next(first).complete);
    assert!(next(get(&cluster, "period=previous&limit=1")).complete);
}

#[test]
fn a_monthly_export_sees_each_period_once_across_a_change_of_the_anchor() {
    for anchor in ["2025-01-05", "2025-01-12", "2025-01-31", "2025-01-20T18:30Z"] {
        let mut cluster = TestCluster::new(MONTHLY);
        let mut exports = BTreeMap::<u32, Vec<UsageRow>>::new();
        cluster.spend("acme", 1, 0);
        for (month, day) in (2..=6).flat_map(|month| (1..=28).map(move |day| (month, day))) {
            cluster.advance(&format!("2026-{month:02}-{day:02}"));
            if (month, day) == (3, 10) {
                cluster.configure(&format!("{MONTHLY}\ntenants: {{acme: {{billing_anchor: '{anchor}'}}}}"));
            }
            let current = cluster.spend("acme", 1, 0).row_id();
            assert_eq!(Vec::from_iter(get(&cluster, "").usage.into_iter().map(|row| row.id)), [current]);
            let previous = get(&cluster, "period=previous");
            assert!(previous.complete, "{anchor}, {month}-{day}: {previous:?}");
            assert_eq!(get(&cluster, "period=previous&tenant=acme").complete, !previous.usage.is_empty());
            exports.entry(day).or_default().extend(previous.usage);
        }
        for (day, rows) in exports {
            let are_adjacent = rows.windows(2).all(|pair| pair[0].period_end == pair[1].period_start);
            assert!(rows.len() >= 4 && are_adjacent, "{anchor}, day {day}: {rows:?}");
        }
    }
}

#[test]
fn a_row_keeps_its_id_and_its_earlier_terms_through_a_rename_and_a_downgrade() {
    let plans = "plans: {pro: {limits: {q: {included: 10, up_to: 50}}}}\ntenants: {acme: {plan: pro}}";
    let mut cluster = TestCluster::new(&format!("{MONTHLY}\n{plans}"));
    let id = cluster.spend("acme", 14, 0).row_id();
    cluster.configure("quotas: {calls: {key: tenant, limit: 5, period: month, renamed_from: q}}");
    cluster.advance("2026-02-01");
    cluster.report(Vec::new());
    for quota in ["q", "calls"] {
        let row = get(&cluster, &format!("period=previous&quota={quota}")).usage.remove(0);
        assert_eq!([&row.id, &row.used, &row.overage], [&id, "10", "4"]);
        assert!(row.is_final && !row.shadow, "{row:?}");
        let terms = serde_json::json!([
            {"plan": "pro", "limit": "50", "included": "10", "until": "2026-01-10T12:00:00Z", "billed": "14"}
        ]);
        assert_eq!(serde_json::json!(row.earlier_terms), terms);
    }
}

#[test]
fn a_year_from_a_leap_day_is_the_previous_one_until_its_successor_ends() {
    let yearly = MONTHLY.replace("month", "year");
    let mut cluster =
        TestCluster::new(&format!("{yearly}\ntenants: {{acme: {{billing_anchor: 2024-02-29}}}}"));
    cluster.advance("2026-03-01");
    cluster.spend("acme", 1, 0);
    for (date, rows) in [("2027-02-27", 0), ("2027-02-28", 1), ("2028-02-28", 1), ("2028-02-29", 0)] {
        cluster.advance(date);
        assert_eq!(get(&cluster, "period=previous").usage.len(), rows, "{date}");
    }
}

#[test]
fn sorting_returns_the_highest_bills_of_one_quota() {
    let mut cluster = TestCluster::new(MONTHLY);
    for used in [3, 20, 1, 9, 4] {
        cluster.spend(&format!("t{used}"), used, 0);
    }
    let top = get(&cluster, "quota=q&sort=usage&limit=3");
    assert_eq!(Vec::from_iter(top.usage.iter().map(|row| &row.used)), ["20", "9", "4"]);
    assert_eq!(top.next, None);
    assert_eq!(request(&cluster, "sort=usage").err(), Some(AdminRejection::bad_request(BadQuery::Sort)));
}
