//! An operator as protocol 3 stores it: an API key named `operator.NAME`, with the scopes `role ROLE`,
//! `team TEAM` and `with CREDENTIAL`. Real scopes contain no space. This form is released, and decoding it is
//! part of applying the log, so neither direction may change.

use config::ids::{IssuerName, TeamName};

use super::{ApiKey, ExternalCredential, Operator, OperatorName, Role};

const ROLE: &str = "role ";
const TEAM: &str = "team ";
const WITH: &str = "with ";

pub(super) fn encode(operator: &Operator) -> ApiKey {
    let role = format!("{ROLE}{}", operator.role);
    let team = operator.team.as_ref().map(|team| format!("{TEAM}{team}"));
    let external = operator.external.as_ref().map(|external| format!("{WITH}{external}"));
    ApiKey {
        name: operator.name.0.clone(),
        tenant: None,
        scopes: std::iter::once(role).chain(team).chain(external).collect(),
        created: operator.created,
        expires: operator.expires,
        hash: operator.hash,
        replaced: None,
        last_used: None,
    }
}

/// `None` for an ordinary API key. Also for a malformed operator, which must not log in with fewer
/// restrictions.
pub(super) fn decode(key: &ApiKey) -> Option<Operator> {
    let role = key.operator().and(key.scopes.first())?.strip_prefix(ROLE)?;
    let scope = |prefix: &str| key.scopes.iter().find_map(|scope| scope.strip_prefix(prefix));
    let external = match scope(WITH) {
        Some(external) => Some(decode_credential(external)?),
        None => None,
    };
    Some(Operator {
        name: OperatorName(key.name.clone()),
        role: [Role::Viewer, Role::Operator, Role::Owner].into_iter().find(|known| known.as_str() == role)?,
        team: scope(TEAM).map(TeamName::parse).transpose().ok()?,
        external,
        hash: key.hash,
        created: key.created,
        expires: key.expires,
    })
}

fn decode_credential(encoded: &str) -> Option<ExternalCredential> {
    if let Some(name) = encoded.strip_prefix("certificate ") {
        return Some(ExternalCredential::Certificate(name.to_owned()));
    }
    let (issuer, claim) = encoded.strip_prefix("issuer ")?.split_once(' ')?;
    let (claim, value) = claim.split_once('=')?;
    let issuer = IssuerName::parse(issuer).ok()?;
    Some(ExternalCredential::Claim { issuer, claim: claim.to_owned(), value: value.to_owned() })
}
