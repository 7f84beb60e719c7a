//! A valid token never gets 401, and a request that needs no token never fails because of a missing key or
//! contract.
//!
//! A node that lacks a key responds with 503, since a 401 would make clients discard valid tokens. Checked
//! for requests that all revisions admit, with or without a token. A newly published key counts from a while
//! after any node has accepted it: all nodes have it by then, even if the provider fails.

use std::collections::{BTreeMap, BTreeSet};

use config::route::{Access, Route};

use super::{Invariant, Verdict};
use crate::history::event::{Event, Request, RequestEnd};
use crate::history::recorder::Counts;
use crate::history::request::{RequestNumber, Target, Token};
use crate::machine::addresses::HostNumber;
use crate::machine::clock::{MS_NS, TrueNs};
use crate::plan::Plan;
use crate::revision::Revision;
use crate::revision::access;

pub struct ValidTokens {
    gateway: Vec<Revision>,
    /// The forbidden response of each request in flight, and its tenant.
    open: BTreeMap<RequestNumber, (Never, String)>,
    /// Tenants whose tokens are revoked, or about to be.
    revoked: BTreeSet<String>,
    /// The newest key that any node has accepted, and when it was first accepted.
    known: (u64, TrueNs),
    /// Keys of open requests, if an identity provider publishes them.
    published: BTreeMap<RequestNumber, u64>,
    incomplete: u64,
}

/// The first key is known before the first client comes.
const FIRST_KEY: u64 = 1;
/// A node that has missed updates for this long knows that its view is stale.
const HEARD_WITHIN_NS: TrueNs = 5_000 * MS_NS;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Never {
    /// 401.
    Unauthorized,
    /// The node lacks part of the configuration.
    Incomplete,
}

/// The problem type of [`Never::Incomplete`].
const INCOMPLETE: &str = "incomplete-configuration";

impl ValidTokens {
    pub fn new(plan: &Plan) -> Self {
        Self {
            gateway: plan.setup.gateway.clone(),
            open: BTreeMap::new(),
            revoked: BTreeSet::new(),
            known: (FIRST_KEY, 0),
            published: BTreeMap::new(),
            incomplete: 0,
        }
    }

    fn never(&self, target: &Target, token: Token) -> Option<Never> {
        let credential = access::credential_sent(&self.gateway, &target.route, token);
        let all = |holds: &dyn Fn(&Revision, &Route) -> bool| {
            self.gateway
                .iter()
                .all(|revision| revision.takes(target).is_some_and(|route| holds(revision, route)))
        };
        if all(&|_, route| route.access == Access::Public) {
            Some(Never::Incomplete)
        } else if matches!(token, Token::Good | Token::None)
            && all(&|revision, route| revision.admits(route, token, credential.as_ref()))
        {
            Some(Never::Unauthorized)
        } else {
            None
        }
    }

    fn request_sent(&mut self, at: TrueNs, request: &Request) {
        let (newest, since) = self.known;
        let is_known = request.key <= FIRST_KEY
            || request.key < newest
            || (request.key == newest && at > since + HEARD_WITHIN_NS);
        if is_known && let Some(never) = self.never(&request.route, request.token) {
            self.open.insert(request.number, (never, request.tenant.clone()));
        }

        if request.key > newest {
            self.published.insert(request.number, request.key);
        }
    }

    fn request_ended(&mut self, number: RequestNumber, node: HostNumber, end: &RequestEnd) -> Verdict {
        self.published.remove(&number);
        let open = self.open.remove(&number);
        let RequestEnd::Responded { status, why, .. } = end else { return Ok(()) };
        self.incomplete += u64::from(why == INCOMPLETE);

        let Some((never, tenant)) = open else { return Ok(()) };
        if self.revoked.contains(&tenant) {
            return Ok(());
        }

        match never {
            Never::Unauthorized if *status == 401 => {
                Err(format!("request {number} had a valid token, but got 401 from node {node}"))
            }
            Never::Incomplete if why == INCOMPLETE => Err(format!(
                "request {number} needs no token, but node {node} lacked a part of the \
                 configuration for it"
            )),
            _ => Ok(()),
        }
    }
}

impl Invariant for ValidTokens {
    fn name(&self) -> &'static str {
        "tokens"
    }

    fn observe(&mut self, at: TrueNs, event: &Event) -> Verdict {
        match event {
            Event::RequestSent(request) => self.request_sent(at, request),
            // A node has accepted the request's key.
            Event::Arrived { number, .. } => {
                if let Some(key) = self.published.remove(number).filter(|key| *key > self.known.0) {
                    self.known = (key, at);
                }
            }
            Event::RequestEnded { number, node, end } => return self.request_ended(*number, *node, end),
            Event::RevocationSent { tenant } => {
                self.revoked.insert(tenant.clone());
            }
            _ => {}
        }
        Ok(())
    }

    fn counts(&self) -> Counts {
        Counts::from([("requests that a node lacked a key for".to_owned(), self.incomplete)])
    }
}

#[cfg(test)]
mod tests {
    use super::super::testing::{check, reached, responded, sent};
    use super::*;
    use crate::history::event::Request;

    #[test]
    fn a_401_for_a_valid_token_is_detected() {
        let plan = Plan::draw(1, Some(3), 9_000, &[]);
        let check = |events: &[Event]| check(&mut ValidTokens::new(&plan), events);
        assert_eq!(check(&[sent(1, Token::Good), responded(1, 503, None)]), Ok(()));
        assert_eq!(check(&[sent(1, Token::Forged), responded(1, 401, None)]), Ok(()));
        assert!(check(&[sent(1, Token::Good), responded(1, 401, None)]).is_err());
    }

    #[test]
    fn a_new_key_counts_once_it_was_accepted() {
        let plan = Plan::draw(1, Some(3), 9_000, &[]);
        let with_key = |number, key| {
            let Event::RequestSent(request) = sent(number, Token::Good) else { unreachable!("it was sent") };
            Event::RequestSent(Request { key, ..request })
        };
        let first = with_key(1, 2);
        let late = HEARD_WITHIN_NS + 2 * MS_NS;
        let check = |accepted: &[Event], at: TrueNs| {
            let mut invariant = ValidTokens::new(&plan);
            invariant.observe(0, &first)?;
            accepted.iter().try_for_each(|event| invariant.observe(1, event))?;
            invariant.observe(at, &with_key(2, 2))?;
            invariant.observe(at, &responded(2, 401, None))
        };
        assert_eq!(check(&[], late), Ok(()));
        assert_eq!(check(&[reached(1, "first")], MS_NS), Ok(()), "another node may not know it yet");
        assert!(check(&[reached(1, "first")], late).is_err());
    }

    #[test]
    fn a_public_route_has_no_keys_to_miss() {
        let plan = Plan::draw(1, Some(3), 9_000, &[]);
        let Event::RequestSent(request) = sent(1, Token::None) else { unreachable!("it was sent") };
        let outcome = |route: &str| {
            let target =
                plan.setup.gateway[0].target(route, None).expect("a route").expect("a request for it");
            let request = crate::history::event::Request { route: target.into(), ..request.clone() };
            let end = RequestEnd::Responded { status: 503, echo: None, why: INCOMPLETE.to_owned() };
            check(
                &mut ValidTokens::new(&plan),
                &[Event::RequestSent(request), Event::RequestEnded { number: 1, node: 1, end }],
            )
        };
        assert!(outcome("open").is_err());
        assert_eq!(outcome("orders"), Ok(()));
    }
}
