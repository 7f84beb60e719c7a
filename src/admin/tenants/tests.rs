use std::assert_matches;

use api::tenants::{TenantImpactKind as Kind, TenantQuery};
use config::amount::Amount;
use config::ids::{KeyName, NodeName};
use control::limit_change::on_account;
use control::testing::TestCluster;
use serde_json::{Value, from_value, json};
use state::accounts::{
    AccountCommand, AccountsChange, Adjustment, AdjustmentKind, CalendarChange, Label, UsageRow,
};
use state::command::{Command, ConfigChange, Member, Stamped};
use state::ids::ClusterTime;
use state::keyring::{ApiKey, KeyHash, KeyringChange};
use state::secret::SecretKey;
use state::view::View;

use super::*;
use crate::data_loss::Loss;

const SELLING: &str = "
quotas:
  rate: {key: tenant, limit: 5/s}
  minutely: {key: tenant, limit: 5, period: minute}
  monthly: {key: tenant, limit: 10, period: month}
plans: {free: {limits: {minutely: 1}}, gold: {limits: {monthly: 100}}}
";

/// A replicated state whose calendar is at 2027-01-15T08:00Z.
#[derive(Default)]
struct Fixture {
    state: state::State,
    index: u64,
}

impl Fixture {
    fn new(sections: &str) -> Self {
        let mut fixture = Self::default();
        let founder = Member { name: NodeName::parse("n").unwrap(), address: "n:1".to_owned() };
        fixture.apply(&Command::Bootstrap { cluster_id: 1, secret: SecretKey::new([7; 16]), founder });
        fixture.apply(&Command::SetProtocol(state::PROTOCOL_MAX));
        fixture.configure(sections);
        let calendar = Some(CalendarChange::Advance(30_000_000));
        fixture.stamp(|entry| entry.accounts = Some(AccountsChange { calendar, commands: Vec::new() }));
        fixture
    }

    fn apply(&mut self, command: &Command) {
        self.index += 1;
        self.state.apply(self.index, 1, command);
    }

    fn stamp(&mut self, fill: impl FnOnce(&mut Stamped)) {
        let mut entry = Stamped {
            term: 1,
            stamp: ClusterTime(0),
            document: None,
            tenants: None,
            accounts: None,
            registers: Vec::new(),
            batches: Vec::new(),
            draws: Default::default(),
            approvals: Default::default(),
        };
        fill(&mut entry);
        self.apply(&Command::Stamped(entry));
    }

    fn configure(&mut self, sections: &str) {
        self.configure_routes("", sections);
    }

    fn configure_routes(&mut self, routes: &str, sections: &str) {
        let document = config::gateway::parse(&format!("upstreams: {{}}\nroutes: [{routes}]\n{sections}"))
            .unwrap()
            .value;
        let json = serde_json::to_string(&document).unwrap().into();
        let change = ConfigChange { json, expected: None, request_id: self.index.into(), note: None };
        self.stamp(|entry| entry.document = Some(change));
    }

    fn context(&self) -> TenantContext {
        let document = self.state.configuration().unwrap().clone();
        let view = View {
            configuration: Some(document.clone()),
            protocol: self.state.protocol(),
            tenants: self.state.tenants().clone(),
            keyring: self.state.keyring().clone(),
            secret: self.state.secret(),
            ..View::default()
        };
        TenantContext { view: Arc::new(view), document, accounts: self.state.accounts().clone() }
    }

    fn commit(&mut self, change: TenantsChange) {
        self.stamp(|entry| entry.tenants = Some(change));
    }

    /// Patches the tenant `acme`.
    fn patch(&mut self, patch: Value, query: Value) -> Result<TenantsSet, TenantError> {
        let context = self.context();
        let (change, report) = prepare::update(&context, "acme", from_value(patch)?, from_value(query)?)?;
        self.commit(change);
        Ok(report)
    }

    fn set(&mut self, patch: Value) -> TenantsSet {
        self.patch(patch, json!({})).unwrap()
    }

    fn schedule(&mut self, patch: Value) -> TenantsSet {
        self.patch(patch, json!({"at": "period-end"})).unwrap()
    }

    fn replace(&mut self, yaml: &str) -> TenantsSet {
        let import = prepare::replace(&self.context(), yaml).unwrap();
        import.changes.into_iter().for_each(|change| self.commit(change));
        import.report
    }
}

fn acme() -> TenantId {
    TenantId::parse("acme").unwrap()
}

#[track_caller]
fn assert_impacts(report: &TenantsSet, expected: &[(Kind, &str)]) {
    let found: Vec<_> =
        report.impacts.iter().map(|impact| (impact.kind, impact.examples[0].as_str())).collect();
    assert_eq!(found, expected);
}

#[test]
fn replacing_records_reports_each_lost_setting_and_counts_the_tenants() {
    let entry = "tenants: {acme: {plan: gold, limits: {rate: 9/s}, billing_anchor: 2026-01-20}}";
    let mut fixture = Fixture::new(&format!("{SELLING}{entry}"));
    assert_impacts(&fixture.replace("tenants: {b: {plan: gold}, c: {plan: gold}}"), &[]);
    let report = fixture.replace("tenants: {acme: {}, b: {}, c: {plan: gold}}");
    assert_impacts(
        &report,
        &[
            (Kind::PlanRemoved, "acme (was gold)"),
            (Kind::LimitRemoved, "acme (rate was 9/s)"),
            (Kind::AnchorRemoved, "acme (was 2026-01-20)"),
            (
                Kind::PeriodMoved,
                "acme (monthly ends at 2027-02-01T00:00:00Z instead of 2027-01-20T00:00:00Z)",
            ),
        ],
    );
    assert_eq!((report.changed, report.impacts[0].tenants), (2, 2));
}

#[test]
fn an_import_removes_a_setting_only_by_null() {
    let mut fixture = Fixture::new(SELLING);
    fixture.set(json!({"plan": "free", "limits": {"monthly": 500}, "billing_anchor": "2026-01-20"}));
    let import =
        |entry: &str| prepare::replace(&fixture.context(), &format!("tenants: {{acme: {entry}}}")).unwrap();

    for (entry, omitted) in [
        ("{billing_anchor: null, limits: {monthly: 7}}", "the plan free"),
        ("{plan: , billing_anchor: null, limits: {monthly: 7}}", "the plan free"),
        ("{plan: gold}", "the billing anchor 2026-01-20"),
        ("{plan: gold, billing_anchor: , limits: {monthly: 7}}", "the billing anchor 2026-01-20"),
        ("{plan: null, billing_anchor: null}", "the limit monthly=500"),
        ("{plan: gold, billing_anchor: 2026-01-21, limits: {rate: null}}", "the limit monthly=500"),
    ] {
        assert_matches!(import(entry).loss, Some(Loss::OmittedSettings { setting, .. }) if setting == omitted);
    }

    let message = import("{plan: null, billing_anchor: null, limits: null}").loss.unwrap().to_string();
    assert!(message.contains("`limits: {monthly: null}`"), "{message}");

    let removal = import("{plan: null, billing_anchor: null, limits: {monthly: null}}");
    assert_eq!(removal.loss, None);
    assert_eq!(
        removal.changes,
        [TenantsChange::set(vec![state::tenants::TenantRecord::new(acme(), None, Vec::new())])]
    );
}

#[test]
fn changes_report_what_happens_to_a_schedule_and_a_suspension() {
    let mut fixture = Fixture::new(&format!("{SELLING}tenants: {{acme: {{plan: free}}}}"));
    let pending = "acme (plan free at 2027-02-01T00:00:00Z)";
    assert_impacts(&fixture.schedule(json!({"plan": "free"})), &[]);
    let without_plans = check_plans(&fixture.context().view, &Default::default());
    assert_matches!(without_plans, Err(PlanInUse::Scheduled { tenants: 1, .. }));
    assert_impacts(&fixture.set(json!({"plan": "gold"})), &[(Kind::SchedulePending, pending)]);
    assert_impacts(&fixture.schedule(json!({"limits": {"monthly": 3}})), &[]);
    fixture.commit(TenantsChange::Suspend(acme(), Suspension { reason: Some("unpaid".into()) }));
    assert_impacts(
        &removal::prepare(&fixture.context(), &acme(), world::UnixMs(0)).unwrap().0,
        &[
            (Kind::PlanRemoved, "acme (was gold)"),
            (Kind::ScheduleCancelled, "acme (plan free, monthly=3 at 2027-02-01T00:00:00Z)"),
            (Kind::StillSuspended, "acme (unpaid)"),
        ],
    );
}

#[test]
fn a_second_schedule_cancels_no_setting_that_it_does_not_name() {
    let mut fixture = Fixture::new(SELLING);
    let scheduled = |report: TenantsSet| report.scheduled.unwrap().to_string();
    fixture.schedule(json!({"plan": "free", "limits": {"monthly": 3, "minutely": null}}));

    let merged = fixture.schedule(json!({"limits": {"monthly": null, "minutely": 2}}));
    assert_eq!(scheduled(merged), "plan free, minutely=2, no own limit for monthly at 2027-02-01T00:00:00Z");

    let later = json!({"at": "2027-03-01T00:00Z"});
    let partial = fixture.patch(json!({"plan": "gold"}), later.clone());
    assert_matches!(partial, Err(TenantError::OtherSchedule { .. }));

    let moved = fixture.patch(json!({"plan": null, "limits": {"monthly": 4, "minutely": 2}}), later);
    assert_eq!(scheduled(moved.unwrap()), "no plan, minutely=2, monthly=4 at 2027-03-01T00:00:00Z");
}

#[test]
fn simultaneous_schedules_do_not_overwrite_each_other() {
    let mut fixture = Fixture::new(SELLING);
    let context = fixture.context();
    let changes = [
        (json!({"plan": "free"}), "period-end"),
        (json!({"limits": {"monthly": 3}}), "period-end"),
        (json!({"limits": {"minutely": 2}}), "2027-03-01T00:00Z"),
    ];

    for (patch, at) in changes {
        let query = from_value(json!({"at": at})).unwrap();
        fixture.commit(prepare::update(&context, "acme", from_value(patch).unwrap(), query).unwrap().0);
    }

    let scheduled = read::status(&fixture.context(), &acme()).scheduled.unwrap();
    assert_eq!(scheduled.to_string(), "plan free, monthly=3 at 2027-02-01T00:00:00Z");
}

#[test]
fn a_removal_is_rejected_if_it_raises_the_limit_of_a_working_key() {
    let expiry = world::UnixMs(1_000);
    for (settings, is_raised) in [
        (json!({"limits": {"monthly": 3}}), true),
        (json!({"limits": {"monthly": {"included": 0, "up_to": "unlimited"}}}), true),
        (json!({"limits": {"rate": "60/min"}}), true),
        (json!({"plan": "free"}), true),
        (json!({"plan": "gold"}), false),
        (json!({"limits": {"rate": "unlimited", "monthly": "unlimited"}}), false),
    ] {
        let mut fixture = Fixture::new(SELLING);
        fixture.set(settings.clone());
        fixture.apply(&Command::Keyring(KeyringChange::Create(ApiKey {
            name: KeyName::parse("ci").unwrap(),
            tenant: Some(acme()),
            scopes: Vec::new(),
            created: world::UnixMs(1),
            expires: Some(expiry),
            hash: KeyHash([1; 32]),
            replaced: None,
            last_used: None,
        })));
        let has_loss =
            |fixture: &Fixture, now| removal::prepare(&fixture.context(), &acme(), now).unwrap().1.is_some();

        assert_eq!(has_loss(&fixture, world::UnixMs(2)), is_raised, "{settings}");
        assert!(!has_loss(&fixture, expiry));
        fixture.commit(TenantsChange::Suspend(acme(), Suspension { reason: None }));
        assert!(!has_loss(&fixture, world::UnixMs(2)));
    }
}

#[test]
fn a_pending_change_is_reported_with_the_date_to_which_a_new_anchor_moves_it() {
    let mut fixture = Fixture::new(SELLING);
    fixture.schedule(json!({"plan": "free"}));
    let report = fixture.set(json!({"billing_anchor": "2026-01-20"}));
    assert_eq!(report.impacts[1].examples, ["acme (plan free at 2027-01-20T00:00:00Z)"]);
    assert_eq!(read::status(&fixture.context(), &acme()).scheduled.unwrap().at, "2027-01-20T00:00:00Z");
}

#[test]
fn a_burst_below_the_cost_of_a_route_is_reported() {
    let mut fixture = Fixture::new(SELLING);
    let route = "{name: r, match: {path: /}, respond: {status: 204}, access: {api_keys: true}, quotas: \
                 [{quota: rate, cost: 3}]}";
    fixture.configure_routes(route, SELLING);
    assert_impacts(&fixture.set(json!({"limits": {"rate": "3/min"}})), &[]);
    let report = fixture.set(json!({"limits": {"rate": "2/min"}}));
    assert_impacts(&report, &[(Kind::BelowCost, "acme (rate has a burst of 2, and route r costs 3)")]);
}

#[test]
fn an_own_limit_that_hides_the_new_plan_is_reported() {
    let mut fixture = Fixture::new(SELLING);
    fixture.set(json!({"limits": {"monthly": 20, "rate": "1/s"}}));
    assert_impacts(
        &fixture.set(json!({"plan": "gold"})),
        &[(Kind::PlanOverridden, "acme (monthly stays 20 instead of 100)")],
    );
    assert_impacts(&fixture.set(json!({"plan": "free", "limits": {"monthly": 30}})), &[]);
}

#[test]
fn a_limit_of_zero_reports_grants_overflow_and_lost_credit() {
    let quotas = "quotas: {clients: {key: [tenant, client], limit: 9, period: month}, credit: {key: tenant, \
                  limit: 5, period: never},
      monthly: {key: tenant, limit: 9, period: month, overflow: credit}}";
    let mut fixture = Fixture::new(quotas);
    let context = fixture.context();
    let mut key = context.key(&acme(), context.document.quota("clients").unwrap());
    key.value = 1;
    let grant = Adjustment {
        id: "order".into(),
        key,
        label: Label::of_tenant("acme"),
        kind: AdjustmentKind::Grant(7),
    };
    let commands = vec![AccountCommand::Adjust(grant)];
    fixture.stamp(|entry| entry.accounts = Some(AccountsChange { calendar: None, commands }));
    for (quota, kind, example) in [
        ("clients", Kind::NotBlocked, "acme (clients: 7 left from grants)"),
        ("monthly", Kind::NotBlocked, "acme (monthly overflows to any balance in credit)"),
        ("credit", Kind::CreditReduced, "acme (the limit of credit falls from 5 to 0)"),
    ] {
        assert_impacts(&fixture.set(json!({"limits": {quota: 0}})), &[(kind, example)]);
    }
}

#[test]
fn a_new_limit_is_compared_with_usage_and_overage() {
    let context = Fixture::new(SELLING).context();
    let row =
        context.accounts.current_usage(context.key(&acme(), context.document.quota("monthly").unwrap()));
    let row = UsageRow { included: Some(10), limit: Some(50), used: 10, overage: 5, ..row.unwrap() };
    for (limit, expected) in [
        ("{included: 10, up_to: 16}", &[][..]),
        ("{included: 10, up_to: 15}", &[Kind::BelowUsage]),
        ("{included: 9, up_to: 50}", &[Kind::BelowUsage]),
        ("0", &[Kind::BelowUsage]),
        ("12", &[Kind::BelowUsage, Kind::OverageReduced]),
        ("unlimited", &[Kind::OverageReduced]),
    ] {
        let effects = on_account(&row, Amount::parse(limit).unwrap(), row.quota.mode);
        assert_eq!(Vec::from_iter(effects.into_iter().map(|(kind, _)| kind)), expected, "{limit}");
    }
}

#[test]
fn a_lower_limit_reports_that_the_grants_are_left() {
    for period in ["month", "never"] {
        let mut cluster =
            TestCluster::new(&format!("quotas: {{q: {{key: tenant, limit: 10, period: {period}}}}}"));
        let key = cluster.spend("acme", 10, 0).key;
        let label = Label::of_tenant("acme");
        cluster.send(AccountCommand::Adjust(Adjustment {
            id: "order".into(),
            key,
            label,
            kind: AdjustmentKind::Grant(7),
        }));
        let context = TenantContext {
            accounts: Arc::new(cluster.accounts().clone()),
            document: cluster.view.configuration.clone().unwrap(),
            view: Arc::new(cluster.view),
        };
        let report = prepare::replace(&context, "tenants: {acme: {limits: {q: 6}}}").unwrap().report;
        let warnings = report.warnings.join("\n");
        assert!(warnings.contains("q: 10 used of 6, 7 left"), "{warnings}");
        assert_eq!(warnings.contains("period-end"), period == "month", "{warnings}");
    }
}

#[test]
fn period_end_follows_the_billing_period() {
    let sections = "
quotas: {a: {key: tenant, limit: 5, period: minute}, monthly: {key: tenant, limit: 9, period: month},
  yearly: {key: tenant, limit: unlimited, period: year}}
plans: {annual: {limits: {monthly: unlimited, yearly: 900}}}";
    let date = |report: TenantsSet| report.scheduled.unwrap().at[..10].to_owned();
    let mut fixture = Fixture::new(sections);
    fixture.set(json!({"billing_anchor": "2026-06-20"}));
    let report = fixture.schedule(json!({"limits": {"a": 1}}));
    assert!(report.warnings[0].contains("--period-of yearly"), "{report:?}");
    assert_eq!(date(report), "2027-01-20");
    fixture.commit(TenantsChange::Unschedule(acme()));
    assert_eq!(date(fixture.schedule(json!({"plan": "annual"}))), "2027-01-20");
    fixture.set(json!({"plan": "annual"}));
    assert_eq!(date(fixture.schedule(json!({"plan": null}))), "2027-06-20");
    let query = json!({"at": "period-end", "period_of": "monthly"});
    assert_eq!(date(fixture.patch(json!({"plan": null}), query).unwrap()), "2027-01-20");
    let short =
        "quotas: {a: {key: tenant, limit: 5, period: minute}, b: {key: tenant, limit: 9, period: day}}";
    assert_eq!(date(Fixture::new(short).schedule(json!({"limits": {"a": 1}}))), "2027-01-16");
}

#[test]
fn a_change_that_would_not_be_applied_as_requested_is_rejected() {
    for (sections, query, expected) in [
        ("quotas: {q: {key: tenant, limit: 5/s}}", json!({"at": "2030-01-01T00:00Z"}), "has no calendar"),
        (
            "quotas: {q: {key: tenant, limit: 5, period: never}}",
            json!({"at": "period-end"}),
            "for a time instead",
        ),
        (SELLING, json!({"at": "2027-01-15T08:00:30Z"}), "a later minute"),
        (SELLING, json!({"at": "period-end", "period_of": "rate"}), "no period that ends"),
        (SELLING, json!({"period_of": "monthly"}), "at `period-end`"),
        (SELLING, json!({"dry_run": true, "expected": "0"}), "expected version"),
    ] {
        let error = Fixture::new(sections).patch(json!({"plan": null}), query).unwrap_err().to_string();
        assert!(error.contains(expected), "{error}");
    }
}

#[test]
fn the_limit_of_a_removed_quota_survives_an_import_until_it_is_cleared() {
    let mut fixture = Fixture::new(SELLING);
    fixture.set(json!({"limits": {"rate": "9/s"}}));
    fixture.configure(&SELLING.replace("rate:", "other:"));
    fixture.replace("tenants: {acme: {plan: gold}}");
    assert_eq!(json!(read::status(&fixture.context(), &acme()).ignored_limits), json!({"rate": "9/s"}));
    assert_impacts(
        &fixture.set(json!({"limits": {"rate": null}})),
        &[(Kind::LimitRemoved, "acme (rate was 9/s)")],
    );
    assert!(read::status(&fixture.context(), &acme()).ignored_limits.is_empty());
}

#[test]
fn a_suspended_tenant_without_a_record_takes_a_place_in_a_page_only_on_request() {
    let mut fixture = Fixture::new(SELLING);
    fixture.replace("tenants: {b: {plan: gold}}");
    fixture.commit(TenantsChange::Suspend(acme(), Suspension { reason: None }));
    let page = |query: &str| {
        let query =
            Query::<TenantQuery>::try_from_uri(&format!("/?limit=1&{query}").parse().unwrap()).unwrap();
        let page = read::page(&fixture.context(), &query);
        (page.tenants.len(), page.statuses.len(), page.is_more)
    };
    assert_eq!(page(""), (1, 0, false));
    assert_eq!(page("statuses=true"), (0, 1, true));
    assert_eq!(page("statuses=true&after=acme"), (1, 0, false));
}

#[test]
fn the_list_of_a_plan_includes_tenants_that_are_scheduled_to_move_to_it() {
    let mut fixture = Fixture::new(SELLING);
    fixture.schedule(json!({"plan": "gold"}));
    let listed = |plan: &str| {
        let query = from_value(json!({"plan": plan, "statuses": true})).unwrap();
        Vec::from_iter(read::page(&fixture.context(), &query).statuses.into_keys())
    };

    assert_eq!(listed("gold"), ["acme"]);
    assert!(listed("free").is_empty());
}

#[test]
fn pages_of_a_plan_include_suspended_tenants_of_the_configuration() {
    let sections = format!("{SELLING}tenants: {{b: {{plan: gold}}, d: {{plan: gold}}, f: {{plan: gold}}}}");
    let mut fixture = Fixture::new(&sections);
    let id = |text: &str| TenantId::parse(text).unwrap();
    let record = |(tenant, plan): (&str, &str)| {
        state::tenants::TenantRecord::new(id(tenant), config::ids::PlanName::parse(plan).ok(), Vec::new())
    };
    let records = [("e", "gold"), ("c", "free"), ("a", "gold"), ("g", "gold")].map(record);
    fixture.stamp(|entry| entry.tenants = Some(TenantsChange::set(records.to_vec())));
    for tenant in ["b", "c", "f"] {
        let change = TenantsChange::Suspend(id(tenant), Suspension { reason: None });
        fixture.stamp(|entry| entry.tenants = Some(change));
    }

    for (filter, expected) in
        [("plan=gold", "ae g"), ("plan=gold&statuses=true", "ab ef g"), ("statuses=true", "ab ce fg")]
    {
        let uri = format!("/?limit=2&{filter}").parse().unwrap();
        let Query(mut query) = Query::<TenantQuery>::try_from_uri(&uri).unwrap();
        let mut pages = Vec::new();
        loop {
            let page = read::page(&fixture.context(), &query);
            let ids: BTreeSet<&str> =
                page.tenants.keys().chain(page.statuses.keys()).map(String::as_str).collect();
            query.after = ids.last().map(|last| id(last));
            pages.push(String::from_iter(ids));
            if !page.is_more {
                break;
            }
        }
        assert_eq!(pages.join(" "), expected, "{filter}");
    }
}
