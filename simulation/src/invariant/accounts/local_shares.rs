//! Local shares of calendar quotas and concurrency limits. Source: `docs/operate/quorum-loss.md`.
//!
//! * `account-shares`: in one outage, a node admits at most 1/N of what was left, rounded up, however often
//!   it restarts. It uses at most 1/N of the slots. With `rate_limits: whole`, N is 1 for slots, minutes and
//!   hours, except for money. In a plan with disk faults, each process may spend the share again. Full or
//!   hung disks on a majority are an outage too.
//! * `hard-limit`: what exceeds the limit because of local shares is not billed.

use std::collections::BTreeMap;

use config::quota::QuotaKind;

use super::books::{Books, Entry};
use super::concurrency::{counts, while_running};
use super::disruptions::{Interval, NEVER};
use super::history::History;
use super::{Coverage, Finding};
use crate::invariant::grace_period::LEASE_EXPIRED_NS;
use crate::machine::addresses::HostNumber;
use crate::machine::clock::{MS_NS, TrueNs};

/// Commits that began before the disks failed have been applied after this time.
const APPLIED_WITHIN_NS: TrueNs = 1_000 * MS_NS;

/// One node's part of an outage, in which its share is not renewed.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct NodeOutage {
    node: HostNumber,
    from: TrueNs,
    /// The restarts so far that may have lost the node's journal.
    restarts: usize,
}

/// Groups the requests for which `outage_from` returns the start of an outage.
fn by_outage<'b>(
    history: &History,
    entries: impl Iterator<Item = &'b Entry<'b>>,
    outage_from: impl Fn(&Entry<'_>) -> Option<TrueNs>,
) -> BTreeMap<NodeOutage, Vec<&'b Entry<'b>>> {
    let mut outages = BTreeMap::<_, Vec<_>>::new();
    for entry in entries {
        let Some(from) = outage_from(entry) else { continue };
        let node = entry.trace.node();
        let decided = history.decided(entry.trace);
        let downtimes = history.disruptions.downtimes(node).filter(|down| down.until <= decided);
        let restarts = if history.disruptions.has_disk_faults { downtimes.count() } else { 0 };
        outages.entry(NodeOutage { node, from, restarts }).or_default().push(entry);
    }
    outages
}

/// When most disks failed, if that was at least `after_ns` before a request that may have used a local share.
fn disk_outage_from(history: &History, entry: &Entry<'_>, after_ns: TrueNs) -> Option<TrueNs> {
    if !entry.may_be_local || history.exceeds_drift_bound {
        return None;
    }

    let decided = history.decided(entry.trace);
    let mut outages = history.disruptions.disk_outages.iter();
    let outage =
        outages.find(|outage| outage.from + after_ns <= entry.trace.sent && decided < outage.until)?;
    Some(outage.from)
}

pub(super) fn check_shares(books: &Books<'_>, coverage: &mut Coverage) -> Result<(), Finding> {
    check_shares_of_accounts(books, coverage)?;
    check_shares_of_slots(books, coverage)
}

fn check_shares_of_accounts(books: &Books<'_>, coverage: &mut Coverage) -> Result<(), Finding> {
    let history = books.history;
    for account in books.accounts().filter(|account| account.key.is_enforced()) {
        let share_count = history.setup.share_count(account.key.quota, history.members_min);
        let without_majority = by_outage(history, account.certain(), |entry| entry.outage_from);
        let without_disks = by_outage(history, account.certain(), |entry| {
            disk_outage_from(history, entry, APPLIED_WITHIN_NS)
        });
        coverage.count("local shares of accounts checked while most disks failed", !without_disks.is_empty());

        for (NodeOutage { node, from, .. }, entries) in without_majority.into_iter().chain(without_disks) {
            let used = if account.is_single() { account.used_before(from) } else { 0 };
            let left = account.capacity_max().saturating_sub(used);
            // Each period rounds up.
            let share = left.div_ceil(share_count.into()) + u128::from(!account.is_single());
            // Until its view lease expires, a node can also spend what it holds.
            let may_have_lease = entries.iter().any(|entry| entry.outage_from.is_none());
            let held = if may_have_lease { account.held_max(Interval::at(from)) } else { 0 };

            let spent: u128 = entries.iter().map(|entry| entry.booking.counted).sum();
            let until = entries[entries.len() - 1].trace.sent;
            if spent > share + held + account.overdraft_max() {
                let [spent, share] = [spent, share].map(|amount| account.key.show(amount));
                return Err((
                    until,
                    format!("node {node} has admitted {spent} for {account}, but its share is {share}"),
                ));
            }

            let has_restarted = history.disruptions.downtimes(node).any(|down| down.overlaps(from, until));
            coverage.count("local shares of accounts checked", spent > 0);
            coverage.count(
                "local shares of accounts checked across a restart",
                has_restarted && 2 * spent > share,
            );
        }
    }
    Ok(())
}

fn check_shares_of_slots(books: &Books<'_>, coverage: &mut Coverage) -> Result<(), Finding> {
    let history = books.history;
    for key in
        books.keys.values().filter(|key| key.quota.kind() == QuotaKind::Concurrency && key.is_enforced())
    {
        let share_count = history.setup.share_count(key.quota, history.members_min);
        let share = key.limit(0, NEVER).max.div_ceil(share_count.into());
        let entries = key.entries.iter().filter(|entry| entry.is_certain);
        // Only a commit renews a slot, which lasts as long as a view lease.
        let outages = by_outage(history, entries, |entry| {
            entry.outage_from.or_else(|| disk_outage_from(history, entry, LEASE_EXPIRED_NS))
        });

        for (NodeOutage { node, .. }, entries) in outages {
            let exchanges = entries.iter().filter_map(|entry| entry.trace.exchanges.last());
            let counts = counts(exchanges.map(|exchange| while_running(history, exchange)));
            if let Some((at, count)) = counts.iter().find(|(_, count)| *count > share) {
                return Err((
                    *at,
                    format!("node {node} uses {count} slots of {}, but its share is {share}", key.bucket),
                ));
            }
            coverage.count("local shares of slots checked", !counts.is_empty());
        }
    }
    Ok(())
}

pub(super) fn check_hard_limit(books: &Books<'_>, coverage: &mut Coverage) -> Result<(), Finding> {
    for (account, (at, row)) in books.billed_accounts().filter(|(account, _)| account.may_exceed_limit()) {
        let key = account.key;
        let billed = key.parse(&row.used) + key.parse(&row.overage);
        let overruns: u128 = account.possible().map(|entry| entry.booking.overrun_max).sum();
        let bound = account.capacity_max() + account.overdraft_max() + account.released_max() + overruns;
        if billed > bound {
            return Err((*at, format!("{account} is billed {} of {}", key.show(billed), key.show(bound))));
        }
        let served: u128 = account.certain().map(|entry| entry.booking.used.min).sum();
        coverage.count("accounts that local shares took beyond their limit", served > bound);
    }
    Ok(())
}
