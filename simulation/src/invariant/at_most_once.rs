//! At-most-once delivery: a non-idempotent request reaches upstreams at most once, an idempotent one at most
//! twice, and a safe one at most four times. A call of a language model is sent once for each of its models.
//!
//! Source: RFC 9110 section 9.2.2. The gateway retries a request without a body over a new connection if an
//! idle connection turns out to be closed, and a safe one at two other endpoints.
//!
//! The attempts of a request with an `Idempotency-Key` count together, whatever their credentials. None is
//! told to use a new key, and the response goes to no other request and to only one unverified credential.

use std::collections::{BTreeMap, BTreeSet};

use super::{Invariant, Verdict};
use crate::history::event::{Event, Request, RequestEnd};
use crate::history::recorder::Counts;
use crate::history::request::RequestNumber;
use crate::machine::clock::TrueNs;
use crate::revision::Revision;

#[derive(Default)]
pub struct AtMostOnce {
    /// How often it may reach an upstream, and how often it has.
    sent: BTreeMap<RequestNumber, (u32, u32)>,
    again: u64,
    /// Routes with `idempotent: true`, whose requests count as safe.
    idempotent_routes: BTreeSet<String>,
    /// The attempts that `retries_max` and `hedge_after` allow beyond the defaults.
    extra_attempts: u32,
    hedged_routes: BTreeSet<String>,
    may_be_hedged: BTreeSet<RequestNumber>,
    hedged: u64,
    /// The unverified credential that has received the upstream's response to each request.
    recipients: BTreeMap<RequestNumber, &'static str>,
}

impl AtMostOnce {
    pub fn new(revisions: &[Revision]) -> Self {
        let routes = || revisions.iter().flat_map(|revision| &revision.document.routes);
        let upstreams = revisions.iter().flat_map(|revision| &revision.document.upstreams);
        let extra_retries =
            upstreams.map(|upstream| upstream.retries_max.saturating_sub(2)).max().unwrap_or(0);
        Self {
            idempotent_routes: routes()
                .filter(|route| route.idempotent)
                .map(|route| route.name.to_string())
                .collect(),
            extra_attempts: extra_retries + u32::from(routes().any(|route| route.hedge_after.is_some())),
            hedged_routes: routes()
                .filter(|route| route.hedge_after.is_some())
                .map(|route| route.name.to_string())
                .collect(),
            ..Self::default()
        }
    }

    fn attempts_max(&self, request: &Request) -> u32 {
        match (request.idempotent, request.route.method.as_str()) {
            (true, "GET" | "HEAD" | "OPTIONS") => 4 + self.extra_attempts,
            _ if self.idempotent_routes.contains(&request.route.route) => 4 + self.extra_attempts,
            (true, _) => 2,
            (false, _) => 1,
        }
    }

    fn observe_attempt(
        &mut self,
        number: RequestNumber,
        unverified_credential: Option<&'static str>,
        end: &RequestEnd,
    ) -> Verdict {
        let RequestEnd::Responded { echo, why, .. } = end else { return Ok(()) };
        if why == "idempotency-key-reused" {
            return Err(format!("request {number} was told to use a new key, which would execute it again"));
        }

        let Some(echo) = *echo else { return Ok(()) };
        if echo != number {
            return Err(format!("request {number} got the response to request {echo}"));
        }
        if let Some(credential) = unverified_credential
            && *self.recipients.entry(number).or_insert(credential) != credential
        {
            return Err(format!("the response to request {number} went to two credentials"));
        }
        Ok(())
    }
}

impl Invariant for AtMostOnce {
    fn name(&self) -> &'static str {
        "once"
    }

    fn observe(&mut self, _: TrueNs, event: &Event) -> Verdict {
        match event {
            Event::RequestSent(request) => {
                let most = self.attempts_max(request);
                self.sent.insert(request.number, (most, 0));
                if self.hedged_routes.contains(&request.route.route) {
                    self.may_be_hedged.insert(request.number);
                }
            }
            Event::Scripted { number, script } => {
                if let Some((most, _)) = self.sent.get_mut(number)
                    && let Some(call) = script.call()
                {
                    *most = u32::try_from(call.candidates.len()).expect("a small number").max(*most);
                }
            }
            Event::AttemptAnswered { number, unverified_credential, end } => {
                return self.observe_attempt(*number, *unverified_credential, end);
            }
            Event::Arrived { number, upstream, .. } => {
                let (most, count) = self.sent.entry(*number).or_insert((1, 0));
                *count += 1;
                self.again += u64::from(*count > 1);
                self.hedged += u64::from(*count == 2 && self.may_be_hedged.contains(number));

                if count > most {
                    return Err(format!(
                        "request {number} reached {upstream} {count} times, expected at most {most}"
                    ));
                }
            }
            _ => {}
        }
        Ok(())
    }

    fn counts(&self) -> Counts {
        Counts::from([
            ("requests sent to an upstream again".to_owned(), self.again),
            ("requests hedged or retried on a hedging route".to_owned(), self.hedged),
        ])
    }
}

#[cfg(test)]
mod tests {
    use super::super::testing::{check, reached, sent};
    use super::*;
    use crate::history::request::Token;

    #[test]
    fn a_repeated_post_is_detected() {
        let once = [sent(1, Token::Good), reached(1, "first")];
        assert_eq!(check(&mut AtMostOnce::default(), &once), Ok(()));
        let twice = [sent(1, Token::Good), reached(1, "first"), reached(1, "first")];
        assert!(check(&mut AtMostOnce::default(), &twice).is_err());
    }

    #[test]
    fn a_replay_to_another_caller_and_a_request_for_a_new_key_are_detected() {
        let attempt = |credential, echo, why: &str| Event::AttemptAnswered {
            number: 1,
            unverified_credential: Some(credential),
            end: RequestEnd::Responded { status: 200, echo, why: why.to_owned() },
        };
        for (retry, holds) in [
            (attempt("first", Some(1), ""), true),
            (attempt("renewed", None, "outcome-unknown"), true),
            (attempt("renewed", Some(1), ""), false),
            (attempt("first", Some(2), ""), false),
            (attempt("renewed", None, "idempotency-key-reused"), false),
        ] {
            let verdict = check(&mut AtMostOnce::default(), &[attempt("first", Some(1), ""), retry]);
            assert_eq!(verdict.is_ok(), holds, "{verdict:?}");
        }
    }
}
