//! Metrics for this node's quota decisions, leases and concurrency slots.

use std::collections::BTreeMap;

use api::cluster::QuotaDecisions;
use config::quota::{Quota, QuotaKind};
use quota::accounts::AccountStats;
use quota::{Stats, WaitTimes};

use super::catalog;
use super::registry::{Sample, Scrape};

/// This node's decisions on the quotas of all kinds.
pub fn decisions(buckets: &Stats, accounts: &AccountStats) -> Vec<QuotaDecisions> {
    // A name is in both if its quota has changed from a rate limit to another kind.
    let rates = buckets.quotas.iter().filter(|(name, _)| !accounts.quotas.contains_key(*name));
    let rates = rates.map(|(name, quota)| QuotaDecisions {
        name: name.to_string(),
        admitted: quota.admitted,
        refused: quota.rejected,
        undecided: quota.undecided,
        local_share: quota.paid_by_local_share,
        ledger_full: quota.keys_full,
        shadow_rejected: quota.shadow_rejected,
    });
    let others = accounts.quotas.iter().map(|(name, quota)| QuotaDecisions {
        name: name.to_string(),
        admitted: quota.admitted,
        refused: quota.exhausted + quota.rejected_after_wait,
        undecided: quota.undecided,
        local_share: quota.paid_by_local_share,
        ledger_full: quota.keys_full,
        shadow_rejected: quota.shadow_rejected,
    });
    rates.chain(others).collect()
}

pub(super) fn collect(scrape: &mut Scrape, buckets: &Stats, accounts: &AccountStats, quotas: &[Quota]) {
    scrape.set(&catalog::LEASE_CELLS, buckets.cells);
    scrape.set(&catalog::LEASE_TOKENS, buckets.tokens_held);
    scrape.set(&catalog::WAITERS, buckets.waiting);
    scrape.set(&catalog::LEASE_REQUESTS, buckets.batches_sent);
    scrape.set(&catalog::LEASE_PUSHES, buckets.pushed);
    scrape.set(&catalog::LEDGER_SILENT, buckets.silent.unwrap_or_default());
    scrape.set(&catalog::ACCOUNT_REPORTS, accounts.reports_sent);
    add_decisions(scrape, &decisions(buckets, accounts));
    add_waits(scrape, buckets, accounts);

    let counted = quotas.iter().filter_map(|quota| Some((quota, accounts.quotas.get(&quota.name)?)));
    let (concurrent, calendar): (Vec<_>, Vec<_>) =
        counted.partition(|(quota, _)| quota.kind() == QuotaKind::Concurrency);
    let rejections = scrape.family(&catalog::QUOTA_REJECTIONS);
    for (name, quota) in &buckets.quotas {
        rejections.add(&[name.as_str(), "over-quota"], quota.rejected);
    }
    for (quota, counters) in &calendar {
        rejections.add(&[quota.name.as_str(), "quota-exhausted"], counters.exhausted);
        rejections.add(&[quota.name.as_str(), "quota-reserved"], counters.rejected_after_wait);
    }
    for (quota, counters) in &concurrent {
        rejections.add(
            &[quota.name.as_str(), "concurrency-exceeded"],
            counters.exhausted + counters.rejected_after_wait,
        );
    }
    let slots = scrape.family(&catalog::QUOTA_SLOTS);
    for (quota, counters) in &concurrent {
        slots.add(&[quota.name.as_str()], counters.slots_in_use);
    }
    let settled = scrape.family(&catalog::QUOTA_SETTLED);
    for (Quota { name, unit, .. }, counters) in &calendar {
        for (part, scaled) in [("billed", counters.used), ("lost", counters.lost)] {
            settled.add(&[name.as_str(), unit.as_str(), part], super::usage::unscaled(*unit, scaled.into()));
        }
    }
}

fn add_decisions(scrape: &mut Scrape, quotas: &[QuotaDecisions]) {
    let decisions = scrape.family(&catalog::QUOTA_DECISIONS);
    for quota in quotas {
        decisions.add(&[&quota.name, "admitted"], quota.admitted);
        decisions.add(&[&quota.name, "refused"], quota.refused);
        decisions.add(&[&quota.name, "undecided"], quota.undecided);
        decisions.add(&[&quota.name, "turned-away"], quota.ledger_full);
    }
    let local_share = scrape.family(&catalog::QUOTA_LOCAL_SHARE);
    quotas.iter().for_each(|quota| local_share.add(&[&quota.name], quota.local_share));
    let shadow = scrape.family(&catalog::QUOTA_SHADOW_REJECTIONS);
    quotas.iter().for_each(|quota| shadow.add(&[&quota.name], quota.shadow_rejected));
}

fn add_waits(scrape: &mut Scrape, buckets: &Stats, accounts: &AccountStats) {
    // A quota that has changed from a rate limit to another kind is in both, and its accounts replace its
    // buckets.
    let mut quotas: BTreeMap<_, _> = buckets.quotas.iter().map(|(name, quota)| (name, quota.waits)).collect();
    for name in accounts.quotas.keys() {
        quotas.insert(name, accounts.waits.get(name).copied().unwrap_or_default());
    }

    let counts = scrape.family(&catalog::QUOTA_WAITS);
    for (name, waits) in &quotas {
        counts.add(&[name.as_str()], waits.0.count);
    }
    let durations = scrape.family(&catalog::QUOTA_WAIT_DURATION);
    for (name, waits) in &quotas {
        durations.add(&[name.as_str()], Sample::from_histogram(&waits.0, &WaitTimes::BOUNDS_US, 1e6));
    }
}
