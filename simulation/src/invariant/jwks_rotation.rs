//! JWKS rotation: an identity provider's new key is accepted soon, and no client can make the cluster fetch
//! the JWKS often.
//!
//! A token with a new key is accepted within one refresh interval, unless another fault interferes. Source:
//! `docs/guides/jwt.md`.

use std::collections::BTreeMap;

use super::{Invariant, Verdict};
use crate::history::event::{Event, Request, RequestEnd};
use crate::history::recorder::Counts;
use crate::history::request::{RequestNumber, Token};
use crate::machine::addresses::HostNumber;
use crate::machine::clock::{MS_NS, TrueNs};
use crate::plan::Plan;
use crate::revision::Revision;
use crate::revision::access;

/// 10 s by the node's clock, which may run faster than true time.
const FETCH_INTERVAL_NS_MIN: TrueNs = 7_000 * MS_NS;
/// The next fetch comes after 10 s, and then the keys are replicated.
const KNOWN_WITHIN_NS: TrueNs = 13_000 * MS_NS;

pub struct JwksRotation {
    gateway: Vec<Revision>,
    /// When the provider added its last key, or a fault started or ended.
    last_change: TrueNs,
    /// The number of active faults.
    faults: usize,
    /// Requests with a valid token whose key nodes must know by now.
    checked: BTreeMap<RequestNumber, u64>,
    fetched: BTreeMap<(HostNumber, String), TrueNs>,
    is_applying: bool,
    count: u64,
}

impl JwksRotation {
    pub fn new(plan: &Plan) -> Self {
        Self {
            gateway: plan.setup.gateway.clone(),
            last_change: 0,
            faults: 0,
            checked: BTreeMap::new(),
            fetched: BTreeMap::new(),
            is_applying: false,
            count: 0,
        }
    }

    /// Whether the request has a valid token, whose published key every node must know by now.
    fn must_know_key(&self, at: TrueNs, request: &Request) -> bool {
        request.key > 0
            && request.token == Token::Good
            && self.faults == 0
            && at > self.last_change + KNOWN_WITHIN_NS
            && self.admits(request)
    }

    /// Whether all revisions authorize this request's token.
    fn admits(&self, request: &Request) -> bool {
        let credential = access::credential_sent(&self.gateway, &request.route.route, request.token);
        self.gateway.iter().all(|revision| {
            let route = revision.takes(&request.route);
            route.is_some_and(|route| revision.admits(route, request.token, credential.as_ref()))
        })
    }
}

impl Invariant for JwksRotation {
    fn name(&self) -> &'static str {
        "keys"
    }

    fn observe(&mut self, at: TrueNs, event: &Event) -> Verdict {
        match event {
            Event::FaultBegan(_) => {
                self.last_change = at;
                self.faults += 1;
            }
            Event::FaultEnded(_) => {
                self.last_change = at;
                self.faults = self.faults.saturating_sub(1);
            }
            Event::ProcessEnded { .. } | Event::DiskFailed { .. } | Event::Panicked { .. } => {
                self.last_change = at;
            }
            Event::ProcessStarted { host, .. } => {
                self.last_change = at;
                self.fetched.retain(|(node, _), _| node != host);
            }
            // Applying a configuration may fetch the JWKS of an issuer that is new to the receiving node.
            Event::RevisionSent { .. } | Event::TrialSent { .. } => self.is_applying = true,
            Event::RevisionActivated { .. } | Event::TrialActivated { .. } => {
                self.is_applying = false;
                self.fetched.clear();
            }
            Event::JwksFetched { node, issuer } => {
                let before = self.fetched.insert((*node, issuer.clone()), at);
                if !self.is_applying && before.is_some_and(|before| at < before + FETCH_INTERVAL_NS_MIN) {
                    return Err(format!("node {node} fetched the JWKS of {issuer} twice within 7 s"));
                }
            }
            Event::RequestSent(request) if self.must_know_key(at, request) => {
                self.checked.insert(request.number, request.key);
            }
            Event::RequestEnded { number, node, end } => {
                let Some(key) = self.checked.remove(number) else { return Ok(()) };
                self.count += u64::from(key > 1);

                if matches!(end, RequestEnd::Responded { status: 401, .. }) {
                    return Err(format!(
                        "node {node} does not know key {key} of the identity provider, which has published \
                         it for 13 s"
                    ));
                }
            }
            _ => {}
        }
        Ok(())
    }

    fn counts(&self) -> Counts {
        Counts::from([("requests with a new key that must be known".to_owned(), self.count)])
    }
}

#[cfg(test)]
mod tests {
    use super::super::testing::{responded, sent};
    use super::*;

    const S: TrueNs = 1_000 * MS_NS;

    fn check(events: &[(TrueNs, Event)]) -> Verdict {
        let mut invariant = JwksRotation::new(&Plan::draw(1, Some(3), 9_000, &[]));
        events.iter().try_for_each(|(at, event)| invariant.observe(*at, event))
    }

    #[test]
    fn a_new_key_that_stays_unknown_is_detected() {
        let Event::RequestSent(request) = sent(1, Token::Good) else { unreachable!("it was sent") };
        let sent = Event::RequestSent(Request { key: 2, ..request });
        let began = |at| (at, Event::FaultBegan("at 1s new-key".to_owned()));
        let ended = |at| (at, Event::FaultEnded("new-key".to_owned()));
        let refused = (30 * S, responded(1, 401, None));
        assert_eq!(check(&[began(S), ended(S), (9 * S, sent.clone()), refused.clone()]), Ok(()));
        assert_eq!(
            check(&[began(S), (20 * S, sent.clone()), refused.clone()]),
            Ok(()),
            "something else fails"
        );
        assert!(check(&[began(S), ended(S), (20 * S, sent), refused]).is_err());
    }

    #[test]
    fn too_frequent_jwks_fetches_are_detected() {
        let fetched = |at, node| (at, Event::JwksFetched { node, issuer: "people".to_owned() });
        let applied = [
            (0, Event::RevisionSent { revision: 0 }),
            fetched(0, 1),
            fetched(S, 1),
            (S, Event::RevisionActivated { revision: 0, cluster_revision: 1 }),
        ];
        assert_eq!(check(&[&applied[..], &[fetched(2 * S, 1)]].concat()), Ok(()));
        assert_eq!(check(&[fetched(0, 1), fetched(S, 2), fetched(10 * S, 1)]), Ok(()));
        assert!(check(&[fetched(0, 1), fetched(5 * S, 1)]).is_err());
    }
}
