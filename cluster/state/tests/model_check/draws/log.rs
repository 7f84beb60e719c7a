//! Applies log entries to the real ledger. Many states of a search have the same ledger, so each result is
//! cached.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;

use config::quota::Limit;

use super::holder::{Holder, Request};
use super::node::ReplicaReading;
use super::{KEY, hash};
use crate::approvals::TokensByKey;
use crate::digest::Digester;
use crate::draws::{DrawReport, DrawsChange};
use crate::ids::{ClusterTime, SessionId, Tokens};
use crate::ledger::Ledger;
use crate::limits::EffectiveLimits;

#[derive(Hash)]
pub enum Entry {
    Empty,
    Report(DrawReport),
    Constrain,
    /// The session leases all that the ledger grants, spends it and reports it.
    /// Like the next two, it names the leader's approvals.
    Drain(SessionId, TokensByKey),
    Lease(Holder, Request, TokensByKey),
    Share(Holder, Request, TokensByKey),
    /// With whether there are approvals afterwards.
    Handover(bool),
    /// `None` removes the quota.
    SetLimit(Option<Limit>),
    EnableDraws,
}

#[derive(Clone, Default)]
pub struct EntryOutcome {
    /// After its request.
    pub holder: Option<Holder>,
    pub drained: Tokens,
}

#[derive(Default)]
struct Cache {
    /// By fingerprint.
    ledgers: BTreeMap<u64, Rc<Ledger>>,
    /// The fingerprint after an entry, and its outcome.
    entries: BTreeMap<u64, (u64, EntryOutcome)>,
    readings: BTreeMap<u64, ReplicaReading>,
}

/// The ledger after some entries. Clones share one cache.
#[derive(Clone)]
pub struct Log {
    pub ledger: Rc<Ledger>,
    pub fingerprint: u64,
    cache: Rc<RefCell<Cache>>,
}

impl Log {
    pub fn new(mut ledger: Ledger) -> Self {
        apply(&mut ledger, ClusterTime(0), Entry::Empty);
        Self { fingerprint: fingerprint(ledger.clone()), ledger: Rc::new(ledger), cache: Rc::default() }
    }

    pub fn commit(&mut self, stamp: ClusterTime, entry: Entry) -> EntryOutcome {
        let Cache { ledgers, entries, .. } = &mut *self.cache.borrow_mut();
        let (next, outcome) = entries.entry(hash((self.fingerprint, stamp.0, &entry))).or_insert_with(|| {
            let mut ledger = Ledger::clone(&self.ledger);
            let outcome = apply(&mut ledger, stamp, entry);
            let next = fingerprint(ledger.clone());
            ledgers.entry(next).or_insert_with(|| Rc::new(ledger));
            (next, outcome)
        });

        self.fingerprint = *next;
        self.ledger = Rc::clone(&ledgers[&self.fingerprint]);
        outcome.clone()
    }

    pub fn read_replica(&self, session: SessionId, time: ClusterTime) -> ReplicaReading {
        let readings = &mut self.cache.borrow_mut().readings;
        let cached = readings.entry(hash((self.fingerprint, session, time.0)));
        *cached.or_insert_with(|| ReplicaReading::new(&self.ledger, session, time))
    }
}

/// Follows the order of `State::apply`.
fn apply(ledger: &mut Ledger, stamp: ClusterTime, entry: Entry) -> EntryOutcome {
    let sessions = ledger.sessions.clone();
    let mut outcome = EntryOutcome::default();
    let mut draws = DrawsChange::default();

    ledger.advance_time(stamp);
    match entry {
        Entry::Empty => {}
        Entry::Report(report) => draws.reports.push(report),
        Entry::Constrain => draws.constrained.push(KEY),
        Entry::Drain(session, approved) => outcome.drained = drain(ledger, session, &approved),
        Entry::Lease(holder, request, approved) => {
            outcome.holder.insert(holder).request_lease(ledger, request, &approved)
        }
        Entry::Share(holder, request, approved) => {
            outcome.holder.insert(holder).request_share(ledger, request, &approved)
        }
        Entry::Handover(has_approvals) => drop(ledger.begin_handover(has_approvals)),
        Entry::SetLimit(Some(limit)) => ledger.set_limits(EffectiveLimits::of(KEY.limit, limit)),
        Entry::SetLimit(None) => ledger.set_limits(EffectiveLimits::default()),
        Entry::EnableDraws => ledger.enable_draws(),
    }
    ledger.change_draws(&draws, &[]);

    // Two passes drop every table as early as possible.
    ledger.sweep(1);
    ledger.sweep(1);
    ledger.check_all();

    // No session expires, and ledgers that differ only in the sessions' counters are equivalent.
    ledger.sessions = sessions;
    outcome
}

fn drain(ledger: &mut Ledger, session: SessionId, approved: &TokensByKey) -> Tokens {
    let mut rival = Holder::new(session);
    rival.request_lease(ledger, Request::Acquire, approved);
    let tokens = rival.spend_all();
    rival.request_lease(ledger, Request::Return, approved);
    tokens
}

/// Ignores when a bucket was last stored, and when the tables began. The sweep has taken every bucket through
/// all tables.
fn fingerprint(mut ledger: Ledger) -> u64 {
    let now = ledger.cluster_time();
    ledger.default_buckets.advanced(&ledger.tables, KEY, now);
    if let Some(view) = ledger.shadow(KEY, now) {
        ledger.pages.set(KEY, view.bucket);
    }
    ledger.handover.iter_mut().for_each(|handover| handover.since = ClusterTime(0));
    ledger.tables.0.iter_mut().for_each(|table| table.from = ClusterTime(0));

    let mut digester = Digester::new();
    ledger.digest(&mut digester);
    let limits: Vec<_> = ledger.tables.0.iter().map(|table| table.configured(KEY)).collect();
    hash((digester.finish(), limits))
}
