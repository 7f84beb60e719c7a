//! An operator as protocol 3 stores it: an API key named `operator.NAME`, with the scopes `role ROLE`,
//! `team TEAM` and `with CREDENTIAL`. Real scopes contain no space. This form is released, and decoding it is
//! part of applying the log, so it must not change.

use std::ops::Bound;

use config::ids::{IssuerName, KeyName, TeamName};

use super::OldRules;
use crate::keyring::operators::{ExternalCredential, Operator, OperatorName, Role};
use crate::keyring::{ApiKey, Keyring};

const ROLE: &str = "role ";
const TEAM: &str = "team ";
const WITH: &str = "with ";

impl OldRules {
    /// The record to store instead of a new API key that stands for an operator. A node that had not seen the
    /// switch to protocol 4 has still proposed such keys after it.
    pub fn operator_record_of(self, key: &ApiKey) -> Option<Operator> {
        if self.before_operator_records() { None } else { decode(key) }
    }
}

impl Keyring {
    /// Converts the API keys that stand for operators into records.
    pub(super) fn convert_operator_keys(&mut self) {
        let first = KeyName::parse(ApiKey::OPERATOR_PREFIX).expect("the prefix is a valid name");
        let keys = self.keys_from(Bound::Included(first)).take_while(|key| key.operator().is_some());
        let operators: Vec<Operator> = keys.filter_map(|key| decode(key)).collect();

        for operator in operators {
            self.api_keys.remove(&operator.name.0);
            self.operators.insert(operator);
        }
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
