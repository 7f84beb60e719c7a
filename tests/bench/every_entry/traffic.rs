//! What gateways and the leader write: reports, leases, failures of nodes, and the calendar.

use config::ids::RouteName;
use state::accounts::{
    AccountCommand, CalendarChange, CalendarJump, KeyedReport, LocalReport, Registration, ReportItem,
};
use state::approvals::ApprovalsChange;
use state::blob::Blob;
use state::command::{Batch, Command, Item, Outcome, Register, Stamped};
use state::draws::{DrawReport, DrawsChange};
use state::idempotency::{CompletedCall, IdempotencyKey, Origin, StoredResponse};
use state::ids::{Key, RaftId, SessionId};
use state::lease::LeaseRequest;
use state::members::MemberChange;
use state::rate_shares::{ShareBatch, ShareItem};
use state::times::ns;
use world::capacity::Owner;

use crate::large_state::{Reporter, member, month_of};
use crate::{Bench, NOW};

const SECOND_NS: u64 = 1_000_000_000;
/// In each round, one gateway writes one full entry of each kind.
const ROUNDS: usize = 60;

pub struct Gateway {
    reporter: Reporter,
    session: SessionId,
    /// That of its last batch or report of draws.
    seq: u64,
}

/// Three voters and a non-voter.
pub fn start_gateways(bench: &mut Bench) -> Vec<Gateway> {
    let mut nodes = vec![RaftId::BOOTSTRAP];
    for command in
        [Command::Admit(member("n2")), Command::Admit(member("n3")), Command::AdmitNonVoter(member("n4"))]
    {
        let Outcome::Admitted(node) = bench.measure("new member", &command) else { panic!("there is room") };
        nodes.push(node);
    }
    nodes.into_iter().map(|node| Gateway::start(bench, node)).collect()
}

impl Gateway {
    fn start(bench: &mut Bench, node: RaftId) -> Self {
        let holder = bench.large.next_holder();
        let registration = Registration { node, nonce: 1, replaces: None };
        bench.measure_account_command("start of a gateway", AccountCommand::Register(registration));

        let entry = Stamped { registers: vec![Register { node, nonce: 1 }], ..bench.large.empty_entry() };
        let Outcome::Stamped(outcome) = bench.measure("start of a gateway", &Command::Stamped(entry)) else {
            panic!("a stamped entry has a stamped outcome");
        };
        Self { reporter: Reporter { node, holder, seq: 0 }, session: outcome.sessions[0], seq: 0 }
    }

    fn report_usage(&mut self, bench: &mut Bench, name: &'static str, items: Vec<ReportItem>) {
        let report = self.reporter.report(&bench.large.state, items);
        bench.measure_account_command(name, AccountCommand::Report(report));
    }

    fn report_draws(&mut self, bench: &mut Bench, name: &'static str, keys: &[Key], constrained: &[Key]) {
        self.seq += 1;
        let report = DrawReport {
            session: self.session,
            seq: self.seq,
            synced: bench.large.state.ledger().draw_version(),
            is_last: false,
            draws: keys.iter().map(|key| (*key, 3)).collect(),
            approvals: Default::default(),
        };
        let draws = DrawsChange { reports: vec![report], constrained: constrained.to_vec() };
        // A leader constrains at most 128 keys ahead of need.
        let constrained = constrained.iter().copied().take(128).collect();
        let approvals = ApprovalsChange { constrained, ..ApprovalsChange::default() };
        bench.measure(name, &Command::Stamped(Stamped { draws, approvals, ..bench.large.empty_entry() }));
    }

    fn request_leases(&mut self, bench: &mut Bench, keys: &[Key]) {
        self.seq += 1;
        let ttl_ns = 5 * SECOND_NS;
        let (leased, shared) = keys.split_at(keys.len() - 16);
        let batch = Batch {
            session: self.session,
            seq: self.seq,
            items: leased
                .iter()
                .map(|&key| Item { key, lid: None, held: 0, spent: 0, min: 1, max: 5, ttl_ns })
                .collect(),
            shares: Some(ShareBatch {
                ttl_ns,
                items: shared.iter().map(|&key| ShareItem { key, spent: 0, parts: 1 }).collect(),
            }),
        };
        bench.measure(
            "leases and rate shares",
            &Command::Stamped(Stamped { batches: vec![batch], ..bench.large.empty_entry() }),
        );
    }
}

/// The numbers of `count` API keys. Each round has others.
fn callers(bench: &Bench, round: usize, count: usize) -> impl Iterator<Item = usize> {
    (round * count..).take(count).map(|number| number % bench.large.size.keys)
}

fn usage(bench: &Bench, quota: &str, round: usize) -> Vec<ReportItem> {
    let quota = bench.quota(quota);
    callers(bench, round, AccountCommand::ITEMS_MAX).map(|number| bench.large.usage(&quota, number)).collect()
}

fn keys(bench: &Bench, quota: &str, round: usize, count: usize) -> Vec<Key> {
    let quota = bench.quota(quota);
    callers(bench, round, count).map(|number| bench.large.caller(&quota, number).0).collect()
}

pub fn serve(bench: &mut Bench, gateways: &mut [Gateway]) {
    for round in 0..ROUNDS {
        let gateway = &mut gateways[round % gateways.len()];
        for quota in ["monthly", "key-monthly"] {
            let items = usage(bench, quota, round);
            gateway.report_usage(bench, "report of usage", items);
        }
        for quota in ["rate", "key-rate"] {
            let drawn = keys(bench, quota, round, DrawReport::ITEMS_MAX);
            gateway.report_draws(bench, "report of draws", &drawn, &drawn[..16]);
        }
        let leased = keys(bench, "rate", round, LeaseRequest::ITEMS_MAX);
        gateway.request_leases(bench, &leased);
        report_with_keys(bench, gateway.reporter.node, round);
    }

    let minute = bench.large.state.accounts().calendar().expect("the calendar is known");
    bench.measure_calendar("new minute", CalendarChange::Advance(minute + 1));
}

/// A full entry of reports to the quota service.
fn report_with_keys(bench: &mut Bench, node: RaftId, round: usize) {
    let route = RouteName::parse("quota-service").expect("a valid name");
    let mut commands = Vec::new();
    for (number, item) in (round * AccountCommand::ITEMS_MAX..).zip(usage(bench, "monthly", round)) {
        let mut key = [0; 32];
        key[..8].copy_from_slice(&(number as u64).to_le_bytes());
        let call = CompletedCall {
            key: IdempotencyKey(key),
            payload: key,
            attempt: 1,
            keep_ns: SECOND_NS,
            origin: Origin { route: route.clone(), owner: Owner::Route(route.clone()) },
            response: StoredResponse { status: 200, headers: Vec::new(), body: Some(Blob(vec![0; 200])) },
        };
        commands.push(AccountCommand::KeyedReport(Box::new(KeyedReport { node, call, items: vec![item] })));
    }
    bench.measure("reports with idempotency keys", &bench.large.accounts_entry(None, commands));
}

/// Only the first gateway remains.
pub fn lose_nodes(bench: &mut Bench, gateways: &mut Vec<Gateway>) {
    let [first, crashed, removed, non_voter] = &mut gateways[..] else { panic!("there are four") };

    // The other gateways stop reporting.
    while bench.large.state.ledger().permits().count() > 1 {
        bench.large.time.0 += SECOND_NS;
        first.report_draws(bench, "expiry of permits", &[], &[]);
    }
    for round in 0..ROUNDS {
        let drawn = keys(bench, "rate", round, DrawReport::ITEMS_MAX);
        first.report_draws(bench, "report of draws after the expiry", &drawn, &[]);
    }

    let node = crashed.reporter.node;
    let holder = bench.large.next_holder();
    let restart = Registration { node, nonce: 2, replaces: Some(crashed.reporter.holder) };
    bench.measure_account_command("crash of a gateway", AccountCommand::Register(restart));

    let journal = LocalReport { node, journal: 1, seq: 1, items: usage(bench, "monthly", 0) };
    bench.measure_account_command("report of usage during quorum loss", AccountCommand::LocalReport(journal));
    let mut last = Reporter { node, holder, seq: 0 }.report(&bench.large.state, Vec::new());
    last.is_last = true;
    bench.measure_account_command("shutdown of a gateway", AccountCommand::Report(last));

    let leave = MemberChange::Leave { id: removed.reporter.node };
    bench.measure("removal of a node", &Command::BeginMemberChange(leave));
    bench.measure(
        "removal of a node",
        &Command::FinishMemberChange { operation: bench.large.index, failed: None },
    );
    bench.measure("removal of a node", &Command::RemoveNonVoters(vec![non_voter.reporter.node]));
    gateways.truncate(1);
}

/// The month ends twice: first by wrong clocks, which an operator corrects, and then on time.
pub fn end_month(bench: &mut Bench, gateway: &mut Gateway) {
    let end = month_of(NOW).end;
    let now = bench.large.state.accounts().calendar().expect("the calendar is known");

    bench.measure_calendar("jump of the calendar", CalendarChange::Advance(end + 1));
    bench.measure_backlog("part of the downgrades after a jump");
    bench.measure_calendar("setting the calendar back", CalendarChange::SetBack(now));
    bench.measure_backlog("part of undoing the downgrades");

    bench.measure_calendar("jump of the calendar", CalendarChange::Advance(end - 2));
    bench.large.time.0 += ns(CalendarJump::PROTECTION);
    bench.measure_calendar("new minute", CalendarChange::Advance(end - 1));

    bench.measure_calendar("month's end", CalendarChange::Advance(end));
    let items = usage(bench, "monthly", 0);
    gateway.report_usage(bench, "report that precedes its downgrades", items);
    bench.measure_backlog("part of the downgrades");
    for round in 0..ROUNDS {
        let items = usage(bench, "monthly", round);
        gateway.report_usage(bench, "report of usage in a new month", items);
    }

    let records = bench.large.state.tenants().all();
    let downgraded =
        records.filter(|record| record.plan.as_ref().is_some_and(|plan| plan.as_str() == "free"));
    assert_eq!(downgraded.count(), bench.large.size.downgrades, "every downgrade is applied");
}
