//! Local shares of calendar quotas and concurrency limits. Source: `docs/operate/quorum-loss.md`.
//!
//! * `account-shares`: in one outage, a node admits at most 1/N of what was left, rounded up, however often it restarts. It uses at
//!   most 1/N of the slots. With `rate_limits: whole`, N is 1 for slots, minutes and hours, except for money. In a plan with disk
//!   faults, each process may spend the share again.
//! * `hard-limit`: what exceeds the limit because of local shares is not billed.

use std::collections::BTreeMap;

use config::quota::QuotaKind;

use super::books::{Books, Entry};
use super::concurrency::{counts, while_running};
use super::disruptions::NEVER;
use super::history::History;
use super::{Coverage, Finding};
use crate::machine::addresses::HostNumber;
use crate::machine::clock::TrueNs;

/// The requests that only a local share can have paid, by node, start of its outage, and restarts that may have lost its journal.
fn by_outage<'b>(
    history: &History,
    entries: impl Iterator<Item = &'b Entry<'b>>,
) -> BTreeMap<(HostNumber, TrueNs, usize), Vec<&'b Entry<'b>>> {
    let mut outages = BTreeMap::<_, Vec<_>>::new();
    for entry in entries {
        if let Some(from) = entry.outage_from {
            let node = entry.trace.node();
            let decided = history.decided(entry.trace);
            let restarts = history.disruptions.downtimes(node).filter(|down| down.until <= decided);
            let losses = if history.disruptions.has_disk_faults { restarts.count() } else { 0 };
            outages.entry((node, from, losses)).or_default().push(entry);
        }
    }
    outages
}

pub(super) fn check_shares(books: &Books<'_>, coverage: &mut Coverage) -> Result<(), Finding> {
    let history = books.history;
    for account in books.accounts().filter(|account| account.key.is_enforced()) {
        let share_count = history.setup.share_count(account.key.quota, history.members_min);
        for ((node, from, _), entries) in by_outage(history, account.certain()) {
            let used = if account.is_single() { account.used_before(from) } else { 0 };
            let left = account.capacity_max().saturating_sub(used);
            // Each period rounds up.
            let share = left.div_ceil(share_count.into()) + u128::from(!account.is_single());
            let spent: u128 = entries.iter().map(|entry| entry.booking.counted).sum();
            let until = entries[entries.len() - 1].trace.sent;
            if spent > share + account.overdraft_max() {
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

    for key in
        books.keys.values().filter(|key| key.quota.kind() == QuotaKind::Concurrency && key.is_enforced())
    {
        let share_count = history.setup.share_count(key.quota, history.members_min);
        let share = key.limit(0, NEVER).max.div_ceil(share_count.into());
        for ((node, ..), entries) in by_outage(history, key.entries.iter().filter(|entry| entry.is_certain)) {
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
        let bound = account.capacity_max() + account.overdraft_max() + overruns;
        if billed > bound {
            return Err((*at, format!("{account} is billed {} of {}", key.show(billed), key.show(bound))));
        }
        let served: u128 = account.certain().map(|entry| entry.booking.used.min).sum();
        coverage.count("accounts that local shares took beyond their limit", served > bound);
    }
    Ok(())
}
