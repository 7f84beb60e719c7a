//! The simulator's own books: the requests and the periods of each key of a quota.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use api::usage::UsageRow;
use config::amount::{Amount, Decimal};
use config::quota::{KeyPart, Mode, Quota};
use config::route::Access;
use jiff::Timestamp;

use super::account::Account;
use super::booking::Booking;
use super::disruptions::Crash;
use super::history::{AdjustmentTrace, History, Trace};
use super::period;
use crate::machine::clock::TrueNs;
use crate::revision::bucket::{Bucket, Requester, charged_keys};
use crate::revision::costs::{Bounds, scaled};

/// Larger than any amount, and safe to add up.
pub const UNLIMITED: u128 = 1 << 100;

/// One request in one key.
pub struct Entry<'h> {
    pub trace: &'h Trace,
    pub booking: Booking,
    /// Whether every revision that may have been active charges it to this key.
    pub is_certain: bool,
    /// See [`History::finished`].
    pub finished: TrueNs,
    /// The calendar steps at which it may have been admitted.
    pub steps: RangeInclusive<usize>,
    /// Whether it is safe from all crashes, so that its node reports it eventually.
    pub is_reported: bool,
}

impl Entry<'_> {
    pub fn is_exposed_to(&self, crash: &Crash) -> bool {
        self.trace.node() == crash.node && crash.unreported.overlaps(self.trace.sent, self.finished)
    }
}

pub struct Key<'h> {
    pub history: &'h History,
    pub bucket: Bucket,
    pub quota: &'h Quota,
    /// In the order in which they were sent.
    pub entries: Vec<Entry<'h>>,
    /// The start of each period of the run, and its calendar steps.
    pub periods: Vec<(i64, RangeInclusive<usize>)>,
}

pub struct Books<'h> {
    pub history: &'h History,
    pub keys: BTreeMap<Bucket, Key<'h>>,
    /// For each trace, the quotas that it may be charged to, with their keys.
    pub charges: Vec<Vec<(Bucket, &'h Quota)>>,
    /// The rows of each key and period start, in the order in which they were read.
    pub rows: BTreeMap<(Bucket, i64), Vec<&'h (TrueNs, UsageRow)>>,
}

impl<'h> Books<'h> {
    pub fn new(history: &'h History) -> Self {
        let mut books = Self { history, keys: BTreeMap::new(), charges: Vec::new(), rows: BTreeMap::new() };
        history.traces.iter().for_each(|trace| books.enter(trace));
        for AdjustmentTrace { adjustment, .. } in &history.adjustments {
            let key = vec![(KeyPart::Tenant, adjustment.tenant.clone())];
            books.key(&Bucket { quota: adjustment.quota.clone(), key });
        }
        for read in &history.rows {
            let Some(bucket) = books.bucket_of(&read.1) else { continue };
            if books.key(&bucket).is_some() {
                let start = read.1.period_start.as_ref().and_then(|start| start.parse::<Timestamp>().ok());
                books
                    .rows
                    .entry((bucket, start.map_or(0, |start| start.as_second() / 60)))
                    .or_default()
                    .push(read);
            }
        }
        books
    }

    fn enter(&mut self, trace: &'h Trace) {
        let history = self.history;
        let gateway = &history.setup.gateway;
        let finished = history.finished(trace);
        let admitted_by = trace.exchanges.first().map_or(finished, |exchange| exchange.began);
        // A partitioned node keeps serving some routes from its stale view.
        let mut routes = gateway.iter().filter_map(|revision| revision.takes(&trace.request.route));
        let may_be_stale = history.exceeds_drift_bound
            || routes
                .any(|route| route.access == Access::Public || !route.access.serve_stale_for().is_zero());
        let revisions: Vec<usize> =
            history.revisions().between(if may_be_stale { 0 } else { trace.sent }, admitted_by).collect();
        let requester = Requester::of(&trace.request, gateway);
        let mut bookings: BTreeMap<Bucket, (&Quota, Vec<Booking>)> = BTreeMap::new();
        for revision in revisions.iter().map(|number| &gateway[*number]) {
            let Some(route) = revision.takes(&trace.request.route) else { continue };
            for (bucket, quota, cost) in charged_keys(revision, route, &requester) {
                let price = revision.price(route, cost, quota.unit, trace.script.as_deref());
                let booking = Booking::new(history, trace, route, quota, cost, price);
                bookings.entry(bucket).or_insert((quota, Vec::new())).1.push(booking);
            }
        }
        self.charges.push(bookings.iter().map(|(bucket, (quota, _))| (bucket.clone(), *quota)).collect());
        if history.was_never_received(trace) {
            return;
        }
        let calendar = &history.calendar;
        let steps = calendar.oldest_step_at(trace.node(), trace.sent)..=calendar.step_at(admitted_by);
        for (bucket, (_, mut bookings)) in bookings {
            let Some(key) = self.key(&bucket) else { continue };
            let is_certain = bookings.len() == revisions.len();
            bookings.resize(revisions.len(), Booking::default());
            let booking = bookings.into_iter().reduce(Booking::or).unwrap_or_default();
            let mut entry =
                Entry { trace, booking, is_certain, finished, steps: steps.clone(), is_reported: true };
            entry.is_reported = !history.disruptions.crashes.iter().any(|crash| entry.is_exposed_to(crash));
            key.entries.push(entry);
        }
    }

    /// Opens the books of a key. `None` if it is not checked.
    fn key(&mut self, bucket: &Bucket) -> Option<&mut Key<'h>> {
        if !self.keys.contains_key(bucket) {
            self.keys.insert(bucket.clone(), Key::new(self.history, bucket)?);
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
            KeyPart::Route => text(&row.key.route),
            KeyPart::Address | KeyPart::Claim(_) | KeyPart::Header(_) => String::new(),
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

    /// The last row of a period that was read.
    pub fn row(&self, bucket: &Bucket, start: i64) -> Option<&'h (TrueNs, UsageRow)> {
        self.rows.get(&(bucket.clone(), start))?.last().copied()
    }
}

impl<'h> Key<'h> {
    fn new(history: &'h History, bucket: &Bucket) -> Option<Self> {
        let revisions =
            || history.setup.gateway.iter().filter(|revision| revision.quota(&bucket.quota).is_some());
        let settings = revisions().filter_map(|revision| {
            let quota = revision.quota(&bucket.quota)?;
            let anchor = bucket.tenant().and_then(|tenant| revision.tenant(tenant)?.billing_anchor);
            Some((quota, anchor))
        });
        let (quota, anchor) = settings.clone().next()?;
        let identity =
            |it: &'h Quota| (it.kind(), it.unit, it.mode, it.on_crash, &it.key, it.time_zone.name());
        let is_stable = settings
            .clone()
            .all(|(other, other_anchor)| identity(other) == identity(quota) && other_anchor == anchor);
        if !is_stable || revisions().all(|revision| revision.is_plain(&bucket.quota)) {
            return None;
        }
        let anchor = anchor.and_then(|anchor| anchor.to_string().parse().ok());
        let minutes = history.calendar.steps.iter().map(|(_, minute)| *minute);
        let without_calendar =
            history.calendar.steps.is_empty().then(|| history.setup.start.as_second() / 60);
        let mut periods: Vec<(i64, RangeInclusive<usize>)> = Vec::new();
        for (step, minute) in minutes.chain(without_calendar).enumerate() {
            let start = period::start(quota, anchor, minute);
            match periods.last_mut() {
                Some((last, steps)) if *last == start => *steps = *steps.start()..=step,
                _ => periods.push((start, step..=step)),
            }
        }
        Some(Self { history, bucket: bucket.clone(), quota, entries: Vec::new(), periods })
    }

    pub fn is_enforced(&self) -> bool {
        self.quota.mode == Mode::Enforce
    }

    /// The lowest and the highest limit of the revisions that may have been active between these instants.
    pub fn limit(&self, from: TrueNs, until: TrueNs) -> Bounds {
        let limit = |number: usize| {
            let revision = &self.history.setup.gateway[number];
            match revision
                .limit_value(&self.bucket.quota, self.bucket.tenant().unwrap_or_default())?
                .amount()?
            {
                Amount::Finite(amount) => Some(scaled(self.quota.unit, amount).max),
                Amount::Unlimited | Amount::Soft(_) => Some(UNLIMITED),
            }
        };
        let limits: Vec<u128> = self.history.revisions().between(from, until).filter_map(limit).collect();
        Bounds {
            min: limits.iter().copied().min().unwrap_or(0),
            max: limits.iter().copied().max().unwrap_or(0),
        }
    }

    /// The single periods in which a request may have been admitted or rejected.
    pub fn accounts_of(&self, entry: &Entry<'_>) -> impl Iterator<Item = Account<'_>> {
        let accounts = (0..self.periods.len()).map(|index| Account { key: self, periods: index..=index });
        accounts.filter(|account| account.may_contain(&entry.steps))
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
