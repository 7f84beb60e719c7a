//! The keys and retries of a client whose route has `idempotency_keys`.

use std::time::Duration;

use config::route::Route;
use hyper::Request;
use hyper::header::{AUTHORIZATION, HeaderValue};

use super::{Behaviour, Client, Kind};
use crate::history::event::{Event, RequestEnd};
use crate::history::request::RequestNumber;
use crate::machine::addresses::HostNumber;
use crate::revision::access::Credential;
use crate::setup::client::ClientPlan;
use crate::simulated_cluster::bodies::Body;
use crate::simulated_cluster::http::token;

/// Problem types after which a request is sent again.
const NOT_FINAL: [&str; 4] =
    ["request-under-way", "idempotency-undecided", "stale-view", "incomplete-configuration"];
const RETRY_INTERVAL: Duration = Duration::from_millis(250);

/// Which credential changes between the attempts of one request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Renewal {
    /// The token that the gateway verifies. An API key or a session stays the same.
    Verified,
    /// An `X-Auth-Token`, which only the upstream would verify.
    Unverified,
}

impl Renewal {
    pub fn of(client: &ClientPlan, route: &Route) -> Option<Self> {
        if !client.renews_credential || route.idempotency_keys.is_none() {
            return None;
        }
        Some(if route.access.required().is_some() { Self::Verified } else { Self::Unverified })
    }
}

impl Client {
    /// With renewals, the key is as long as a UUID, and the verified tenants of one client all use the same
    /// keys.
    pub(super) fn idempotency_key(&self, number: RequestNumber, sent: u64) -> HeaderValue {
        let Behaviour { renewal, kind, tenants, .. } = &self.behaviour;
        let payment = match renewal {
            None => return number.into(),
            Some(Renewal::Verified) if *kind == Kind::Normal => (sent - 1) / tenants,
            Some(_) => sent,
        };
        HeaderValue::try_from(format!("{:016x}-{payment:019x}", self.number)).expect("it is ASCII")
    }

    /// Another valid token of the same caller, if the client renews its token.
    pub(super) fn renewed_token(&self, tenant: &str, client: &str, key: u64) -> Option<String> {
        let Behaviour {
            renewal: Some(Renewal::Verified), credential: Some(Credential::Token(claims)), ..
        } = &self.behaviour
        else {
            return None;
        };
        token(claims, tenant, client, self.behaviour.token, key, self.shared.start + Duration::from_secs(1))
    }

    /// Sends the same request to two nodes at once, and retries until one returns a final result.
    ///
    /// A client with renewals gives the second node another credential. It also ignores the first responses
    /// to every other request, so that retries reach completed records, some of them after a protocol switch.
    pub(super) async fn send_until_final(
        &self,
        node: HostNumber,
        number: RequestNumber,
        request: impl Fn() -> Request<Body>,
        renewed_token: Option<&str>,
    ) -> Result<RequestEnd, bool> {
        let nodes = self.shared.nodes();
        let first = nodes.iter().position(|other| *other == node).unwrap_or(0);
        let node_at = |turn: usize| nodes[(first + turn) % nodes.len()];
        let is_final = |end: &Result<RequestEnd, bool>| match end {
            Ok(RequestEnd::Responded { why, .. }) => !NOT_FINAL.contains(&why.as_str()),
            _ => false,
        };
        let ignored_turns = if self.behaviour.renewal.is_some() && number.is_multiple_of(2) { 2 } else { 0 };

        for turn in 1.. {
            let mut renewed = request();
            if let Some(token) = renewed_token {
                let value = HeaderValue::try_from(format!("Bearer {token}")).expect("a token is ASCII");
                renewed.headers_mut().insert(AUTHORIZATION, value);
            }

            let (one, other) = tokio::join!(
                self.attempt(node_at(turn - 1), number, request(), "first"),
                self.attempt(node_at(turn), number, renewed, "renewed")
            );
            if turn > ignored_turns
                && let Some(end) = [one, other].into_iter().find(is_final)
            {
                return end;
            }
            tokio::time::sleep(RETRY_INTERVAL).await;
        }
        unreachable!("the loop has no other end")
    }

    /// - `credential`: its `X-Auth-Token`, if the client sends one.
    async fn attempt(
        &self,
        node: HostNumber,
        number: RequestNumber,
        mut request: Request<Body>,
        credential: &'static str,
    ) -> Result<RequestEnd, bool> {
        let unverified_credential =
            (self.behaviour.renewal == Some(Renewal::Unverified)).then_some(credential);
        if let Some(credential) = unverified_credential {
            request.headers_mut().insert("x-auth-token", HeaderValue::from_static(credential));
        }

        let end = self.response(node, number, request).await?;
        if self.behaviour.renewal.is_some() {
            self.shared.recorder.record(Event::AttemptAnswered {
                number,
                unverified_credential,
                end: end.clone(),
            });
        }
        Ok(end)
    }
}
