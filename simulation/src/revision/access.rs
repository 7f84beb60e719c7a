//! Which requests a revision authorizes. Derived from the gateway configuration alone, so that a node that
//! accepts too much is detected.

use std::collections::BTreeSet;

use config::access::CredentialAccess;
use config::gateway::GatewayConfiguration;
use config::identity::Issuer;
use config::route::{Access, Route};

use crate::history::request::{Claims, Token};
use crate::machine::random::Random;
use crate::revision::{self, Revision, kids};

/// The most scopes that the admin API accepts for a key.
pub const API_KEY_SCOPES_MAX: usize = 64;

/// What a client authenticates with. A route that accepts both gets tokens.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Credential {
    Token(TokenClaims),
    /// An opaque token that an auth service or introspection verifies.
    Session(SessionClaims),
    /// A key with the scopes of all routes, or with none.
    ApiKey {
        has_scopes: bool,
    },
}

/// The claims of a token.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TokenClaims {
    pub kid: String,
    pub issuer: String,
    pub audience: String,
    /// The scopes that the route requires.
    pub scopes: Vec<String>,
    /// The custom claims that the route requires.
    pub custom: Claims,
    /// Whether the issuer uses the simulated identity provider's JWKS.
    pub is_published: bool,
}

/// The claims that a verifier returns for a session.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SessionClaims {
    /// The issuer's name.
    pub issuer: String,
    pub scopes: Vec<String>,
    pub custom: Claims,
}

/// The credential that a route's clients send. It is valid for the first revision that has the route; a later
/// revision may reject it.
pub fn credential_sent(revisions: &[Revision], route: &str, token: Token) -> Option<Credential> {
    let (revision, route) = revision::first_with(revisions, route)?;
    let lacks_scopes = token == Token::Unscoped && required_scopes(route).next().is_some();
    if has_only_api_keys(route) {
        return Some(Credential::ApiKey { has_scopes: !lacks_scopes });
    }

    let issuer = route.access.credentials().and_then(|access| access.issuers.first());
    if let Some(issuer) = issuer.filter(|issuer| revision.verifies_sessions(issuer.as_str())) {
        let scopes = if lacks_scopes { Vec::new() } else { required_scopes(route).cloned().collect() };
        let custom = required_claims(route);
        return Some(Credential::Session(SessionClaims { issuer: issuer.to_string(), scopes, custom }));
    }

    let mut claims = revision.claims(route)?;
    if lacks_scopes {
        claims.scopes.clear();
    }
    Some(Credential::Token(claims))
}

pub fn has_only_api_keys(route: &Route) -> bool {
    route.access.credentials().is_some_and(|access| access.issuers.is_empty())
}

/// The name of a client's API key, which is the client that quotas charge. Names are unique across tenants.
pub fn api_key_name(tenant: &str, client: &str, has_scopes: bool) -> String {
    format!("key-{:016x}", Random::new(has_scopes.into(), &format!("{tenant}\n{client}")).draw())
}

/// The scopes with which an API key can use every route.
pub fn api_key_scopes<'c>(
    configurations: impl IntoIterator<Item = &'c GatewayConfiguration>,
) -> BTreeSet<&'c String> {
    let routes = configurations.into_iter().flat_map(|configuration| &configuration.routes);
    routes
        .filter(|route| route.access.credentials().is_some_and(|access| access.api_keys))
        .flat_map(required_scopes)
        .collect()
}

fn required_scopes(route: &Route) -> impl Iterator<Item = &String> {
    route
        .access
        .credentials()
        .into_iter()
        .flat_map(|access| access.scopes.iter().chain(access.any_scope.first()))
}

/// The custom claims with which a token matches a route and has access to it.
pub fn required_claims(route: &Route) -> Claims {
    let mut claims = Claims::new();
    let for_access = route.access.credentials().into_iter().flat_map(|access| &access.claims);
    for (name, accepted) in route.matches.claims.iter().chain(for_access) {
        let values = claims.entry(name.clone()).or_default();
        if !values.iter().any(|value| accepted.contains(value)) {
            values.extend(accepted.first().cloned());
        }
    }
    claims
}

/// Whether `claims` has one of the accepted values of each required claim.
pub fn has_claims(claims: &Claims, required: &Claims) -> bool {
    required
        .iter()
        .all(|(name, accepted)| claims.get(name).into_iter().flatten().any(|it| accepted.contains(it)))
}

impl Revision {
    /// Claims that are valid for a route, or for another route if it is public. `None` if its issuer
    /// signs no tokens.
    pub fn claims(&self, route: &Route) -> Option<TokenClaims> {
        let issuers = &self.document.issuers;
        let issuer = match &route.access {
            Access::Credential(access) => {
                issuers.iter().find(|issuer| access.issuers.first() == Some(&issuer.name))?
            }
            Access::Public => issuers.iter().find(|issuer| !kids(issuer).is_empty())?,
        };
        Some(TokenClaims {
            kid: kids(issuer).into_iter().next()?,
            issuer: issuer.issuer.clone(),
            audience: issuer.audiences.first()?.clone(),
            scopes: required_scopes(route).cloned().collect(),
            custom: required_claims(route),
            is_published: issuer.has_published_keys(),
        })
    }

    /// Whether the route requires a credential, and its clients send tokens with this `iss`.
    pub fn sends_tokens_of(&self, route: &Route, iss: &str) -> bool {
        route.access.required().is_some() && self.claims(route).is_some_and(|claims| claims.issuer == iss)
    }

    /// Whether a route of this revision authorizes a client. `credential` describes what it sends, even if
    /// that is invalid.
    pub fn admits(&self, route: &Route, token: Token, credential: Option<&Credential>) -> bool {
        let Some(access) = route.access.credentials() else { return true };
        if !token.is_genuine() {
            return access.optional && token == Token::None;
        }
        match credential {
            Some(Credential::Token(claims)) => self.accepts(access, claims),
            Some(Credential::Session(session)) => {
                access.issuers.iter().any(|issuer| issuer.as_str() == session.issuer)
                    && self.verifies_sessions(&session.issuer)
                    && is_entitled(access, &session.scopes, &session.custom)
            }
            Some(Credential::ApiKey { has_scopes }) => {
                access.api_keys && (*has_scopes || required_scopes(route).next().is_none())
            }
            None => false,
        }
    }

    fn accepts(&self, access: &CredentialAccess, claims: &TokenClaims) -> bool {
        let has_signed = |issuer: &Issuer| {
            access.issuers.contains(&issuer.name)
                && issuer.issuer == claims.issuer
                && issuer.audiences.contains(&claims.audience)
                && kids(issuer).contains(&claims.kid)
        };
        self.document.issuers.iter().any(has_signed) && is_entitled(access, &claims.scopes, &claims.custom)
    }
}

/// Whether a caller has the scopes and claims that a route requires.
fn is_entitled(access: &CredentialAccess, scopes: &[String], claims: &Claims) -> bool {
    let has_scope = |scope: &String| scopes.contains(scope);
    access.scopes.iter().all(has_scope)
        && (access.any_scope.is_empty() || access.any_scope.iter().any(has_scope))
        && has_claims(claims, &access.claims)
}

#[cfg(test)]
mod tests {
    use super::*;

    const TEXT: &str = r#"
upstreams: {db: {endpoints: ["http://10.0.0.1:80"]}}
issuers:
  main: {issuer: https://id.example, audiences: [api], keys: [{kid: old, algorithm: HS256, secret: {file: a}}, {algorithm: HS256, secret: {file: b}}]}
  other: {issuer: https://other.example, audiences: [api], keys: [{kid: old, algorithm: HS256, secret: {file: a}}]}
routes:
  - {name: open, match: {path: /open}, upstream: db, access: public}
  - {name: orders, match: {path: /orders}, upstream: db, access: {issuers: [main], scopes: [a, b]}}
"#;

    /// Whether a second revision, which differs in one place, still admits tokens that are valid for the
    /// first.
    fn still_admits(route: &str, token: Token, from: &str, to: &str) -> bool {
        assert!(TEXT.contains(from), "{from}");
        let parse = |text: &str| Revision::parse("text", text).unwrap_or_else(|why| panic!("{why}"));
        let revisions = [parse(TEXT), parse(&TEXT.replacen(from, to, 1))];
        let claims = credential_sent(&revisions, route, token);
        let route = revisions[1].document.routes.iter().find(|held| held.name.as_str() == route);
        revisions[1].admits(route.expect("no route is renamed"), token, claims.as_ref())
    }

    #[test]
    fn a_token_is_good_for_as_long_as_its_key_its_issuer_and_its_scopes_are() {
        let orders = |from, to| still_admits("orders", Token::Good, from, to);
        assert!(orders("scopes: [a, b]", "scopes: [b]"));
        assert!(orders("issuers: [main]", "issuers: [other, main]"));
        // given a change that revokes access, then they are rejected
        for (from, to) in [
            ("scopes: [a, b]", "scopes: [a, b, c]"),
            ("issuers: [main]", "issuers: [other]"),
            ("{kid: old, algorithm: HS256, secret: {file: a}}, ", ""),
            ("audiences: [api]", "audiences: [web]"),
            ("https://id.example", "https://id-2.example"),
        ] {
            assert!(!orders(from, to), "{from} → {to}");
        }
    }

    #[test]
    fn an_optional_route_admits_a_missing_token_but_no_invalid_one() {
        let admits = |token| still_admits("orders", token, "scopes:", "optional: true, scopes:");
        assert!(admits(Token::None) && admits(Token::Good));
        assert!(!admits(Token::Forged) && !admits(Token::Expired) && !admits(Token::Unscoped));
    }

    #[test]
    fn invalid_and_unscoped_tokens_pass_only_public_routes() {
        for token in [Token::None, Token::Forged, Token::Expired, Token::Unscoped] {
            assert!(still_admits("open", token, "a, b", "a"));
            assert!(!still_admits("orders", token, "a, b", "a"), "{token:?}");
        }
        assert!(still_admits("orders", Token::Unscoped, "[a, b]", "[]"));
        assert!(!still_admits("open", Token::None, "access: public", "access: {issuers: [main]}"));
    }
}
