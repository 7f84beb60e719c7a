//! Operators of the admin API: role, team and credential, for role-based access control (RBAC).

#[cfg(test)]
pub(crate) mod tests;

use std::cmp::Ordering;
use std::fmt;
use std::sync::Arc;

use config::ids::{IssuerName, KeyName, TeamName};
use serde::{Deserialize, Serialize};
use world::UnixMs;

use super::{ApiKey, KeyHash, Keyring, KeyringError};
use crate::digest::Digester;
use crate::paged::Paged;

const PAGES: usize = 1 << 10;

/// What an operator may do. Each role has the operations of the lower ones, in the order of [`Role::ALL`].
/// Variants are stored by position.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Role {
    /// Read-only access.
    #[default]
    Viewer,
    /// May change tenants, quotas, the configuration, API keys and revocations.
    Operator,
    /// May also change cluster membership and operators.
    Owner,
    /// May read, change tenant records, and grant and reset quota.
    Billing,
    /// May change tenants, their credit, and their API keys within [`Keyring::allowed_scopes`].
    Provisioner,
}

impl Role {
    /// Lowest first.
    pub const ALL: [Self; 5] = [Self::Viewer, Self::Billing, Self::Provisioner, Self::Operator, Self::Owner];

    fn rank(self) -> Option<usize> {
        Self::ALL.iter().position(|role| *role == self)
    }

    pub fn as_str(self) -> &'static str {
        match self {
            Self::Viewer => "viewer",
            Self::Operator => "operator",
            Self::Owner => "owner",
            Self::Billing => "billing",
            Self::Provisioner => "provisioner",
        }
    }
}

impl Ord for Role {
    fn cmp(&self, other: &Self) -> Ordering {
        self.rank().cmp(&other.rank())
    }
}

impl PartialOrd for Role {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl fmt::Display for Role {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

/// An operator's name: at most 55 bytes of `a-z`, `0-9`, `-`, `_` and `.`.
///
/// It holds the name with [`ApiKey::OPERATOR_PREFIX`], because operators and API keys share one namespace.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct OperatorName(pub(crate) KeyName);

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("Invalid operator name {name:?}. Use at most 55 of the characters a-z, 0-9, '-', '_' and '.'.")]
pub struct InvalidOperatorName {
    pub name: String,
}

impl OperatorName {
    pub fn parse(name: &str) -> Result<Self, InvalidOperatorName> {
        let key_name = KeyName::parse(&format!("{}{name}", ApiKey::OPERATOR_PREFIX));
        key_name.map(Self).map_err(|_| InvalidOperatorName { name: name.to_owned() })
    }

    pub fn as_str(&self) -> &str {
        &self.0.as_str()[ApiKey::OPERATOR_PREFIX.len()..]
    }
}

impl TryFrom<String> for OperatorName {
    type Error = InvalidOperatorName;

    fn try_from(name: String) -> Result<Self, Self::Error> {
        Self::parse(&name)
    }
}

impl From<OperatorName> for String {
    fn from(name: OperatorName) -> Self {
        name.as_str().to_owned()
    }
}

impl fmt::Display for OperatorName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

/// A credential that the gateway did not issue.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ExternalCredential {
    /// An mTLS client certificate with this name.
    Certificate(String),
    /// An OIDC token of `issuer` in which `claim` has `value`. The claim's name contains no `=`.
    Claim { issuer: IssuerName, claim: String, value: String },
}

/// The admin API shows this form and the digest covers it, so it must not change.
impl fmt::Display for ExternalCredential {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Certificate(name) => write!(f, "certificate {name}"),
            Self::Claim { issuer, claim, value } => write!(f, "issuer {issuer} {claim}={value}"),
        }
    }
}

/// A user or group that may log in to the admin API.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Operator {
    pub name: OperatorName,
    pub role: Role,
    /// If set, the operator may change only this team's upstreams and routes.
    pub team: Option<TeamName>,
    /// `None`: the operator logs in with a token that the gateway issued.
    pub external: Option<ExternalCredential>,
    /// Hash of the token or of the external credential. Unique among operators and API keys.
    pub hash: KeyHash,
    pub created: UnixMs,
    pub expires: Option<UnixMs>,
}

impl Operator {
    pub fn is_valid_at(&self, now: UnixMs) -> bool {
        self.expires.is_none_or(|expires| now < expires)
    }

    fn digest(&self) -> u64 {
        let external = self.external.as_ref().map_or_default(ToString::to_string);
        let mut digester = Digester::new();
        digester.bytes(self.name.as_str().as_bytes()).bytes(self.role.as_str().as_bytes());
        digester.bytes(self.team.as_ref().map_or("", TeamName::as_str).as_bytes());
        digester.bytes(external.as_bytes()).bytes(&self.hash.0).number(self.created.0);
        digester.number(self.expires.map_or(0, |expires| expires.0.wrapping_add(1))).finish()
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum OperatorChange {
    Add(Operator),
    /// Does nothing if there is no such operator.
    Remove(OperatorName),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Operators {
    by_name: Paged<KeyName, Arc<Operator>>,
    by_hash: Paged<KeyHash, Arc<Operator>>,
    /// Those of provisioners. They are not part of [`Operator`], because its layout is released.
    scopes: Paged<KeyName, Vec<String>>,
    count: usize,
    /// Wrapping sum of the operators' digests.
    digest: u64,
}

impl Default for Operators {
    fn default() -> Self {
        Self {
            by_name: Paged::new(PAGES),
            by_hash: Paged::new(PAGES),
            scopes: Paged::new(PAGES),
            count: 0,
            digest: 0,
        }
    }
}

impl Operators {
    pub fn iter(&self) -> impl Iterator<Item = &Arc<Operator>> {
        self.by_name.iter().map(|(_, operator)| operator)
    }

    pub fn find(&self, hash: &KeyHash) -> Option<&Arc<Operator>> {
        self.by_hash.get(hash)
    }

    pub fn insert(&mut self, operator: Operator) {
        self.remove(&operator.name.0);
        self.digest = self.digest.wrapping_add(operator.digest());
        self.count += 1;
        let operator = Arc::new(operator);
        self.by_hash.set(operator.hash, Arc::clone(&operator));
        self.by_name.set(operator.name.0.clone(), operator);
    }

    pub fn remove(&mut self, key_name: &KeyName) {
        let Some(operator) = self.by_name.remove(key_name) else { return };
        self.by_hash.remove(&operator.hash);
        self.digest = self.digest.wrapping_sub(operator.digest());
        self.count -= 1;
        self.remove_scopes(key_name);
    }

    /// The operators that have allowed scopes.
    pub fn scopes(&self) -> impl Iterator<Item = (OperatorName, Vec<String>)> {
        self.scopes.iter().map(|(key_name, scopes)| (OperatorName(key_name.clone()), scopes.clone()))
    }

    pub fn set_scopes(&mut self, name: &OperatorName, scopes: Vec<String>) {
        self.remove_scopes(&name.0);
        self.digest = self.digest.wrapping_add(scopes_digest(&name.0, &scopes));
        self.scopes.set(name.0.clone(), scopes);
    }

    fn remove_scopes(&mut self, key_name: &KeyName) {
        if let Some(scopes) = self.scopes.remove(key_name) {
            self.digest = self.digest.wrapping_sub(scopes_digest(key_name, &scopes));
        }
    }

    pub fn digest(&self, into: &mut Digester) {
        if self.count > 0 {
            into.number(self.digest);
        }
    }
}

fn scopes_digest(key_name: &KeyName, scopes: &[String]) -> u64 {
    Digester::new().bytes(key_name.as_str().as_bytes()).bytes(scopes.join(" ").as_bytes()).finish()
}

impl Keyring {
    /// Maximum number of operators.
    pub const OPERATORS_MAX: usize = 100_000;

    /// All operators, including expired ones, sorted by name.
    pub fn operators(&self) -> Vec<Arc<Operator>> {
        let mut all: Vec<_> = self.operators.iter().cloned().collect();
        all.sort_unstable_by(|a, b| a.name.cmp(&b.name));
        all
    }

    pub fn operator(&self, name: &OperatorName) -> Option<Arc<Operator>> {
        self.operators.by_name.get(&name.0).cloned()
    }

    /// The operator whose credential has this hash. The caller checks [`Operator::is_valid_at`].
    pub fn find_operator(&self, hash: &KeyHash) -> Option<Arc<Operator>> {
        self.operators.find(hash).cloned()
    }

    /// The scopes that a provisioner may give to API keys. Empty for other roles.
    pub fn allowed_scopes(&self, name: &OperatorName) -> &[String] {
        self.operators.scopes.get(&name.0).map_or_default(Vec::as_slice)
    }

    pub(super) fn change_operators(&mut self, change: &OperatorChange) -> Result<(), KeyringError> {
        match change {
            OperatorChange::Add(operator) => self.add_operator(operator)?,
            OperatorChange::Remove(name) => self.delete(&name.0),
        }
        Ok(())
    }

    pub(super) fn add_operator(&mut self, operator: &Operator) -> Result<(), KeyringError> {
        let existing = self.operators.by_name.get(&operator.name.0);
        if existing.is_some_and(|existing| **existing == *operator) {
            return Ok(());
        }
        if existing.is_some() || self.key(&operator.name.0).is_some() {
            return Err(KeyringError::OperatorExists(operator.name.clone()));
        }
        self.check_hash_is_unused(&operator.hash)?;
        if self.operators.count >= Self::OPERATORS_MAX {
            return Err(KeyringError::OperatorsFull);
        }
        self.operators.insert(operator.clone());
        Ok(())
    }
}
