//! Revocation of tokens and client certificates, by token ID, subject, tenant or issuer.

use std::collections::BTreeMap;
use std::sync::Arc;

use config::ids::{IssuerName, TenantId};
use serde::{Deserialize, Serialize};
use world::UnixMs;
use world::capacity::Usage;

use super::{Keyring, KeyringError};
use crate::digest::Digester;
use crate::migration::OldRules;

/// Selects the tokens that a revocation covers.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct RevocationTarget {
    /// `None` covers all issuers.
    pub issuer: Option<IssuerName>,
    pub scope: RevocationScope,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum RevocationScope {
    All,
    Tenant(TenantId),
    /// Tokens with this `sub`.
    Subject(String),
    /// The token with this `jti`.
    Token(String),
}

/// Each kind of revocation has its own capacity, so that many narrow revocations cannot block a broad one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RevocationKind {
    Token,
    Subject,
    /// A whole tenant or issuer.
    Tenant,
}

impl RevocationScope {
    fn kind(&self) -> RevocationKind {
        match self {
            Self::Token(_) => RevocationKind::Token,
            Self::Subject(_) => RevocationKind::Subject,
            Self::Tenant(_) | Self::All => RevocationKind::Tenant,
        }
    }
}

/// The claims of a token that revocations match.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TokenFacts {
    pub issuer: IssuerName,
    pub tenant: Option<TenantId>,
    /// `sub`.
    pub subject: Option<Box<str>>,
    /// `jti`.
    pub id: Option<Box<str>>,
    /// `iat`.
    pub issued: Option<UnixMs>,
}

/// The latest issue time that is revoked, and the time after which the revocation may be dropped.
pub(super) type Cutoff = (UnixMs, UnixMs);

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Revocations(Arc<BTreeMap<RevocationTarget, Cutoff>>);

impl Revocations {
    /// Adds a revocation or extends an existing one. It is never shortened.
    pub fn add(
        &mut self,
        revoked: &RevocationTarget,
        cutoff: Cutoff,
        now: UnixMs,
        old_rules: OldRules,
    ) -> Result<(), KeyringError> {
        let has_shares = !old_rules.before_tenant_bounds();
        let competes = |other: &RevocationTarget| !has_shares || other.scope.kind() == revoked.scope.kind();
        let is_full = |all: &BTreeMap<RevocationTarget, Cutoff>| {
            all.len() >= Keyring::REVOCATIONS_MAX
                && all.keys().filter(|other| competes(other)).count() >= Keyring::REVOCATIONS_MAX
        };

        let revocations = Arc::make_mut(&mut self.0);
        if is_full(revocations) {
            // Expired ones are dropped only when space is needed, because the proposer's clock may be wrong.
            revocations.retain(|other, (_, kept_until)| *kept_until > now || !competes(other));
        }
        if is_full(revocations) && !revocations.contains_key(revoked) {
            return Err(KeyringError::RevocationsFull);
        }

        let stored = revocations.entry(revoked.clone()).or_insert(cutoff);
        *stored = (stored.0.max(cutoff.0), stored.1.max(cutoff.1));
        Ok(())
    }

    pub fn remove(&mut self, revoked: &RevocationTarget) {
        Arc::make_mut(&mut self.0).remove(revoked);
    }

    pub fn restore(&mut self, revocations: Vec<(RevocationTarget, Cutoff)>) {
        Arc::make_mut(&mut self.0).extend(revocations);
    }

    pub fn digest(&self, into: &mut Digester) {
        for (RevocationTarget { issuer, scope: whose }, (issued_until, kept_until)) in self.0.iter() {
            let (kind, value) = match whose {
                RevocationScope::All => (0, ""),
                RevocationScope::Tenant(tenant) => (1, tenant.as_str()),
                RevocationScope::Subject(value) => (2, value.as_str()),
                RevocationScope::Token(value) => (3, value.as_str()),
            };
            into.bytes(issuer.as_ref().map_or("", IssuerName::as_str).as_bytes());
            into.number(kind).bytes(value.as_bytes()).number(issued_until.0).number(kept_until.0);
        }
    }
}

impl Keyring {
    /// Maximum number of revocations of each [`RevocationKind`].
    pub const REVOCATIONS_MAX: usize = 10_000;

    /// Revocations of one kind that cannot be dropped yet.
    pub fn revocation_usage(&self, kind: RevocationKind, now: UnixMs) -> Usage {
        let needed = self
            .revocations()
            .filter(|(revoked, _, kept_until)| revoked.scope.kind() == kind && *kept_until > now);
        Usage::undivided(needed.count() as u64, Self::REVOCATIONS_MAX as u64)
    }

    /// All revocations, each with the latest issue time that it covers and the time after which it may be
    /// dropped.
    pub fn revocations(&self) -> impl Iterator<Item = (&RevocationTarget, UnixMs, UnixMs)> {
        self.revocations
            .0
            .iter()
            .map(|(revoked, (issued_until, kept_until))| (revoked, *issued_until, *kept_until))
    }

    /// Whether a token is revoked. A token without `iat` is covered by every revocation that matches it.
    pub fn revokes(&self, token: &TokenFacts) -> bool {
        if self.revocations.0.is_empty() {
            return false;
        }
        let owned = |claim: &Option<Box<str>>| claim.as_deref().map(str::to_owned);
        let whose = [
            Some(RevocationScope::All),
            token.tenant.clone().map(RevocationScope::Tenant),
            owned(&token.subject).map(RevocationScope::Subject),
            owned(&token.id).map(RevocationScope::Token),
        ];
        whose.into_iter().flatten().any(|whose| {
            [None, Some(token.issuer.clone())].into_iter().any(|issuer| {
                let cutoff = self.revocations.0.get(&RevocationTarget { issuer, scope: whose.clone() });
                cutoff.is_some_and(|(until, _)| token.issued.is_none_or(|issued| issued <= *until))
            })
        })
    }

    /// Whether a client certificate is revoked, by its tenant or by its name as a subject. Revocations that
    /// name an issuer apply to tokens only.
    ///
    /// - `issued`: the certificate's `notBefore`.
    pub fn revokes_certificate(&self, tenant: Option<&TenantId>, name: Option<&str>, issued: UnixMs) -> bool {
        if self.revocations.0.is_empty() {
            return false;
        }
        let whose = [
            tenant.cloned().map(RevocationScope::Tenant),
            name.map(|name| RevocationScope::Subject(name.to_owned())),
        ];
        whose.into_iter().flatten().any(|whose| {
            self.revocations
                .0
                .get(&RevocationTarget { issuer: None, scope: whose })
                .is_some_and(|(until, _)| issued <= *until)
        })
    }
}
