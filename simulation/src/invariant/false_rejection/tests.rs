//! Histories with one wrong 429, beside those in which the manual allows it.

use super::*;
use crate::faults::panic_points::ACCOUNTS;
use crate::invariant::limit_changes::testing::{S, apply, plan_with, request};

/// Revisions become active at 10 s, 20 s, …. The last of `count` requests at `at` gets 429.
fn check(plan: &Plan, count: u64, at: TrueNs) -> Verdict {
    check_after_crashes(plan, 0, count, at)
}

fn check_after_crashes(plan: &Plan, crashes: u8, count: u64, at: TrueNs) -> Verdict {
    let mut entitled = FalseRejection::new(plan);
    (1..=crashes).try_for_each(|host| entitled.observe(S, &Event::ProcessKilled { host }))?;
    for revision in 1..plan.setup.gateway.len() {
        apply(&mut entitled, revision);
    }
    (1..=count).try_for_each(|number| entitled.observe(at, &request(number)))?;
    entitled.observe(at, &ended(count, 429, "over-quota"))
}

fn ended(number: RequestNumber, status: u16, why: &str) -> Event {
    let end = RequestEnd::Responded { status, echo: None, why: why.to_owned() };
    Event::RequestEnded { number, node: 1, end }
}

#[test]
fn each_crash_justifies_a_429_one_draw_earlier() {
    let plan = plan_with(&[Some("100/min")]);
    for (crashes, entitled) in [(0, 100), (1, 92), (2, 84)] {
        assert!(check_after_crashes(&plan, crashes, entitled, 13 * S).is_err());
        assert_eq!(check_after_crashes(&plan, crashes, entitled + 1, 13 * S), Ok(()));
    }
}

#[test]
fn a_raise_that_adds_nothing_is_detected() {
    let plan = plan_with(&[Some("5/30d"), Some("1000/30d")]);
    assert!(check(&plan, 6, 13 * S).is_err());
    assert_eq!(check(&plan, 6, 11 * S), Ok(()), "the node may repeat a rejection");
    assert_eq!(check(&plan, 251, 13 * S), Ok(()), "faults may have lost the rest");
}

#[test]
fn a_rollback_that_leaves_the_lower_level_is_detected() {
    let plan = plan_with(&[Some("1000/30d"), Some("10/30d"), Some("1000/30d")]);
    assert!(check(&plan, 11, 23 * S).is_err());
    assert_eq!(check(&plan, 11, 15 * S), Ok(()));
}

/// The history of one tenant on three near nodes. Times are in milliseconds.
#[derive(Clone)]
struct Run {
    plan: Plan,
    events: Vec<(u64, Event)>,
    requests: RequestNumber,
}

impl Run {
    /// With one revision for each limit.
    fn under(limits: &[&str]) -> Self {
        let mut plan = plan_with(&Vec::from_iter(limits.iter().copied().map(Some)));
        plan.setup.delay_ms = (1, 2);
        plan.setup.sync_ms = (1, 4);

        let run = Self { plan, events: Vec::new(), requests: 0 };
        let started = (1..=3).fold(run, |run, host| run.with(0, Event::ProcessStarted { host, process: 1 }));
        started.with(0, Event::TrafficBegan)
    }

    fn with(mut self, ms: u64, event: Event) -> Self {
        self.events.push((ms, event));
        self
    }

    fn respond(mut self, ms: u64, status: u16, why: &str) -> Self {
        self.requests += 1;
        let number = self.requests;
        self.with(ms, request(number)).with(ms + 1, ended(number, status, why))
    }

    fn serve(self, times_ms: impl IntoIterator<Item = u64>) -> Self {
        times_ms.into_iter().fold(self, |run, ms| run.respond(ms, 200, ""))
    }

    fn reject(self, times_ms: impl IntoIterator<Item = u64>) -> Self {
        times_ms.into_iter().fold(self, |run, ms| run.respond(ms, 429, "over-quota"))
    }

    fn fault(self, ms: u64, sentence: &str) -> Self {
        self.with(ms, Event::FaultBegan(format!("at 1s {sentence}")))
    }

    fn verdict(mut self) -> Verdict {
        self.events.sort_by_key(|(ms, _)| *ms);
        let mut entitled = FalseRejection::new(&self.plan);
        self.events.iter().try_for_each(|(ms, event)| entitled.observe(ms * MS_NS, event))?;
        entitled.end()
    }

    fn allows_429_at(&self, ms: u64) -> bool {
        self.clone().reject([ms]).verdict().is_ok()
    }
}

#[test]
fn a_429_under_a_fast_limit_is_wrong_beyond_the_margin() {
    let busy = Run::under(&["100/s"]).serve((1_000..3_000).step_by(15));
    let after_burst = |count| busy.clone().serve(vec![3_100; count]).reject([3_102]).verdict();

    let wrong = after_burst(35).expect_err("65 tokens are left");
    assert!(wrong.contains("had at least 65 tokens for a cost of 1 and a margin of 64"), "{wrong}");
    assert_eq!(after_burst(36), Ok(()));
}

#[test]
fn a_pause_leaves_tokens_without_a_margin() {
    let exhausted = Run::under(&["100/s"]).serve(vec![1_000; 100]).reject([1_002]);

    for (at_ms, entitled) in [(1_703, 57), (6_100, 100)] {
        let allows_429_after = |count| exhausted.clone().serve(vec![at_ms; count]).allows_429_at(at_ms + 2);
        assert_eq!([entitled - 1, entitled].map(allows_429_after), [false, true], "{at_ms}");
    }
    assert!(!Run::under(&["100/s"]).serve(vec![1_000; 99]).allows_429_at(1_002), "a new bucket is full");
}

#[test]
fn a_tenant_within_its_rate_gets_no_429_however_much_it_has_requested() {
    let run = Run::under(&["100/s"]).serve((1_000..9_000).step_by(11));
    assert!(!run.allows_429_at(9_000));
}

#[test]
fn a_tenant_over_its_limit_must_get_its_rate_and_recovers_after_a_pause() {
    let flooded = |served_every_ms| {
        let run = Run::under(&["100/s"]).serve(vec![1_000; 100]).reject((1_005..6_000).step_by(10));
        run.serve((1_010..6_000).step_by(served_every_ms))
    };

    assert_eq!(flooded(10).verdict(), Ok(()));
    assert!(flooded(12).verdict().is_err(), "a sixth of the refill is not used");
    assert_eq!([6_300, 6_500].map(|ms| flooded(10).allows_429_at(ms)), [true, false]);
}

#[test]
fn a_crash_justifies_only_the_loss_of_what_one_node_held() {
    let crashed = |limit, host_count| {
        let run = Run::under(&[limit]).serve((1_000..20_000).step_by(100));
        (1..=host_count).fold(run, |run, host| run.with(2_000, Event::ProcessKilled { host }))
    };

    assert!(!crashed("{rate: 100/s, burst: 500}", 1).allows_429_at(5_050));
    assert!(crashed("{rate: 100/s, burst: 500}", 2).allows_429_at(5_050), "there is no quorum");
    assert_eq!([5_050, 12_050].map(|ms| crashed("100/s", 1).allows_429_at(ms)), [true, false]);
}

#[test]
fn a_fault_justifies_a_429_only_if_it_can_lose_tokens_and_until_they_are_refilled() {
    let allows = |fault, ms| Run::under(&["100/s"]).serve([500]).fault(1_000, fault).allows_429_at(ms);

    assert!(!allows("upstream first hangs for 5s", 2_000));
    assert_eq!([2_000, 12_000].map(|ms| allows("part node-1 node-2 for 5s", ms)), [true, false]);
    assert!(allows("join", 60_000), "the cluster has not recovered");
}

#[test]
fn a_panic_justifies_a_429_only_if_it_can_lose_tokens() {
    let allows = |point| {
        let run =
            Run::under(&["100/s"]).serve((500..2_000).step_by(50)).fault(1_000, "panic node-1 in quotas");
        run.with(1_001, Event::Panicked { host: 1, point, is_fatal: false }).allows_429_at(2_000)
    };

    assert_eq!([QUOTAS, ACCOUNTS].map(allows), [true, false]);
}

#[test]
fn a_changed_limit_is_checked_once_older_leases_have_expired() {
    let run = Run::under(&["1000/s", "100/s"])
        .with(2_000, Event::RevisionSent { revision: 1 })
        .with(2_100, Event::RevisionActivated { revision: 1, cluster_revision: 2 });

    assert_eq!([1_000, 5_000, 11_000, 12_000].map(|ms| run.allows_429_at(ms)), [false, true, true, false]);
}
