//! Finds the keys that a violation concerns, and the requests that are charged to them.

use std::collections::{BTreeMap, BTreeSet};

use crate::history::event::{Charge, Event, Request, RequestEnd};
use crate::history::request::RequestNumber;
use crate::history::script::Script;
use crate::machine::clock::TrueNs;
use crate::revision::Revision;
use crate::revision::bucket::{Bucket, Requester, charged_keys};

#[derive(Default)]
pub struct KeyRequests<'e> {
    /// The key that the violation names, or else those of the request that it names.
    pub keys: BTreeSet<Bucket>,
    /// In the order in which they were sent.
    pub requests: Vec<RequestTrace<'e>>,
}

/// All events of one request.
pub struct RequestTrace<'e> {
    pub sent: TrueNs,
    pub request: &'e Request,
    /// The keys that any revision charges it to.
    keys: BTreeSet<Bucket>,
    pub script: Option<&'e Script>,
    pub charges: &'e [Charge],
    pub end: Option<(TrueNs, &'e RequestEnd)>,
}

impl<'e> KeyRequests<'e> {
    /// The keys of the violation `how`, with the requests that were sent by `until`.
    pub fn named_in(how: &str, events: &'e [(TrueNs, Event)], revisions: &[Revision], until: TrueNs) -> Self {
        let traces = traces(events, revisions);
        let number = named_request(how);

        let all_keys = BTreeSet::from_iter(traces.values().flat_map(|trace| &trace.keys));
        let named = all_keys.into_iter().filter(|key| has_name(how, &key.to_string()));
        let mut keys = BTreeSet::from_iter(named.cloned());
        if keys.is_empty()
            && let Some(trace) = number.and_then(|number| traces.get(&number))
        {
            keys.clone_from(&trace.keys);
        }

        let is_relevant = |trace: &RequestTrace<'_>| {
            Some(trace.request.number) == number || (trace.sent <= until && !trace.keys.is_disjoint(&keys))
        };
        let mut requests = Vec::from_iter(traces.into_values().filter(is_relevant));
        requests.sort_by_key(|trace| trace.sent);
        Self { keys, requests }
    }

    pub fn name(&self) -> String {
        if self.keys.is_empty() {
            return "the cluster".to_owned();
        }
        Vec::from_iter(self.keys.iter().map(Bucket::to_string)).join(", ")
    }
}

fn traces<'e>(
    events: &'e [(TrueNs, Event)],
    revisions: &[Revision],
) -> BTreeMap<RequestNumber, RequestTrace<'e>> {
    let mut traces = BTreeMap::new();
    for (at, event) in events {
        if let Event::RequestSent(request) = event {
            let keys = keys_of(request, revisions);
            let trace = RequestTrace { sent: *at, request, keys, script: None, charges: &[], end: None };
            traces.insert(request.number, trace);
        }

        let (Event::Scripted { number, .. }
        | Event::Arrived { number, .. }
        | Event::RequestEnded { number, .. }) = event
        else {
            continue;
        };
        let Some(trace) = traces.get_mut(number) else { continue };
        match event {
            Event::Scripted { script, .. } => trace.script = Some(script),
            Event::Arrived { charges, .. } => trace.charges = charges,
            Event::RequestEnded { end, .. } => trace.end = Some((*at, end)),
            _ => {}
        }
    }
    traces
}

fn keys_of(request: &Request, revisions: &[Revision]) -> BTreeSet<Bucket> {
    let requester = Requester::of(request, revisions);
    let mut keys = BTreeSet::new();
    for revision in revisions {
        if let Some(route) = revision.takes(&request.route) {
            keys.extend(charged_keys(revision, route, &requester).into_iter().map(|(key, ..)| key));
        }
    }
    keys
}

/// The number after the first "request" that has one.
fn named_request(how: &str) -> Option<RequestNumber> {
    let number = |rest: &str| rest.split(|letter: char| !letter.is_ascii_digit()).next()?.parse().ok();
    how.split("request ").skip(1).find_map(number)
}

/// Whether `name` occurs in `text`, and not as a part of a longer name.
fn has_name(text: &str, name: &str) -> bool {
    let is_of_name = |letter: char| letter.is_alphanumeric() || letter == '-' || letter == '_';
    text.match_indices(name).any(|(start, _)| {
        !text[..start].ends_with(is_of_name) && !text[start + name.len()..].starts_with(is_of_name)
    })
}
