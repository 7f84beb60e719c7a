//! Generates the faults of a plan with accounts: the general ones, grants and resets, and faults that are
//! timed to hit the start of a period.

use crate::faults::draw::{draw, which_node};
use crate::faults::kind::{Fault, FaultKind, Unsynced, WhichNode};
use crate::machine::random::Random;
use crate::setup::Setup;

/// Kinds that plans without accounts cover just as well. Upgrades are timed by [`upgrades`].
pub(super) const OMITTED: [&str; 7] =
    ["key-flood", "slowloris", "non-member", "long-bodies", "trial", "canary", "upgrade"];
/// The simulator skips an upgrade that follows another within 4 s.
const UPGRADE_EVERY_MS: u64 = 4_100;

/// Generates faults of the kinds in `allowed` that end by `until_ms`, sorted by start time.
pub fn with_accounts(seed: u64, setup: &Setup, until_ms: u64, allowed: &[&str]) -> Vec<Fault> {
    let mut random = Random::new(seed, "account faults");
    let general: Vec<&str> = allowed.iter().copied().filter(|kind| !OMITTED.contains(kind)).collect();
    let mut faults = draw(seed, setup.nodes, until_ms, &general, &setup.upstreams());
    // The invariants are tightest between faults, so half of the plans have only a few.
    if random.one_in(2) {
        random.shuffle(&mut faults);
        faults.truncate(usize::try_from(random.within(0..=2)).expect("a small number"));
    }

    // The upgrade of a larger cluster would leave no time for other faults.
    let can_upgrade = setup.nodes <= 3 && allowed.contains(&"upgrade");
    if can_upgrade && Random::new(seed, "account upgrades").one_in(12) {
        let upgrades = upgrades(setup.nodes);
        let upgraded_ms = upgrades.last().map_or(0, |fault| fault.at_ms);
        faults.retain(|fault| fault.at_ms > upgraded_ms);
        faults.extend(upgrades);
    } else if setup.gateway.len() > 1 {
        // A downgrade and an upgrade of a plan.
        for _ in 0..2 {
            faults.push(momentary(random.within(0..=until_ms), FaultKind::Revision));
        }
    }

    faults.extend(adjustments(setup, until_ms, &mut random));
    faults.extend(around_the_boundary(setup, &mut random));
    if random.one_in(4) {
        let node = which_node(setup.nodes, &mut random);
        faults.push(momentary(random.within(0..=until_ms), FaultKind::AccountPanic { node }));
    }

    faults.retain(|fault| allowed.contains(&fault.kind.name()) && fault.at_ms + fault.for_ms <= until_ms);
    faults.sort_by_key(|fault| fault.at_ms);
    faults
}

pub(super) fn momentary(at_ms: u64, kind: FaultKind) -> Fault {
    Fault { at_ms, for_ms: 0, kind }
}

/// Upgrades every node, and then applies the next revision.
pub(super) fn upgrades(nodes: u8) -> Vec<Fault> {
    let at_ms = |node: u8| u64::from(node - 1) * UPGRADE_EVERY_MS;
    let upgrade = |node| momentary(at_ms(node), FaultKind::Upgrade { node: WhichNode::Node(node) });
    (1..=nodes).map(upgrade).chain([momentary(at_ms(nodes) + 1_000, FaultKind::Revision)]).collect()
}

/// The quota and the tenant of each budget that a client uses.
fn used_budgets(setup: &Setup) -> Vec<(String, String)> {
    let budgets = setup.tenant_budgets();
    let mut accounts = Vec::new();
    for client in setup.clients.iter().filter(|client| client.tenants == 1) {
        let routes = setup.gateway.iter().flat_map(|revision| &revision.document.routes);
        let charges =
            routes.filter(|route| route.name.as_str() == client.route).flat_map(|route| &route.charges);
        let quotas = charges.map(|charge| charge.quota.to_string()).filter(|quota| budgets.contains(quota));
        accounts.extend(quotas.map(|quota| (quota, client.tenant.clone())));
    }
    accounts
}

/// In a third of the plans, a long series of grants, voids and resets of one budget, whose effects depend on
/// their order.
pub fn many_adjustments(seed: u64, setup: &Setup, until_ms: u64) -> Vec<Fault> {
    let mut random = Random::new(seed, "many adjustments");
    let accounts = used_budgets(setup);
    if accounts.is_empty() || !random.one_in(3) {
        return Vec::new();
    }

    let account = random.pick(&accounts);
    let mut faults = Vec::new();
    for _ in 0..*random.pick(&[3, 6, 20]) {
        let (quota, tenant) = account.clone();
        let at_ms = random.within(0..=until_ms);
        if random.one_in(3) {
            faults.push(momentary(at_ms, FaultKind::QuotaReset { quota, tenant }));
            continue;
        }
        if random.one_in(2) {
            let void = FaultKind::QuotaVoid { quota: quota.clone(), tenant: tenant.clone() };
            faults.push(momentary(random.within(at_ms..=until_ms), void));
        }
        faults.push(momentary(
            at_ms,
            FaultKind::QuotaGrant { quota, tenant, amount: *random.pick(&[1, 3, 7, 50]) },
        ));
    }
    faults
}

/// A few grants and resets.
fn adjustments(setup: &Setup, until_ms: u64, random: &mut Random) -> Vec<Fault> {
    let accounts = used_budgets(setup);
    if accounts.is_empty() {
        return Vec::new();
    }
    let count = random.within(0..=3);
    let adjustment = |_| {
        let (quota, tenant) = random.pick(&accounts).clone();
        let kind = if random.one_in(2) {
            FaultKind::QuotaReset { quota, tenant }
        } else {
            FaultKind::QuotaGrant { quota, tenant, amount: *random.pick(&[1, 20, 200]) }
        };
        momentary(random.within(0..=until_ms), kind)
    };
    (0..count).map(adjustment).collect()
}

/// Faults shortly before the next minute starts, and with it any longer period.
fn around_the_boundary(setup: &Setup, random: &mut Random) -> Vec<Fault> {
    let at_ms = setup.next_minute_ms().saturating_sub(random.within(500..=3_000));
    let for_ms = random.within(3_000..=7_000);
    let node = which_node(setup.nodes, random);
    let one = |kind| vec![Fault { at_ms, for_ms, kind }];
    match random.within(0..=9) {
        0 => one(FaultKind::AllPower { unsynced: Unsynced::Lost }),
        1 => one(FaultKind::Kill { node }),
        2 => one(FaultKind::Stop { node }),
        3 => one(FaultKind::Isolate { node }),
        4 => one(FaultKind::Pause { node }),
        5 | 6 => {
            // A minority has wrong clocks, while another minority is down.
            let by_ms = *random.pick(&[-3_600_000, 90_000, 3_600_000, 3_600_000]);
            let pair = |number: u8| {
                let wrong = FaultKind::WallJump { node: WhichNode::Node(number), by_ms };
                let down = FaultKind::Kill { node: WhichNode::Node(setup.nodes + 1 - number) };
                [momentary(at_ms / 2, wrong), Fault { at_ms, for_ms, kind: down }]
            };
            (1..=(setup.nodes - 1) / 2).flat_map(pair).collect()
        }
        _ => Vec::new(),
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;
    use crate::faults::NAMES;
    use crate::faults::kind::OF_ACCOUNTS;
    use crate::setup::Workload;

    #[test]
    fn the_kinds_of_accounts_are_generated_and_only_if_allowed() {
        let mut seen = BTreeSet::new();
        for seed in 0..60 {
            let setup = Workload::Accounts.setup(seed, None);
            seen.extend(with_accounts(seed, &setup, 21_000, &NAMES).iter().map(|fault| fault.kind.name()));
            assert_eq!(with_accounts(seed, &setup, 21_000, &[]), []);
        }
        for kind in OF_ACCOUNTS.into_iter().chain(["upgrade", "all-power", "wall-jump"]) {
            assert!(seen.contains(kind), "{kind}");
        }
    }
}
