//! The simulator's own books: the requests and the periods of each key of a quota.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;

use api::usage::UsageRow;
use config::amount::Decimal;
use config::period::PeriodKind;
use config::quota::{KeyPart, Mode, OnCrash, OnQuorumLoss, Quota};

use super::account::Account;
use super::booking::Booking;
use super::disruptions::{Crash, Interval, NEVER};
use super::history::{AdjustmentTrace, History, Trace};
use super::subscriptions::Subscription;
use super::{key_periods, overflow, period, subscriptions};
use crate::invariant::grace_period::LEASE_EXPIRED_NS;
use crate::machine::clock::{MS_NS, TrueNs};
use crate::revision::bucket::{Bucket, Requester, charged_keys};
use crate::revision::costs::{Bounds, scaled};
use crate::revision::reported_quotas::is_reported;

/// Larger than any amount, and safe to add up.
pub const UNLIMITED: u128 = 1 << 100;

/// Enough to create a journal, finish the write in progress, and make another.
const JOURNAL_SYNCS: u64 = 12;

/// One request in one key.
#[derive(Clone)]
pub struct Entry<'h> {
    pub trace: &'h Trace,
    pub booking: Booking,
    /// What this key and its credit book together. Nothing for a request that overflows into this key.
    pub pooled: Booking,
    /// The credit that pays if this key is exhausted, in each revision that may have been active.
    pub credits: BTreeSet<Option<Bucket>>,
    /// Whether its node may have charged the credit's own account, because this key could pay nothing.
    pub may_bypass_quota: bool,
    /// Whether every revision that may have been active charges it to this key.
    pub is_certain: bool,
    /// See [`History::finished`].
    pub finished: TrueNs,
    /// The calendar steps at which it may have been admitted.
    pub steps: RangeInclusive<usize>,
    /// Whether it is safe from all crashes, so that its node reports it eventually.
    pub is_reported: bool,
    /// Whether its node may have admitted it without a quorum.
    pub may_be_local: bool,
    /// If its node certainly had no quorum, the time at which it lost its majority.
    pub outage_from: Option<TrueNs>,
    /// From then on it is in its node's journal, and so safe from crashes. Otherwise [`NEVER`].
    pub journaled: TrueNs,
}

impl Entry<'_> {
    pub fn is_exposed_to(&self, crash: &Crash) -> bool {
        self.trace.node() == crash.node
            && crash.unreported.overlaps(self.trace.sent, self.finished)
            && crash.unreported.until < self.journaled
    }

    /// Whether it ended before a change of terms, and so is booked under the terms before that change, however
    /// late its node reports it.
    pub fn precedes(&self, history: &History, change: TrueNs) -> bool {
        let disruptions = &history.disruptions;
        if !self.is_reported || self.may_be_local {
            return false;
        }

        // Reports name no terms for what a node has admitted under the previous protocol.
        let names_terms =
            history.keeps_grants_from == 0 && disruptions.is_healthy(self.trace.sent, self.finished);
        self.finished < if names_terms { change } else { disruptions.reported_until(change) }
    }

    /// Allows for an admission without a quorum, by an old calendar or by the node's own clock.
    fn allow_local_admission(&mut self, history: &History) {
        let History { disruptions, calendar, .. } = history;
        let sent = self.trace.sent;
        let decided = history.decided(self.trace);
        if disruptions.is_healthy(sent, decided) {
            return;
        }
        self.may_be_local = true;
        let booked = disruptions.healthy_from(self.finished) + disruptions.report_ns;
        let oldest = calendar.step_at(disruptions.reported_until(sent));
        self.steps = oldest.min(*self.steps.start())..=calendar.step_at(booked);

        if history.exceeds_drift_bound {
            return;
        }
        let mut outages = disruptions.outages(self.trace.node());
        let outage = outages.find(|outage| outage.from + LEASE_EXPIRED_NS <= sent && decided < outage.until);
        self.outage_from = outage.map(|outage| outage.from);
        if outage.is_some() && disruptions.keeps_last_reports {
            self.journaled = self.finished + JOURNAL_SYNCS * (history.setup.sync_ms.1 + 2) * MS_NS;
        }
    }
}

pub struct Key<'h> {
    pub history: &'h History,
    pub bucket: Bucket,
    pub quota: &'h Quota,
    /// Whether it may have local shares, or may be unable to reject.
    needs_no_quorum: bool,
    /// In the order in which they were sent.
    pub entries: Vec<Entry<'h>>,
    /// The start of each period of the run, and its calendar steps.
    pub periods: Vec<(i64, RangeInclusive<usize>)>,
}

pub struct Books<'h> {
    pub history: &'h History,
    pub keys: BTreeMap<Bucket, Key<'h>>,
    /// The keys that have checks of their own. They are in neither `keys` nor `rows`.
    pub subscriptions: BTreeMap<Bucket, Subscription<'h>>,
    /// For each trace, the quotas that it may be charged to, with their keys.
    pub charges: Vec<Vec<(Bucket, &'h Quota)>>,
    /// The rows of each key and period start, in the order in which they were read.
    pub rows: BTreeMap<(Bucket, i64), Vec<&'h (TrueNs, UsageRow)>>,
}

impl<'h> Books<'h> {
    pub fn new(history: &'h History) -> Self {
        let mut books = Self {
            history,
            keys: BTreeMap::new(),
            subscriptions: BTreeMap::new(),
            charges: Vec::new(),
            rows: BTreeMap::new(),
        };

        // The rows come first, because the periods of a key depend on them.
        for read @ (_, row) in &history.rows {
            let Some(bucket) = books.bucket_of(row) else { continue };
            books.rows.entry((bucket, period::parse(row.period_start.as_deref()))).or_default().push(read);
        }

        for trace in &history.traces {
            books.enter(trace);
        }

        // A key without requests may still have adjustments or rows. Rows of unchecked keys are dropped.
        for AdjustmentTrace { adjustment, .. } in &history.adjustments {
            let key = vec![(KeyPart::Tenant, adjustment.tenant.clone())];
            books.key(&Bucket { quota: adjustment.quota.clone(), key });
        }
        for account in Vec::from_iter(books.rows.keys().cloned()) {
            if books.key(&account.0).is_none() {
                books.rows.remove(&account);
            }
        }

        subscriptions::separate(&mut books);
        overflow::enter(&mut books);
        books
    }

    /// Adds a request to every checked key that it may have been charged to.
    fn enter(&mut self, trace: &'h Trace) {
        let history = self.history;
        let finished = history.finished(trace);
        let admitted_by = history.decided(trace);
        let revisions: Vec<usize> =
            history.revisions().between(history.known_until(trace), admitted_by).collect();

        let charges = possible_charges(history, trace, &revisions);
        self.charges.push(charges.iter().map(|(bucket, charge)| (bucket.clone(), charge.quota)).collect());
        if history.was_never_received(trace) {
            return;
        }

        let calendar = &history.calendar;
        let steps = calendar.oldest_step_at(trace.node(), trace.sent)..=calendar.step_at(admitted_by);
        for (bucket, PossibleCharge { mut bookings, credits, .. }) in charges {
            for credit in credits.iter().flatten() {
                self.key(credit);
            }
            let Some(key) = self.key(&bucket) else { continue };

            // A revision that does not charge this key books nothing.
            let is_certain = bookings.len() == revisions.len();
            bookings.resize(revisions.len(), Booking::default());
            let booking = bookings.into_iter().reduce(Booking::or).unwrap_or_default();

            let mut entry = Entry {
                trace,
                booking,
                pooled: booking,
                credits,
                may_bypass_quota: false,
                is_certain,
                finished,
                steps: steps.clone(),
                is_reported: true,
                may_be_local: false,
                outage_from: None,
                journaled: NEVER,
            };
            if key.needs_no_quorum {
                entry.allow_local_admission(history);
            }
            entry.is_reported = !history.disruptions.crashes.iter().any(|crash| entry.is_exposed_to(crash));
            key.entries.push(entry);
        }
    }

    /// Opens the books of a key. `None` if it is not checked.
    fn key(&mut self, bucket: &Bucket) -> Option<&mut Key<'h>> {
        if !self.keys.contains_key(bucket) {
            let rows = self.rows.range((bucket.clone(), i64::MIN)..=(bucket.clone(), i64::MAX));
            let rows: Vec<&UsageRow> = rows.flat_map(|(_, rows)| rows).map(|(_, row)| row).collect();
            self.keys.insert(bucket.clone(), Key::new(self.history, bucket, &rows)?);
        }
        self.keys.get_mut(bucket)
    }

    fn bucket_of(&self, row: &UsageRow) -> Option<Bucket> {
        let quota = self.history.setup.gateway.iter().find_map(|revision| revision.quota(&row.quota))?;
        let text = |value: &Option<String>| value.clone().unwrap_or_default();
        let value = |part: &KeyPart| match part {
            KeyPart::Tenant => text(&row.key.tenant),
            KeyPart::Client => {
                format!("{} ({})", text(&row.key.client), text(&row.key.origin).trim_start_matches("issuer:"))
            }
            KeyPart::Model => text(&row.key.model),
            KeyPart::Route => text(&row.key.route),
            KeyPart::Address | KeyPart::Claim(_) | KeyPart::Header(_) | KeyPart::Value(_) => String::new(),
        };
        Some(Bucket {
            quota: row.quota.clone(),
            key: quota.key.iter().map(|part| (part.clone(), value(part))).collect(),
        })
    }

    /// All accounts of calendar quotas: each period, and each pair of consecutive periods.
    pub fn accounts(&self) -> impl Iterator<Item = Account<'_>> {
        self.keys.values().filter(|key| key.quota.period.is_some()).flat_map(|key| {
            let count = key.periods.len();
            let ranges =
                (0..count).map(|index| index..=index).chain((1..count).map(|index| index - 1..=index));
            ranges.map(move |periods| Account { key, periods })
        })
    }

    /// The single periods that have a row, each with the last one that was read.
    pub fn billed_accounts(&self) -> impl Iterator<Item = (Account<'_>, &'h (TrueNs, UsageRow))> {
        self.accounts().filter(Account::is_single).filter_map(|account| {
            let row = account.starts().find_map(|start| self.row(&account.key.bucket, start))?;
            Some((account, row))
        })
    }

    pub fn account_of(&self, row: &UsageRow) -> Option<Account<'_>> {
        let start = period::parse(row.period_start.as_deref());
        self.keys.get(&self.bucket_of(row)?)?.accounts().find(|account| account.starts().eq([start]))
    }

    /// The key of a row, also if it is among the subscriptions.
    pub fn key_of(&self, row: &UsageRow) -> Option<&Key<'h>> {
        let bucket = self.bucket_of(row)?;
        self.keys.get(&bucket).or_else(|| Some(&self.subscriptions.get(&bucket)?.key))
    }

    /// The last row of a period that was read.
    pub fn row(&self, bucket: &Bucket, start: i64) -> Option<&'h (TrueNs, UsageRow)> {
        self.rows.get(&(bucket.clone(), start))?.last().copied()
    }
}

/// How the revisions that may have been active charge one request to one key.
struct PossibleCharge<'h> {
    quota: &'h Quota,
    /// One for each revision that charges the key.
    bookings: Vec<Booking>,
    /// See [`Entry::credits`].
    credits: BTreeSet<Option<Bucket>>,
}

fn possible_charges<'h>(
    history: &'h History,
    trace: &Trace,
    revisions: &[usize],
) -> BTreeMap<Bucket, PossibleCharge<'h>> {
    let gateway = &history.setup.gateway;
    let mut requester = Requester::of(&trace.request, gateway);
    if let Some(candidate) = trace.served_by() {
        requester.model.clone_from(&candidate.model);
    }

    let mut charges = BTreeMap::new();
    for revision in revisions.iter().map(|number| &gateway[*number]) {
        let Some(route) = revision.takes(&trace.request.route) else { continue };
        for (bucket, quota, cost) in charged_keys(revision, route, &requester) {
            let price = revision.price(route, &cost, quota.unit, trace.script.as_deref(), trace.served_by());
            let booking = Booking::new(history, trace, route, quota, &cost, price)
                .with_failed_attempts(history, trace, &cost);
            let credit = overflow::credit_of(quota, &bucket);

            let empty = PossibleCharge { quota, bookings: Vec::new(), credits: BTreeSet::new() };
            let charge = charges.entry(bucket).or_insert(empty);
            charge.bookings.push(booking);
            charge.credits.insert(credit);
        }
    }
    charges
}

/// The quotas of all revisions.
fn all_quotas(history: &History) -> impl Iterator<Item = &Quota> {
    history.setup.gateway.iter().flat_map(|revision| &revision.document.quotas)
}

/// Whether no revision changes how a quota counts.
fn is_stable<'h>(history: &'h History, quota: &'h Quota) -> bool {
    let identity = |quota: &'h Quota| {
        let Quota { unit, mode, on_crash, overdraft, key, time_zone, .. } = quota;
        (quota.kind(), unit, mode, on_crash, overdraft, key, time_zone.name())
    };
    let is_unchanged = |one: &'h Quota| {
        all_quotas(history).all(|other| other.name != one.name || identity(other) == identity(one))
    };

    // Credit can only be checked together with the quotas that overflow into it.
    let overflowing = all_quotas(history).filter(|other| other.overflow.as_ref() == Some(&quota.name));
    overflowing.chain([quota]).all(is_unchanged)
}

impl<'h> Key<'h> {
    /// `None` if the key is not checked.
    fn new(history: &'h History, bucket: &Bucket, rows: &[&UsageRow]) -> Option<Self> {
        let gateway = &history.setup.gateway;
        let quota = gateway.iter().find_map(|revision| revision.quota(&bucket.quota))?;
        let tenant = bucket.tenant().unwrap_or_default();

        let mut with_quota = gateway.iter().filter(|revision| revision.quota(&bucket.quota).is_some());
        let is_plain = with_quota.all(|revision| revision.is_plain(&bucket.quota));
        if is_plain || is_reported(&bucket.quota) || !is_stable(history, quota) {
            return None;
        }

        let periods = key_periods::of(history, quota, tenant, rows);
        let key = Self {
            history,
            bucket: bucket.clone(),
            quota,
            needs_no_quorum: false,
            entries: Vec::new(),
            periods,
        };

        let has_shares = all_quotas(history)
            .any(|other| other.name == quota.name && other.on_quorum_loss == OnQuorumLoss::LocalShare);
        let is_unlimited = || quota.period.is_some() && key.limit(0, NEVER).max >= UNLIMITED;
        Some(Self { needs_no_quorum: has_shares || !key.is_enforced() || is_unlimited(), ..key })
    }

    /// Empty if the quota is not keyed by tenant.
    pub fn tenant(&self) -> &str {
        self.bucket.tenant().unwrap_or_default()
    }

    pub fn is_enforced(&self) -> bool {
        self.quota.mode == Mode::Enforce
    }

    /// Parsing has applied the default of a quota with `overflow`. Otherwise, only a customer's prepaid credit
    /// forgives by default.
    pub fn forgives_crashes(&self) -> bool {
        let Quota { on_crash, period, key, .. } = self.quota;
        match on_crash {
            Some(on_crash) => *on_crash == OnCrash::Forgive,
            None => *period == Some(PeriodKind::Never) && key.iter().any(KeyPart::is_authenticated),
        }
    }

    /// The lowest and the highest limit that may have been effective between these instants.
    pub fn limit(&self, from: TrueNs, until: TrueNs) -> Bounds {
        let during = Interval { from, until };
        Bounds::spanning(self.terms(during, during).iter().map(|terms| terms.limit))
    }

    /// One for each period.
    pub fn accounts(&self) -> impl Iterator<Item = Account<'_>> {
        (0..self.periods.len()).map(|index| Account { key: self, periods: index..=index })
    }

    /// The single periods in which a request may have been admitted or rejected.
    pub fn accounts_of(&self, entry: &Entry<'_>) -> impl Iterator<Item = Account<'_>> {
        self.accounts().filter(|account| account.may_contain(&entry.steps))
    }

    pub fn entry(&self, trace: &Trace) -> Option<&Entry<'h>> {
        let from = self.entries.partition_point(|entry| entry.trace.sent < trace.sent);
        let mut same_time = self.entries[from..].iter().take_while(|entry| entry.trace.sent == trace.sent);
        same_time.find(|entry| entry.trace.request.number == trace.request.number)
    }

    pub fn has_period(&self, start: i64) -> bool {
        self.periods.iter().any(|(known, _)| *known == start)
    }

    /// An amount in the quota's unit.
    pub fn show(&self, amount: u128) -> String {
        self.quota.unit.unscale(u64::try_from(amount).unwrap_or(u64::MAX)).to_string()
    }

    /// An amount of a row.
    pub fn parse(&self, amount: &str) -> u128 {
        Decimal::parse(amount).map_or(UNLIMITED, |amount| scaled(self.quota.unit, amount).max)
    }
}
