//! Each check accepts a correct history, and detects one that differs in a single place.

mod billing;
mod credit;

use std::sync::Arc;

use api::usage::{UsageKey, UsageRow};
use config::amount::Decimal;
use config::period::BillingAnchor;

use super::*;
use crate::history::event::{Adjustment, Charge, Request, RequestEnd};
use crate::history::request::{RequestNumber, Token};
use crate::history::script::{Failure, Script};
use crate::machine::clock::MS_NS;
use crate::revision::Revision;

const GATEWAY: &str = "
upstreams: {a: {endpoints: [\"http://a.example\"]}}
issuers: {dev: {issuer: i, audiences: [q], keys: [{kid: dev, algorithm: HS256, secret: {file: dev.secret}}]}}
quotas:
  calls: {key: tenant, limit: 3, period: day, time_zone: Europe/Berlin}
  credits: {key: tenant, limit: 250, period: never, on_crash: deduct}
  soft: {key: tenant, limit: 1, period: never, mode: shadow, on_crash: deduct}
  parallel: {key: tenant, concurrent: 1}
  rate: {key: tenant, limit: {rate: 10/s, burst: 100}}
routes:
  - {name: calls, match: {path: /calls}, upstream: a, access: {issuers: [dev]}, quotas: [calls]}
  - {name: soft, match: {path: /soft}, upstream: a, access: {issuers: [dev]}, quotas: [soft]}
  - {name: parallel, match: {path: /parallel}, upstream: a, access: {issuers: [dev]}, quotas: [parallel]}
  - name: credits
    match: {path: /credits}
    upstream: a
    access: {issuers: [dev]}
    quotas: [{quota: credits, cost: {reserve: 100, settle: {header: x-cost}}}]
  - name: rate
    match: {path: /rate}
    upstream: a
    access: {issuers: [dev]}
    quotas: [{quota: rate, cost: {reserve: 100, settle: {header: x-cost}}}]
";
/// A day of 23 hours, and the next one.
const FIRST_DAY: &str = "2026-03-28T23:00:00Z";
const SECOND_DAY: &str = "2026-03-29T22:00:00Z";

fn minute(time: &str) -> i64 {
    time.parse::<jiff::Timestamp>().expect("a valid time").as_second() / 60
}

/// A history on three nodes, in the last minute of the first day. Times are in milliseconds.
#[derive(Clone)]
struct Run {
    plan: Plan,
    events: Vec<(u64, Event)>,
    requests: RequestNumber,
    /// The node that receives the next requests.
    node: u8,
}

impl Run {
    fn new() -> Self {
        Self::of(GATEWAY)
    }

    fn of(gateway: &str) -> Self {
        let mut plan =
            Plan::parse("{nodes: 3, network: {delay: 1ms}, disk: {sync: 1ms}, faults: []}").expect("valid");
        plan.setup.gateway = vec![Revision::parse("gateway", gateway).unwrap_or_else(|why| panic!("{why}"))];
        let run = Self { plan, events: Vec::new(), requests: 0, node: 1 };
        run.with(0, Event::RevisionActivated { revision: 0, cluster_revision: 1 })
            .new_minute(0, minute(SECOND_DAY) - 1)
    }

    fn with(mut self, ms: u64, event: Event) -> Self {
        self.events.push((ms, event));
        self
    }

    fn new_minute(self, ms: u64, minute: i64) -> Self {
        self.with(ms, Event::WallClocks { minutes: vec![minute; 3] })
            .with(ms, Event::CalendarApplied { host: 1, minute })
    }

    fn send(mut self, ms: u64, route: &str, cost: Option<u64>) -> Self {
        self.requests += 1;
        let number = self.requests;
        let target = self.plan.setup.gateway[0].target(route, None).and_then(Result::ok).expect("a route");
        let request = Request {
            number,
            from: [127, 0, 0, 41].into(),
            waited_ms: 0,
            node: self.node,
            route: Arc::new(target),
            idempotent: true,
            tenant: "acme".to_owned(),
            client: "acme".to_owned(),
            token: Token::Good,
            key: 0,
        };
        let cost_headers = Vec::from_iter(cost.map(|cost| ("x-cost".to_owned(), Decimal::whole(cost))));
        let script = Arc::new(Script { cost_headers, ..Script::default() });
        self.with(ms, Event::RequestSent(request)).with(ms, Event::Scripted { number, script })
    }

    fn serve_during(self, from: u64, until: u64, route: &str, cost: Option<u64>) -> Self {
        let run = self.send(from, route, cost);
        let Run { requests: number, node, .. } = run;
        let at = from * MS_NS;
        let charge = Charge {
            quota: "rate".to_owned(),
            key: String::new(),
            cost: 100,
            at,
            shared: false,
            allowed: false,
            screened: false,
        };
        let end = RequestEnd::Responded { status: 200, echo: Some(number), why: String::new() };
        run.with(from, Event::Arrived { number, node, upstream: "a".into(), charges: vec![charge] })
            .with(until, Event::ExchangeEnded { number, node, status: Some(200), is_complete: true })
            .with(until, Event::RequestEnded { number, node, end })
    }

    fn serve(self, ms: u64, route: &str, count: u64) -> Self {
        (0..count).fold(self, |run, _| run.serve_during(ms, ms + 5, route, None))
    }

    fn settle(self, ms: u64, route: &str, cost: u64) -> Self {
        self.serve_during(ms, ms + 5, route, Some(cost))
    }

    /// The client's deadline expires while the upstream works.
    fn give_up(self, ms: u64, route: &str) -> Self {
        let run = self.send(ms, route, None);
        let Run { requests: number, node, .. } = run;
        let script = Arc::new(Script { failure: Some(Failure::Deadline), ..Script::default() });
        let end = RequestEnd::ConnectionFailed { reused: true };
        run.with(ms, Event::Scripted { number, script })
            .with(ms, Event::Arrived { number, node, upstream: "a".into(), charges: Vec::new() })
            .with(ms + 5, Event::RequestEnded { number, node, end })
            .with(ms + 5, Event::ExchangeEnded { number, node, status: None, is_complete: false })
    }

    fn reject(self, ms: u64, route: &str, why: &str) -> Self {
        self.reject_after_wait(ms, ms + 5, route, why)
    }

    fn reject_after_wait(self, from: u64, until: u64, route: &str, why: &str) -> Self {
        self.fail_during(from, until, route, 429, why)
    }

    /// The gateway responds itself, and no upstream receives the request.
    fn fail_during(self, from: u64, until: u64, route: &str, status: u16, why: &str) -> Self {
        let run = self.send(from, route, None);
        let Run { requests: number, node, .. } = run;
        let end = RequestEnd::Responded { status, echo: None, why: why.to_owned() };
        run.with(until, Event::RequestEnded { number, node, end })
    }

    fn adjust(self, ms: u64, grant: Option<u64>) -> Self {
        let adjustment = Adjustment { id: 1, quota: "calls".to_owned(), tenant: "acme".to_owned(), grant };
        self.with(ms, Event::AdjustmentSent(adjustment)).with(ms + 5, Event::AdjustmentAccepted { id: 1 })
    }

    fn audit(self, rows: impl IntoIterator<Item = UsageRow>) -> Self {
        let run = self.with(50_000, Event::AuditBegan);
        rows.into_iter()
            .fold(run, |run, row| run.with(50_000, Event::UsageRead(row.into())))
            .with(50_000, Event::AuditEnded)
    }

    /// The name of the violated invariant, or `ok`.
    fn verdict(mut self) -> &'static str {
        self.events.sort_by_key(|(ms, _)| *ms);
        let mut accounts = Accounts::new(&self.plan);
        for (ms, event) in &self.events {
            accounts.observe(ms * MS_NS, event).expect("checks run at the end");
        }
        accounts.end().map_or_else(|_| accounts.name(), |()| "ok")
    }
}

fn row(quota: &str, start: Option<&str>, used: u64) -> UsageRow {
    UsageRow {
        quota: quota.to_owned(),
        key: UsageKey { tenant: Some("acme".to_owned()), ..UsageKey::default() },
        id: format!("{quota} {start:?}"),
        period_start: start.map(str::to_owned),
        period_end: start
            .map(|start| if start == SECOND_DAY { "2026-03-30T22:00:00Z" } else { SECOND_DAY }.to_owned()),
        limit: match quota {
            "calls" => "3",
            "credits" => "250",
            _ => "1",
        }
        .to_owned(),
        used: used.to_string(),
        granted: "0".to_owned(),
        overage: "0".to_owned(),
        lost: "0".to_owned(),
        unit: "requests".to_owned(),
        // It is checked only for credit, and in a row with grants.
        remaining: 250_u64.saturating_sub(used).to_string(),
        ..UsageRow::default()
    }
}

fn calls(used: u64) -> UsageRow {
    row("calls", Some(FIRST_DAY), used)
}

#[test]
fn periods_follow_daylight_saving_time_and_anchors() {
    let start = |settings: &str, anchor: Option<&str>, at: &str| {
        let text = GATEWAY.replace("period: day, time_zone: Europe/Berlin", settings);
        let revision = Revision::parse("gateway", &text).unwrap_or_else(|why| panic!("{why}"));
        let anchor = anchor.map(|date| BillingAnchor::parse(date).expect("a date"));
        period::timestamp(period::start(revision.quota("calls").expect("a quota"), anchor, minute(at)))
            .to_string()
    };

    assert_eq!(start("period: day, time_zone: Europe/Berlin", None, "2026-03-29T21:59:00Z"), FIRST_DAY);
    assert_eq!(
        start("period: day, time_zone: America/Santiago", None, "2026-09-06T12:00:00Z"),
        "2026-09-06T04:00:00Z"
    );
    assert_eq!(
        start("period: day, time_zone: America/Havana", None, "2027-11-07T12:00:00Z"),
        "2027-11-07T04:00:00Z"
    );

    assert_eq!(start("period: week", None, "2026-01-01T00:00:00Z"), "2025-12-29T00:00:00Z");
    assert_eq!(start("period: month", Some("2026-01-31"), "2026-03-30T00:00:00Z"), "2026-02-28T00:00:00Z");
    assert_eq!(start("period: year", Some("2024-02-29"), "2028-02-28T12:00:00Z"), "2027-02-28T00:00:00Z");
    assert_eq!(
        start("period: month, time_zone: Europe/Berlin", Some("2026-01-30T14:30Z"), "2026-03-30T14:29:00Z"),
        "2026-02-28T14:30:00Z"
    );
}

#[test]
fn the_calendar_follows_a_majority_of_the_clocks() {
    let next = minute(SECOND_DAY);
    let clocks = |ahead: usize| {
        let minutes = (0..3).map(|node| next - i64::from(node >= ahead)).collect();
        Run::new().with(1_000, Event::WallClocks { minutes }).audit([])
    };
    let advance = Event::CalendarApplied { host: 1, minute: next };
    assert_eq!(clocks(1).verdict(), "ok");
    assert_eq!(clocks(1).with(1_500, advance.clone()).verdict(), "calendar", "too early");
    assert_eq!(clocks(2).with(1_500, advance.clone()).verdict(), "ok");
    assert_eq!(clocks(2).with(9_000, advance).verdict(), "calendar", "too late");
}

#[test]
fn the_calendar_is_due_only_after_a_long_outage_of_all_nodes() {
    let next = minute(SECOND_DAY);
    let advances_at = |ms| {
        let outage = |run: Run, host| {
            run.with(1_000, Event::ProcessKilled { host })
                .with(20_000, Event::ProcessStarted { host, process: 2 })
        };
        (1..=3)
            .fold(Run::new(), outage)
            .with(2_000, Event::WallClocks { minutes: vec![next; 3] })
            .with(ms, Event::CalendarApplied { host: 1, minute: next })
            .audit([])
    };
    assert_eq!(advances_at(21_000).verdict(), "ok");
    assert_eq!(advances_at(35_000).verdict(), "calendar");
}

#[test]
fn the_work_for_a_client_that_gives_up_is_billed_unless_its_upstream_may_hang() {
    let run = Run::new().serve(1_000, "calls", 1).give_up(2_000, "calls");
    assert_eq!(run.clone().audit([calls(2)]).verdict(), "ok");
    assert_eq!(run.clone().audit([calls(1)]).verdict(), "bill");
    assert_eq!(run.clone().serve(3_000, "calls", 2).verdict(), "budget");

    let hang = Event::FaultBegan("at 1s upstream a hangs for 5s".into());
    assert_eq!(run.with(1_500, hang).audit([calls(1)]).verdict(), "ok");
}

#[test]
fn a_budget_is_its_limit_in_each_period_plus_its_grants() {
    let exhausted = Run::new().serve(1_000, "calls", 3);
    assert_eq!(exhausted.clone().verdict(), "ok");
    assert_eq!(exhausted.clone().serve(2_000, "calls", 1).verdict(), "budget");
    assert_eq!(exhausted.clone().adjust(1_500, Some(2)).serve(2_000, "calls", 2).verdict(), "ok");
    assert_eq!(exhausted.clone().adjust(1_500, Some(2)).serve(2_000, "calls", 3).verdict(), "budget");
    let next_day = exhausted.new_minute(5_000, minute(SECOND_DAY));
    assert_eq!(next_day.clone().serve(5_000, "calls", 3).verdict(), "ok");
    assert_eq!(next_day.serve(5_000, "calls", 4).verdict(), "budget", "in whichever period they count");
}

#[test]
fn a_booked_overrun_counts_against_the_budget() {
    let overrun = Run::new().settle(1_000, "credits", 240);
    assert_eq!(overrun.clone().settle(1_001, "credits", 100).verdict(), "ok");
    assert_eq!(overrun.settle(9_000, "credits", 100).settle(9_100, "credits", 50).verdict(), "overruns");
}

#[test]
fn the_bill_is_exact_but_for_the_last_requests_of_a_crashed_node() {
    let served = Run::new().serve(1_000, "calls", 1).serve(9_000, "calls", 1);
    let verdicts = |run: &Run| [0, 1, 2, 3].map(|used| run.clone().audit([calls(used)]).verdict());
    assert_eq!(verdicts(&served), ["bill", "bill", "ok", "bill"]);
    assert_eq!(
        verdicts(&served.clone().with(9_500, Event::ProcessKilled { host: 1 })),
        ["bill", "ok", "ok", "bill"]
    );
    assert_eq!(served.clone().audit([]).verdict(), "bill");
    let wrong_start = row("calls", Some("2026-03-28T22:00:00Z"), 2);
    assert_eq!(served.audit([wrong_start]).verdict(), "periods");
}

#[test]
fn a_request_is_billed_in_the_period_that_admitted_it() {
    let run = Run::new().serve_during(1_000, 9_000, "calls", None).new_minute(5_000, minute(SECOND_DAY));
    assert_eq!(run.clone().audit([UsageRow { is_final: true, ..calls(1) }]).verdict(), "ok");
    assert_eq!(run.audit([row("calls", Some(SECOND_DAY), 1)]).verdict(), "bill");
}

#[test]
fn losses_are_bounded_and_a_missing_cost_is_one() {
    let lost = |run: &Run, lost: u64| {
        let remaining = (250 - lost).to_string();
        run.clone()
            .audit([UsageRow { lost: lost.to_string(), remaining, ..row("credits", None, 0) }])
            .verdict()
    };
    let without_cost = Run::new().serve(1_000, "credits", 1);
    assert_eq!([0, 100, 101].map(|amount| lost(&without_cost, amount)), ["loss", "ok", "loss"]);
    let crashed = Run::new().settle(1_000, "credits", 10).with(1_500, Event::ProcessKilled { host: 1 });
    assert_eq!([101, 102].map(|amount| lost(&crashed, amount)), ["ok", "loss"]);
}

#[test]
fn grants_and_resets_are_applied_once() {
    let granted = |grant: Option<u64>, amount: u64| {
        let run = Run::new().serve(1_000, "calls", 2).adjust(9_000, grant).serve(9_500, "calls", 1);
        run.audit([UsageRow { granted: amount.to_string(), remaining: amount.to_string(), ..calls(3) }])
            .verdict()
    };
    assert_eq!([0, 5, 10].map(|amount| granted(Some(5), amount)), ["grants", "ok", "grants"]);
    assert_eq!([0, 2, 3].map(|amount| granted(None, amount)), ["grants", "ok", "grants"]);
}

#[test]
fn a_period_becomes_final_and_then_never_changes() {
    let run = Run::new().serve(1_000, "calls", 2).new_minute(5_000, minute(SECOND_DAY));
    let final_row = |used| UsageRow { is_final: true, ..calls(used) };
    let read_first =
        |used| run.clone().with(6_000, Event::UsageRead(final_row(used).into())).audit([final_row(2)]);
    assert_eq!([2, 1].map(|used| read_first(used).verdict()), ["ok", "final"]);
    assert_eq!(run.audit([calls(2)]).verdict(), "final");
}

#[test]
fn a_budget_can_be_used_to_the_last_unit() {
    for why in [EXHAUSTED, RESERVED] {
        let after = |served| Run::new().serve(1_000, "calls", served).reject(9_000, "calls", why);
        assert_eq!([2, 3].map(|served| after(served).verdict()), ["full-use", "ok"]);
        assert_eq!(after(3).adjust(2_000, Some(1)).verdict(), "full-use");
        assert_eq!(after(3).new_minute(5_000, minute(SECOND_DAY)).verdict(), "full-use");
    }
}

#[test]
fn a_full_table_rejects_only_unknown_tenants() {
    let known = format!("{GATEWAY}tenants: {{acme: {{limits: {{calls: 3}}}}}}");
    let verdict = |gateway| Run::of(gateway).reject(1_000, "calls", TOO_MANY_KEYS).verdict();
    assert_eq!([GATEWAY, &known].map(verdict), ["ok", "known-tenants"]);
}

#[test]
fn shadow_mode_rejects_nothing_and_books_overage() {
    let run = Run::new().serve(1_000, "soft", 3);
    assert_eq!(
        run.clone().audit([UsageRow { overage: "2".to_owned(), ..row("soft", None, 1) }]).verdict(),
        "ok"
    );
    assert_eq!(run.clone().audit([row("soft", None, 3)]).verdict(), "shadow");
    assert_eq!(run.reject(2_000, "soft", EXHAUSTED).verdict(), "shadow");
}

#[test]
fn slots_are_never_exceeded_on_running_nodes_and_return() {
    let busy = Run::new().serve_during(1_000, 2_000, "parallel", None);
    assert_eq!(
        [1_500, 2_000].map(|ms| busy.clone().serve(ms, "parallel", 1).verdict()),
        ["concurrency", "ok"]
    );
    assert_eq!(
        busy.clone().with(1_200, Event::ProcessKilled { host: 1 }).serve(1_500, "parallel", 1).verdict(),
        "ok"
    );
    let rejected = |run: &Run, ms| run.clone().reject(ms, "parallel", CONCURRENCY_EXCEEDED).verdict();
    assert_eq!([1_500, 3_000].map(|ms| rejected(&busy, ms)), ["ok", "slots"]);
    let killed = busy.with(1_200, Event::ProcessKilled { host: 1 });
    assert_eq!([8_000, 8_300].map(|ms| rejected(&killed, ms)), ["ok", "slots"]);
}

#[test]
fn a_waiting_node_gets_a_slot_before_the_others_have_taken_many() {
    // given a request that waits at node 2 from 1 s to 4 s, while the only slot is used in turns of 300 ms
    let verdict = |turns: &[u8]| {
        let waiting =
            Run { node: 2, ..Run::new() }.reject_after_wait(1_000, 4_000, "parallel", CONCURRENCY_EXCEEDED);
        let serve = |run: Run, (turn, node): (u64, &u8)| {
            let from = 1_400 + 300 * turn;
            Run { node: *node, ..run }.serve_during(from, from + 300, "parallel", None)
        };
        (0..).zip(turns).fold(waiting, serve).verdict()
    };
    // then node 1 may have three turns in a row: one for the slot, and one for each node
    assert_eq!(verdict(&[1, 1, 1]), "ok");
    assert_eq!(verdict(&[1, 1, 1, 1]), "starvation");
    assert_eq!(verdict(&[1, 1, 1, 2, 1, 1, 1]), "ok");
}

#[test]
fn a_node_that_cannot_reach_the_upstream_has_had_its_turn() {
    // given a request that waits at node 2 from 1 s to 4 s, while node 1 has four turns
    let waiting =
        Run { node: 2, ..Run::new() }.reject_after_wait(1_000, 4_000, "parallel", CONCURRENCY_EXCEEDED);
    let serve = |run: Run, from: u64| Run { node: 1, ..run }.serve_during(from, from + 300, "parallel", None);
    let run = [1_400, 1_700, 2_300, 2_600].into_iter().fold(waiting, serve);

    // when another request fails at node 2 between them
    let verdict = |status, why| {
        Run { node: 2, ..run.clone() }.fail_during(2_100, 2_200, "parallel", status, why).verdict()
    };

    // then that is a turn only if the request was admitted
    assert_eq!(verdict(502, "upstream-unreachable"), "ok");
    assert_eq!(verdict(429, CONCURRENCY_EXCEEDED), "starvation");
}

#[test]
fn a_bucket_admits_by_actual_costs_without_a_second_burst() {
    let twice = |first| Run::new().settle(1_000, "rate", first).settle(1_100, "rate", 60).verdict();
    assert_eq!([40, 50].map(twice), ["ok", "late-costs"]);
}

#[test]
fn a_whole_limit_repays_an_overrun_before_it_admits_again() {
    let gateway = format!("quorum_loss: {{serve_for: 1h, rate_limits: whole}}{GATEWAY}");
    let alone = Run::of(&gateway).with(1_000, Event::Majority { host: 1, reached: false });

    let again_at = |ms| alone.clone().settle(10_000, "rate", 300).settle(ms, "rate", 1).verdict();

    assert_eq!([25_000, 31_000].map(again_at), ["late-costs", "ok"]);
}
