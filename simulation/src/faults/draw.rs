//! Generates the faults of a run from its seed: a few kinds, each several times.

use crate::faults::accounts::momentary;
use crate::faults::isolations::alone;
use crate::faults::kind::{
    Fault, FaultKind, OF_ACCOUNTS, OF_ONE_WORKLOAD, ProviderFault, Unsynced, UpstreamFault, WhichNode,
};
use crate::faults::{failed_syncs, panic_points};
use crate::machine::random::Random;
use crate::setup::Setup;

/// The largest rate error of a clock that quotas allow for: ε = 1/1000.
const PPM_MAX: u64 = 1_000;
/// Bounds for excessive drift. At the first two, no lease outlives its expiry; at the last, many do.
const RUNAWAY_PPM_MAX: [u64; 3] = [50_000, 50_000, 300_000];
/// A node that joins has a Raft ID and most of the log after this many disk operations.
const JOINING_OPS: u64 = 60;
const FAULTS_MIN: u64 = 5;
const FAULTS_MAX: u64 = 12;
/// Fault kinds per seed. A few at a time find more bugs than all at once.
const KINDS_MIN: u64 = 2;
const KINDS_MAX: u64 = 7;
/// Kinds whose required events a sweep of a few hundred seeds could miss. Other workloads omit the first
/// four, and the last two must hit the right node or moment.
const RARE: [&str; 6] = ["key-flood", "long-bodies", "trial", "canary", "no-secret", "cut-join"];

/// Generates the faults of a plan without accounts. See [`draw`].
pub fn with_rate_limits(seed: u64, setup: &Setup, until_ms: u64, allowed: &[&str]) -> Vec<Fault> {
    let mut faults = draw(seed, setup.nodes, until_ms, allowed, &setup.upstreams());
    // A local share is only used by a node that is isolated for a long time, which rarely happens by chance.
    if allowed.contains(&"isolate") && setup.has_local_shares() {
        faults.extend(alone(seed, setup.nodes, until_ms));
        faults.sort_by_key(|fault| fault.at_ms);
    }
    faults
}

/// Like [`with_rate_limits`], and adds each [`RARE`] kind to a quarter of the plans. Some plans
/// begin with [`Setup::subscription_by_record`].
pub fn with_varied_rate_limits(seed: u64, setup: &Setup, until_ms: u64, allowed: &[&str]) -> Vec<Fault> {
    if until_ms == 0 {
        return Vec::new();
    }

    let mut faults = with_rate_limits(seed, setup, until_ms, allowed);
    let mut random = Random::new(seed, "rare faults");
    for name in RARE {
        if random.one_in(4) && allowed.contains(&name) {
            faults.push(draw_fault(name, setup.nodes, until_ms, &setup.upstreams(), &mut random));
        }
    }
    if allowed.contains(&"tenant")
        && let Some(kind) = setup.subscription_by_record()
    {
        faults.push(momentary(0, kind));
    }

    faults.sort_by_key(|fault| fault.at_ms);
    faults
}

/// Generates the faults that a seed adds to those of its workload: panics and failed syncs.
pub fn for_any_workload(seed: u64, nodes: u8, until_ms: u64, allowed: &[&str]) -> Vec<Fault> {
    let mut faults = Vec::new();
    if allowed.contains(&"panic") {
        faults.extend(panic_points::draw(seed, nodes, until_ms));
    }
    if allowed.contains(&"disk-error") {
        faults.extend(failed_syncs::draw(seed, nodes, until_ms));
    }
    faults.retain(|fault| allowed.contains(&fault.kind.name()) && fault.at_ms + fault.for_ms < until_ms);
    faults
}

/// Generates faults of the kinds in `allowed` that end by `until_ms`, sorted by start time.
///
/// - `upstreams`: the names of all upstreams, at least one.
pub fn draw(seed: u64, nodes: u8, until_ms: u64, allowed: &[&str], upstreams: &[String]) -> Vec<Fault> {
    let is_general = |kind: &&str| !OF_ACCOUNTS.contains(kind) && !OF_ONE_WORKLOAD.contains(kind);
    let mut kinds: Vec<&str> = allowed.iter().copied().filter(is_general).collect();
    if kinds.is_empty() || until_ms == 0 {
        return Vec::new();
    }

    let mut random = Random::new(seed, "weather"); // Released seeds depend on this label.
    random.shuffle(&mut kinds);
    kinds.truncate(usize::try_from(random.within(KINDS_MIN..=KINDS_MAX)).expect("a small number"));
    // Favour these: a paused node that holds tokens may spend them too late, and only a new revision revokes
    // access.
    for name in ["pause", "revision"] {
        if random.one_in(4) && allowed.contains(&name) && !kinds.contains(&name) {
            kinds.push(name);
        }
    }

    let mut faults = Vec::new();
    for _ in 0..random.within(FAULTS_MIN..=FAULTS_MAX) {
        let name = *random.pick::<&str>(&kinds);
        faults.push(draw_fault(name, nodes, until_ms, upstreams, &mut random));
    }

    add_rollbacks(&mut faults, seed, until_ms);
    faults.sort_by_key(|fault| fault.at_ms);
    keep_a_majority_of_disks(&mut faults, nodes);
    faults
}

/// Draws one fault of the kind that is called `name`.
fn draw_fault(name: &str, nodes: u8, until_ms: u64, upstreams: &[String], random: &mut Random) -> Fault {
    let kind = draw_kind(name, nodes, upstreams, random);
    let at_ms = random.within(0..=until_ms * 9 / 10);
    let for_ms = duration_ms(&kind, random).min(until_ms - at_ms);
    Fault { at_ms, for_ms, kind }
}

/// Follows half of the revisions with another within seconds. Every other generated revision tends to roll
/// back a limit.
fn add_rollbacks(faults: &mut Vec<Fault>, seed: u64, until_ms: u64) {
    let mut random = Random::new(seed, "rollbacks");
    let revisions = faults.iter().filter(|fault| matches!(fault.kind, FaultKind::Revision));
    let rollback = |revision: &Fault| {
        let at_ms = revision.at_ms + random.within(100..=3_000);
        (random.one_in(2) && at_ms <= until_ms).then_some(Fault {
            at_ms,
            for_ms: 0,
            kind: FaultKind::Revision,
        })
    };
    let rollbacks: Vec<Fault> = revisions.filter_map(rollback).collect();
    faults.extend(rollbacks);
}

/// Allows at most one wiped disk, and none if members leave or there are fewer than three: state that only a
/// lost majority held cannot be preserved.
fn keep_a_majority_of_disks(faults: &mut Vec<Fault>, nodes: u8) {
    let shrinks = |fault: &Fault| matches!(fault.kind, FaultKind::Leave { .. } | FaultKind::Replace { .. });
    let mut may_lose = nodes >= 3 && !faults.iter().any(shrinks);
    faults.retain(|fault| {
        !matches!(fault.kind, FaultKind::Wipe { .. }) || std::mem::replace(&mut may_lose, false)
    });
}

fn duration_ms(kind: &FaultKind, random: &mut Random) -> u64 {
    match kind {
        kind if kind.is_momentary() => 0,
        FaultKind::RollingRestart => random.within(6_000..=12_000),
        FaultKind::CrashLoop { .. } => random.within(1_000..=8_000),
        // Somewhat longer than a lease lasts in the ledger.
        FaultKind::Pause { .. } if random.one_in(2) => random.within(6_300..=9_000),
        // Long enough for local shares to be used.
        FaultKind::Isolate { .. } if random.one_in(2) => random.within(3_500..=9_000),
        // Sometimes longer than leases, views and elections.
        _ if random.one_in(4) => random.within(4_000..=11_000),
        _ => random.within(100..=4_000),
    }
}

/// Draws the parameters of the kind that is called `name`.
fn draw_kind(name: &str, nodes: u8, upstreams: &[String], random: &mut Random) -> FaultKind {
    // These are drawn even for kinds that do not use them. Released seeds depend on that.
    let node = which_node(nodes, random);
    let (one, other) = two_nodes(nodes, random);
    let unsynced = *random.pick(&[Unsynced::Lost, Unsynced::Kept, Unsynced::Torn]);

    match name {
        "kill" => FaultKind::Kill { node },
        "power-cut" => FaultKind::PowerCut { node, unsynced },
        "cut-commit" => FaultKind::CutCommit { node, after_ops: random.within(0..=40), unsynced },
        "all-power" => FaultKind::AllPower { unsynced },
        "stop" => FaultKind::Stop { node },
        "pause" => FaultKind::Pause { node },
        "isolate" => FaultKind::Isolate { node },
        "deaf" => FaultKind::Deaf { node },
        "mute" => FaultKind::Mute { node },
        "part" => FaultKind::Part { one, other },
        "black-hole" => FaultKind::BlackHole { one, other },
        "slow" => FaultKind::Slow { one, other, by_ms: random.within(5..=500) },
        "narrow" => FaultKind::Narrow { one, other, bytes_per_s: random.within(2_000..=200_000) },
        "packet-loss" => {
            FaultKind::PacketLoss { one, other, percent: u8::try_from(random.within(1..=40)).expect("small") }
        }
        "reset" => FaultKind::Reset { one, other },
        "clients-cut-off" => FaultKind::ClientsCutOff { node },
        "disk-full" => FaultKind::DiskFull { node },
        "disk-error" => FaultKind::DiskError { node, after_ops: random.within(0..=40), lost_pages: None },
        "slow-disk" => FaultKind::SlowDisk { node, by_ms: random.within(5..=300) },
        "clock-rate" => {
            let ppm = i64::try_from(random.within(0..=2 * PPM_MAX)).expect("small");
            FaultKind::ClockRate { node, ppm: ppm - i64::try_from(PPM_MAX).expect("small") }
        }
        "wall-jump" => {
            let by_ms = i64::try_from(random.within(0..=7_200_000)).expect("small") - 3_600_000;
            FaultKind::WallJump { node, by_ms }
        }
        "rolling-restart" => FaultKind::RollingRestart,
        "upgrade" => FaultKind::Upgrade { node },
        "upstream" => upstream_fault(upstreams, random),
        "provider" => {
            let faults = [
                ProviderFault::Refuses,
                ProviderFault::Hangs,
                ProviderFault::Fails,
                ProviderFault::Garbage,
                ProviderFault::Forgets,
            ];
            FaultKind::Provider { fault: *random.pick(&faults) }
        }
        "new-key" => FaultKind::NewKey,
        "revision" => FaultKind::Revision,
        "trial" => FaultKind::Trial { within_ms: random.within(1_000..=6_000) },
        // Longer than it takes to detect that the canary fails.
        "canary" => FaultKind::Canary { within_ms: random.within(8_000..=10_000) },
        "no-secret" => FaultKind::NoSecret { node },
        "join" => FaultKind::Join,
        "cut-join" => FaultKind::CutJoin { after_ops: random.within(0..=JOINING_OPS), unsynced },
        "leave" => FaultKind::Leave { node },
        "replace" => FaultKind::Replace { node },
        "wipe" => FaultKind::Wipe { node },
        "hot-key" => FaultKind::HotKey { every_ms: random.within(2..=6) },
        "key-flood" => FaultKind::KeyFlood { every_ms: random.within(2..=6) },
        "hang-ups" => FaultKind::HangUps { every_ms: random.within(20..=100) },
        "long-bodies" => FaultKind::LongBodies { every_ms: random.within(100..=400) },
        "slowloris" => FaultKind::Slowloris { every_ms: random.within(20..=200) },
        "revoke" => FaultKind::Revoke { every_ms: random.within(20..=100) },
        "non-member" => FaultKind::NonMember { every_ms: random.within(5..=100) },
        "clock-runaway" => {
            let most = *random.pick(&RUNAWAY_PPM_MAX);
            let ppm = i64::try_from(random.within(2 * PPM_MAX..=most)).expect("small");
            FaultKind::ClockRunaway { node, ppm: if random.one_in(2) { -ppm } else { ppm } }
        }
        "crash-loop" => {
            let times = random.within(1..=5);
            let within_ms = random.within(10..=800);
            FaultKind::CrashLoop { node, times, within_ms, unsynced }
        }
        other => unreachable!("{other} is not among the names above"),
    }
}

fn upstream_fault(upstreams: &[String], random: &mut Random) -> FaultKind {
    let faults = [
        UpstreamFault::Refuses,
        UpstreamFault::Resets,
        UpstreamFault::Hangs,
        UpstreamFault::Crawls,
        UpstreamFault::Trickles,
        UpstreamFault::Garbage,
        UpstreamFault::Fails,
        UpstreamFault::Wavers,
        UpstreamFault::Closes,
        UpstreamFault::Truncates,
        UpstreamFault::Doubles,
        UpstreamFault::Interim,
        UpstreamFault::Switches,
    ];

    // A single failing endpoint tests failover. An upstream with fewer endpoints stays healthy.
    let endpoint =
        if random.one_in(2) { Some(u16::try_from(random.within(1..=2)).expect("small")) } else { None };
    let name = random.pick(upstreams).clone();
    let fault = *random.pick(&faults);
    FaultKind::Upstream { name, endpoint, fault }
}

pub(super) fn which_node(nodes: u8, random: &mut Random) -> WhichNode {
    match random.within(0..=5) {
        0 => WhichNode::Leader,
        1 => WhichNode::Follower,
        2 | 3 => WhichNode::Holder,
        _ => WhichNode::Node(number(nodes, random)),
    }
}

fn number(nodes: u8, random: &mut Random) -> u8 {
    u8::try_from(random.within(1..=u64::from(nodes))).expect("a node's number")
}

fn two_nodes(nodes: u8, random: &mut Random) -> (u8, u8) {
    let one = number(nodes, random);
    let other = if nodes == 1 { 1 } else { one % nodes + 1 };
    if random.one_in(2) { (one, other) } else { (other, one) }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::super::NAMES;
    use super::*;

    fn draw(seed: u64, nodes: u8, until_ms: u64, allowed: &[&str]) -> Vec<Fault> {
        super::draw(seed, nodes, until_ms, allowed, &["first".to_owned(), "second".to_owned()])
    }

    #[test]
    fn every_kind_is_drawn_by_its_name_and_nothing_outlasts_the_faults_span() {
        let mut seen = BTreeSet::new();
        for seed in 0..400 {
            for fault in draw(seed, 3, 18_000, &NAMES) {
                assert!(fault.at_ms + fault.for_ms <= 18_000, "{fault}");
                seen.insert(fault.kind.name());
            }
        }
        let mut special = OF_ACCOUNTS.iter().chain(&OF_ONE_WORKLOAD);
        assert!(special.all(|kind| seen.insert(kind)), "they have their own generators");
        assert_eq!(seen, BTreeSet::from(NAMES));
    }

    #[test]
    fn a_seed_draws_the_same_faults_and_only_what_is_allowed() {
        assert_eq!(draw(7, 3, 18_000, &NAMES), draw(7, 3, 18_000, &NAMES));
        let faults = (0..20).flat_map(|seed| draw(seed, 3, 18_000, &["kill"]));
        assert_eq!(BTreeSet::from_iter(faults.map(|fault| fault.kind.name())), BTreeSet::from(["kill"]));
        assert!(draw(7, 3, 18_000, &[]).is_empty());
    }
}
