use config::ids::NodeName;
use config::quota::KeyPart;
use state::State;
use state::accounts::{
    AccountCommand, AccountsChange, Adjustment, AdjustmentKind, CalendarChange, Label, LabelParts, Minute,
    ReportItem,
};
use state::command::{Command, ConfigChange, Member, Stamped};
use state::ids::ClusterTime;
use state::key::{KeyValues, key};
use state::secret::SecretKey;
use state::tenants::TenantsChange;

use super::*;
use crate::testing::TestCluster;

const SECRET: [u8; 16] = [7; 16];
const START: Minute = 30_000_000;
const ACTIVE: &str = "
quotas:
  monthly: {key: tenant, limit: 10, period: month, overflow: credit}
  credit: {key: tenant, limit: 0, period: never}
  short: {key: [tenant, route], limit: 10, period: minute, keep_periods: 9}
  fast: {key: tenant, limit: 5/s}
plans: {gold: {}, trial: {}}
tenants: {initech: {plan: gold, limits: {monthly: 5}, billing_anchor: 2026-01-20}}
routes: [{name: orders, match: {path: /}, respond: {status: 200}, access: {api_keys: true}, \
  quotas: [monthly, short]}]
";

fn parse(text: &str) -> GatewayConfiguration {
    config::gateway::parse(text).expect("a valid configuration").value
}

/// A replicated state in which [`ACTIVE`] is active.
#[derive(Default)]
struct Cluster {
    state: State,
    index: u64,
}

impl Cluster {
    fn new() -> Self {
        let mut cluster = Self::default();
        let founder = Member { name: NodeName::parse("n").expect("a name"), address: "n:1".to_owned() };
        cluster.apply(&Command::Bootstrap { cluster_id: 1, secret: SecretKey::new(SECRET), founder });
        cluster.apply(&Command::SetProtocol(state::PROTOCOL_MAX));
        cluster.configure(&parse(ACTIVE));
        cluster.advance(START);
        cluster
    }

    fn apply(&mut self, command: &Command) {
        self.index += 1;
        self.state.apply(self.index, 1, command);
    }

    fn commit(&mut self, fill: impl FnOnce(&mut Stamped)) {
        let mut entry = Stamped {
            term: 1,
            stamp: ClusterTime(self.index * 60_000_000_000),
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

    fn configure(&mut self, document: &GatewayConfiguration) {
        let json = document.to_canonical_json().into();
        let change = ConfigChange { json, expected: None, request_id: self.index.into(), note: None };
        self.commit(|entry| entry.document = Some(change));
    }

    fn advance(&mut self, minute: Minute) {
        let change = AccountsChange { calendar: Some(CalendarChange::Advance(minute)), commands: Vec::new() };
        self.commit(|entry| entry.accounts = Some(change));
    }

    fn grant(&mut self, quota: &str, tenant: &str, amount: u64) {
        let active = parse(ACTIVE);
        let quota = active.quota(quota).expect("a known quota");
        let tenant = Some(tenant);
        let route = quota.key.contains(&KeyPart::Route).then_some("orders");
        let commands = vec![AccountCommand::Adjust(Adjustment {
            id: self.index.to_string().as_str().into(),
            key: key(&SECRET, quota, &KeyValues { tenant, route, ..KeyValues::default() }),
            label: Label::new(LabelParts { tenant, route, ..LabelParts::default() }),
            kind: AdjustmentKind::Grant(amount),
        })];
        self.commit(|entry| entry.accounts = Some(AccountsChange { calendar: None, commands }));
    }

    fn set_records(&mut self, tenants: &str) {
        let tenants = config::tenants::parse(tenants, &parse(ACTIVE)).expect("valid tenants").value;
        let change = TenantsChange::set(tenants.into_iter().map(Into::into).collect());
        self.commit(|entry| entry.tenants = Some(change));
    }

    /// An empty `expected` stands for no warning.
    #[track_caller]
    fn assert_losses(&self, after: &str, is_destructive: bool, expected: &str) {
        let losses = Losses::of(
            &parse(ACTIVE),
            &parse(after),
            self.state.tenants(),
            self.state.keyring(),
            self.state.accounts(),
        );
        let warnings = losses.warnings().join("\n");
        assert!(
            warnings.contains(expected) && warnings.is_empty() == expected.is_empty(),
            "{expected:?}: {warnings}"
        );
        assert_eq!(losses.is_destructive(), is_destructive, "{warnings}");
    }
}

#[test]
fn a_change_of_unused_quotas_is_destructive_only_if_it_removes_unspent_credit() {
    // given no credit, then a rename only causes a warning
    let mut cluster = Cluster::new();
    let renamed = ACTIVE.replace("credit", "wallet");
    cluster.assert_losses(&renamed, false, "If \"wallet\" is its new name, add `renamed_from: credit`");

    // when tenants get credit
    for tenant in ["a", "b", "c", "d"] {
        cluster.grant("credit", tenant, 25);
    }
    cluster.grant("short", "a", 7);

    // then the changes that would lose it are destructive
    cluster.assert_losses(&renamed, true, "lost: 100 requests of 4 tenants (a, b, c, …)");
    cluster.assert_losses(&renamed.replace("never", "never, renamed_from: credit"), false, "");
    for (from, to, is_destructive, expected) in [
        ("limit: 10", "limit: 1", false, ""),
        ("period: month", "period: month, renamed_from: first", false, "Both are billed"),
        ("period: month", "period: day", false, "Its usage starts at 0"),
        ("period: minute", "period: hour", true, "lost: 7 requests of 1 tenant (a)"),
        ("name: orders", "name: shop", true, "a route or an issuer"),
        (", overflow: credit", "", false, "no longer pays for those requests: 100 requests"),
        ("[monthly, short]", "[short]", false, "no longer charged by any route"),
    ] {
        cluster.assert_losses(&ACTIVE.replace(from, to), is_destructive, expected);
    }

    // A grant expires with its period.
    cluster.advance(START + 1);
    cluster.assert_losses(&ACTIVE.replace("name: orders", "name: shop"), false, "");
}

#[test]
fn a_change_that_restarts_usage_is_destructive_except_in_a_rollback() {
    let before = "
issuers: {main: {issuer: 'https://id.example', audiences: [api]}}
quotas: {q: {key: KEY, limit: 10, period: month}}
routes: [{name: orders, match: {path: /v1}, respond: {status: 200}, access: {issuers: [main]}, quotas: [q]}]";
    let new_name = [("{q:", "{calls:"), ("[q]", "[calls]")];
    let new_route = ("name: orders", "name: shop");
    let other_key = ("key: tenant", "key: client");

    for (key, edits, is_restarted) in [
        ("tenant", &new_name[..], true),
        ("tenant", &[other_key], true),
        ("tenant", &[new_name[0], new_name[1], other_key], true),
        ("tenant", &[("month", "year")], true),
        ("[tenant, route]", &[new_route], true),
        ("[tenant, route]", &[new_route, ("/v1", "/v1/shop")], true),
        ("[tenant, route]", &[new_route, ("/v1", "/")], true),
        ("client", &[("main", "customers")], true),
        // The usage is kept, or nothing counts its requests anew.
        ("tenant", &[new_name[0], new_name[1], ("month", "month, renamed_from: q")], false),
        ("tenant", &[new_route], false),
        ("tenant", &[new_name[0], new_name[1], ("10, period: month", "10/s")], false),
        ("[tenant, route]", &[new_route, ("/v1", "/v2")], false),
        ("[tenant, route]", &[new_route, ("[q]", "[]")], false),
        ("client", &[("main", "customers"), ("id.example", "other.example")], false),
    ] {
        // given a quota that is not used yet, then no change is destructive
        let before = before.replace("KEY", key);
        let after = parse(&edits.iter().fold(before.clone(), |text, (from, to)| text.replace(from, to)));
        let before = parse(&before);
        let mut cluster = TestCluster::new("quotas: {first: {key: tenant, limit: 1, period: month}}");
        cluster.activate(before.clone());
        let losses_in = |cluster: &TestCluster| {
            Losses::of(&before, &after, &Tenants::default(), &Keyring::default(), cluster.accounts())
        };
        assert!(!losses_in(&cluster).is_destructive(), "{edits:?}");

        // when a customer has used it
        let quota = &before.quotas[0];
        let part = |part: KeyPart, value| quota.key.contains(&part).then_some(value);
        let tenant = Some("acme");
        let route = part(KeyPart::Route, "orders");
        let client = part(KeyPart::Client, "app");
        let origin = part(KeyPart::Client, "issuer:main");
        let key =
            state::key::key(&SECRET, quota, &KeyValues { tenant, route, client, ..KeyValues::default() });
        let id = cluster.accounts().current_usage(key).expect("a row").id;
        let label = Some(Label::new(LabelParts { tenant, route, client, origin, ..LabelParts::default() }));
        cluster.report(vec![ReportItem { label, used: 7, ..ReportItem::empty(id) }]);

        // then only a restart is, and a rollback keeps its warning
        let mut losses = losses_in(&cluster);
        let warnings = losses.warnings();
        assert_eq!(losses.is_destructive(), is_restarted, "{edits:?}: {warnings:?}");
        assert!(!is_restarted || warnings[0].contains("no longer counts: 7 requests"), "{warnings:?}");
        losses.accept_restarts();
        assert_eq!((losses.is_destructive(), losses.warnings()), (false, warnings));
    }
}

#[test]
fn the_announced_rows_are_those_that_the_ledger_deletes_and_a_rollback_keeps_them() {
    let mut cluster = Cluster::new();
    for minute in 1..=6 {
        cluster.grant("short", "acme", 1);
        cluster.advance(START + minute);
    }
    let keeping = |periods: u32| ACTIVE.replace("keep_periods: 9", &format!("keep_periods: {periods}"));
    cluster.assert_losses(&keeping(6), false, "No usage is deleted now");
    cluster.assert_losses(&keeping(4), true, "deletes 2 usage rows of 1 tenant (acme)");
    for (restored, effective) in [(6, 6), (5, 9)] {
        let mut document = parse(&keeping(restored));
        assert_eq!(keep_history(&mut document, cluster.state.accounts()).is_empty(), restored == effective);
        assert_eq!(document, parse(&keeping(effective)));
    }
    cluster.configure(&parse(&keeping(4)));
    assert_eq!(cluster.state.accounts().usage(None).count(), 4);
}

#[test]
fn tenant_settings_that_stop_applying_are_reported() {
    // given a tenant with a record, and one with an account
    let mut cluster = Cluster::new();
    cluster.set_records("tenants: {acme: {plan: trial, limits: {fast: 9/s}}}");
    cluster.grant("monthly", "globex", 1);

    // when the configuration changes, then the warning names the affected tenants
    for (from, to, expected) in [
        ("fast: {", "quick: {", "1 tenant (acme) stop applying"),
        ("fast: {", "quick: {", "or add `renamed_from: fast`"),
        ("fast: {", "quick: {renamed_from: fast, ", ""),
        ("tenant, limit: 5/s", "client, limit: 5/s", "stop applying"),
        (
            "limit: 5/s",
            "limit: 5/s, unit: tokens",
            "another unit or period. Set them again with `quorumgate tenant set`.",
        ),
        (", trial: {}", "", "the default limits apply to 1 tenant (acme)"),
        ("plan: gold, ", "", "removes the plan of 1 tenant (initech)"),
        ("plan: gold", "plan: trial", ""),
        ("limits: {monthly: 5}, ", "", "removes limits of"),
        ("initech", "hooli", "removes the billing anchor of"),
        ("01-20", "01-21", "periods of 1 tenant (initech) move"),
        ("01-20", "03-20", ""),
        ("tenants: {", "tenants: {globex: {billing_anchor: 2026-01-05}, ", "(globex) move"),
        ("tenants: {", "tenants: {hooli: {billing_anchor: 2026-01-05}, ", ""),
    ] {
        cluster.assert_losses(&ACTIVE.replace(from, to), false, expected);
    }

    // An entry has no effect on a tenant with a record.
    cluster.set_records("tenants: {initech: {plan: gold}}");
    cluster.assert_losses(&ACTIVE.replace("initech", "hooli"), false, "");
}

/// The losses of replacing `from` with `to` in `sections`, after `acme` has used 10 and then got
/// `adjustments`.
fn losses_after_usage(sections: &str, adjustments: &[AdjustmentKind], from: &str, to: &str) -> Losses {
    let mut cluster = TestCluster::new(sections);
    let key = cluster.spend("acme", 10, 0).key;
    for (id, kind) in adjustments.iter().enumerate() {
        let label = Label::of_tenant("acme");
        cluster.send(AccountCommand::Adjust(Adjustment {
            id: id.to_string().into(),
            key,
            label,
            kind: *kind,
        }));
    }
    let before = format!("routes: []\n{sections}");
    Losses::of(
        &parse(&before),
        &parse(&before.replace(from, to)),
        &Tenants::default(),
        &Keyring::default(),
        cluster.accounts(),
    )
}

#[test]
fn a_lower_effective_limit_takes_no_grant_and_needs_no_flag() {
    let quota = "quotas: {q: {key: tenant, limit: 10, period: never}}\n";
    let plan = "plans: {gold: {limits: {q: 20}}, free: {limits: {q: 3}}}\ntenants: {acme: {plan: gold}}";
    for (overrides, from, to) in [
        ("", "10", "0"),
        ("", "q: {key: tenant, limit: 10", "r: {renamed_from: q, key: tenant, limit: 8"),
        (plan, "20", "5"),
        (plan, "plan: gold", "plan: free"),
        ("tenants: {acme: {limits: {q: unlimited}}}", "unlimited", "7"),
    ] {
        let losses =
            losses_after_usage(&format!("{quota}{overrides}"), &[AdjustmentKind::Grant(8)], from, to);
        let warnings = losses.warnings().join("\n");
        assert!(!losses.is_destructive() && warnings.contains(", 8 left"), "{to}: {warnings}");
        assert!(!warnings.contains("period-end"), "{warnings}");
    }
}

#[test]
fn erased_overage_and_a_limit_below_usage_are_reported() {
    let soft = "{included: 6, up_to: 50}";
    let overage = "overage of 1 tenant (acme). Details: acme: was 4.";
    for period in ["month", "never"] {
        let quota = format!("quotas: {{q: {{key: tenant, limit: {soft}, period: {period}}}}}");
        for (to, expected) in
            [("{included: 8, up_to: 50}", overage), ("60", overage), ("5", "acme: 10 used of 5, 0 left")]
        {
            let losses = losses_after_usage(&quota, &[], soft, to);
            let warnings = losses.warnings().join("\n");
            assert!(warnings.contains(expected) && !losses.is_destructive(), "{warnings}");
            assert_eq!(warnings.contains("period-end"), period == "month", "{warnings}");
        }
        assert!(losses_after_usage(&quota, &[], "50", "60").warnings().is_empty());
    }
}
