//! Which buckets a request is charged to, derived from the gateway configuration and the client alone. The
//! gateway's own bucket keys are not used: a bug that gave a tenant a second bucket would also produce a
//! second key.

use std::fmt;
use std::net::Ipv4Addr;

use config::access::IdentityPart;
use config::cost::Cost;
use config::quota::{KeyPart, Limit, Quota, QuotaKind};
use config::route::Route;
use http::HeaderMap;

use crate::history::event::Request;
use crate::history::request::Token;
use crate::revision::access::Credential;
use crate::revision::expressions::Evaluation;
use crate::revision::{Revision, access};
use crate::setup::client::ClientPlan;

/// One key of a quota: a bucket, or the account of each period. A revision that changes the quota's key has
/// different buckets.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Bucket {
    pub quota: String,
    /// The parts of the quota's key, with this bucket's values.
    pub key: Vec<(KeyPart, String)>,
}

/// The attributes of a client that quota keys use.
#[derive(Clone, Debug)]
pub struct Requester<'a> {
    pub tenant: &'a str,
    pub client: &'a str,
    pub credential: Option<Credential>,
    /// Whether it leaves its credential out.
    pub is_anonymous: bool,
    pub address: Ipv4Addr,
    /// The entry of `models` that it calls, or empty.
    pub model: String,
    /// The headers of one request. With `None`, every quota applies, and a computed cost is its `max`.
    pub headers: Option<&'a HeaderMap>,
}

impl<'a> Requester<'a> {
    /// The client that sent a request in a run with these revisions.
    pub fn of(request: &'a Request, revisions: &[Revision]) -> Self {
        let credential = access::credential_sent(revisions, &request.route.route, Token::Good);
        Self {
            tenant: &request.tenant,
            client: &request.client,
            credential,
            is_anonymous: request.token == Token::None,
            address: request.from,
            model: request.route.model.clone(),
            headers: Some(&request.route.headers),
        }
    }

    /// The client with this index in a plan with these revisions.
    pub fn of_client(client: &'a ClientPlan, index: usize, revisions: &[Revision]) -> Self {
        let credential = access::credential_sent(revisions, &client.route, Token::Good);
        Self {
            tenant: &client.tenant,
            client: client.name(),
            credential,
            is_anonymous: client.token == Token::None,
            address: client.address(index),
            model: model_of(client, revisions).unwrap_or_default(),
            headers: None,
        }
    }

    /// The client that quotas charge, and what authenticates it.
    fn client_and_origin(&self, revision: &Revision) -> String {
        match &self.credential {
            Some(Credential::ApiKey { .. }) => {
                format!("{} (api-key)", access::api_key_name(self.tenant, self.client, true))
            }
            Some(Credential::Token(claims)) => {
                let issuer = revision.document.issuers.iter().find(|issuer| issuer.issuer == claims.issuer);
                format!("{} ({})", self.client, issuer.map_or("", |issuer| issuer.name.as_str()))
            }
            Some(Credential::Session(session)) => format!("{} ({})", self.client, session.issuer),
            None => self.client.to_owned(),
        }
    }
}

fn model_of(client: &ClientPlan, revisions: &[Revision]) -> Option<String> {
    let (revision, route) = super::first_with(revisions, &client.route)?;
    Some(revision.called_model(route, client.model())?.name.to_string())
}

/// The expected charge to one bucket.
#[derive(Clone, Debug)]
pub struct ExpectedCharge<'e> {
    pub bucket: Bucket,
    pub quota: &'e Quota,
    /// Tokens.
    pub cost: u64,
}

/// What a client's request costs in the plain quotas of a route.
pub fn expected_charges<'e>(
    revision: &'e Revision,
    route: &'e Route,
    requester: &Requester<'_>,
) -> Vec<ExpectedCharge<'e>> {
    let plain = charged_keys(revision, route, requester)
        .into_iter()
        .filter(|(key, ..)| revision.is_plain(&key.quota));
    plain
        .filter_map(|(bucket, quota, cost)| Some(ExpectedCharge { bucket, quota, cost: cost.to_whole()? }))
        .collect()
}

/// The keys that a client's request is charged to, in quotas of every kind. A computed cost is returned
/// as a fixed one.
pub fn charged_keys<'e>(
    revision: &'e Revision,
    route: &'e Route,
    requester: &Requester<'_>,
) -> Vec<(Bucket, &'e Quota, Cost)> {
    let evaluation = requester.headers.map(|headers| Evaluation { route, headers });
    let is_rejected = evaluation.is_some_and(|evaluation| !evaluation.passes(revision));
    let is_anonymous = requester.is_anonymous && route.access.is_optional();
    let identity_header = |name: &String| match route.access.credentials()?.identity_headers.get(name)? {
        _ if is_anonymous => None,
        IdentityPart::Tenant => Some(requester.tenant.to_owned()),
        IdentityPart::Client => Some(requester.client_and_origin(revision)),
        _ => None,
    };
    let value = |part: &KeyPart| match part {
        KeyPart::Tenant => requester.tenant.to_owned(),
        KeyPart::Client => requester.client_and_origin(revision),
        KeyPart::Model => requester.model.clone(),
        KeyPart::Route => route.name.to_string(),
        KeyPart::Address => requester.address.to_string(),
        // Simulated clients have no claims and headers of their own.
        KeyPart::Header(name) => identity_header(name).unwrap_or_default(),
        KeyPart::Claim(_) => String::new(),
        KeyPart::Value(name) => evaluation.and_then(|it| it.key(name).ok()).unwrap_or_default().to_owned(),
    };

    let mut keys = Vec::new();
    for charge in &route.charges {
        let Some(quota) = revision.quota(charge.quota.as_str()) else { continue };
        let lacks_identity = is_anonymous && quota.key.iter().any(KeyPart::is_authenticated);
        if lacks_identity || revision.exempts(charge.quota.as_str(), requester.tenant) {
            continue;
        }

        // Only a rate limit that precedes authentication also precedes the rules.
        if is_rejected && !(quota.kind() == QuotaKind::Rate && quota.is_pre_auth()) {
            continue;
        }

        let cost = match (evaluation, &charge.cost) {
            (Some(evaluation), _) => evaluation.cost(charge, quota).ok().flatten(),
            (None, Cost::Computed(computed)) => Some(Cost::Fixed(computed.max)),
            (None, cost) => Some(cost.clone()),
        };
        let Some(cost) = cost else { continue };

        let key = quota.key.iter().map(|part| (part.clone(), value(part))).collect();
        keys.push((Bucket { quota: quota.name.to_string(), key }, quota, cost));
    }
    keys
}

impl Bucket {
    /// `None` if the quota is not keyed by tenant.
    pub fn tenant(&self) -> Option<&str> {
        self.key.iter().find(|(part, _)| *part == KeyPart::Tenant).map(|(_, tenant)| tenant.as_str())
    }

    /// Its limit in a revision, or `None` if the revision has no such quota.
    pub fn limit(&self, revision: &Revision) -> Option<Limit> {
        let quota = revision.quota(&self.quota)?;
        let same = quota.key.iter().eq(self.key.iter().map(|(part, _)| part));
        if same { revision.limit(&self.quota, self.tenant().unwrap_or_default()) } else { None }
    }
}

impl fmt::Display for Bucket {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let values: Vec<&str> = self.key.iter().map(|(_, value)| value.as_str()).collect();
        let owner = if values.is_empty() { "all".to_owned() } else { values.join(" and ") };
        write!(f, "{} of {owner}", self.quota)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TEXT: &str = "
upstreams: {a: {endpoints: [\"http://a.example\"]}}
issuers:
  dev: {issuer: i, audiences: [q], keys: [{kid: dev, algorithm: HS256, secret: {file: dev.secret}}]}
quotas:
  per-app: {key: [tenant, client], limit: 10/s}
  per-address: {key: address, limit: 20/s}
tenants: {acme: {limits: {per-app: 3/s}}}
routes:
  - {name: a, match: {path: /a}, upstream: a, access: {issuers: [dev]}, \
     quotas: [{quota: per-app, cost: 2}, per-address]}
";

    #[test]
    fn buckets_follow_from_the_client() {
        let revision = Revision::parse("text", TEXT).unwrap_or_else(|why| panic!("{why}"));
        let requester = Requester {
            tenant: "acme",
            client: "app",
            credential: revision.claims(&revision.document.routes[0]).map(Credential::Token),
            is_anonymous: false,
            address: [127, 0, 0, 41].into(),
            model: String::new(),
            headers: None,
        };

        let charges = expected_charges(&revision, &revision.document.routes[0], &requester);

        let found: Vec<(String, u64, String)> = charges
            .iter()
            .map(|charge| {
                let limit = charge.bucket.limit(&revision).expect("it has the quota");
                (charge.bucket.to_string(), charge.cost, limit.to_string())
            })
            .collect();
        let found: Vec<(&str, u64, &str)> =
            found.iter().map(|(bucket, cost, limit)| (bucket.as_str(), *cost, limit.as_str())).collect();
        assert_eq!(
            found,
            [("per-app of acme and app (dev)", 2, "3/s"), ("per-address of 127.0.0.41", 1, "20/s")]
        );

        // and a quota with another key has other buckets
        let other = TEXT.replace("key: [tenant, client]", "key: tenant");
        let other = Revision::parse("other", &other).unwrap_or_else(|why| panic!("{why}"));
        assert_eq!(charges[0].bucket.limit(&other), None);
    }
}
