//! Revocation of tokens and client certificates, by token ID, subject, tenant or issuer.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use config::ids::{IssuerName, TenantId};
use serde::{Deserialize, Serialize};
use world::UnixMs;
use world::capacity::Usage;

use super::revoked_issuers::{IssuerSource, NamedSource, RevokedIssuer};
use super::{Keyring, KeyringError};
use crate::digest::Digester;
use crate::migration::OldRules;
use crate::snapshot::{PART_MAX, PartV1, in_parts};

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
    /// The name in the revision that has verified the token.
    pub issuer: IssuerName,
    pub source: IssuerSource,
    pub tenant: Option<TenantId>,
    /// `sub`.
    pub subject: Option<Box<str>>,
    /// `jti`.
    pub id: Option<Box<str>>,
    /// `iat`.
    pub issued: Option<UnixMs>,
}

/// A stored revocation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Revocation<'k> {
    /// The issuer's name, or its `iss` if another issuer has taken that name. `None` covers all issuers.
    pub issuer: Option<&'k str>,
    pub scope: &'k RevocationScope,
    /// The latest issue time that is revoked.
    pub issued_until: UnixMs,
    /// The time after which it may be dropped.
    pub kept_until: UnixMs,
}

/// The latest issue time that is revoked, and the time after which the revocation may be dropped.
pub(super) type Cutoff = (UnixMs, UnixMs);

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Revocations {
    /// Those for all issuers. Before `Feature::BoundRevocations`, also those for one issuer.
    by_target: Arc<BTreeMap<RevocationTarget, Cutoff>>,
    /// No inner map is empty.
    by_issuer: Arc<BTreeMap<RevokedIssuer, Arc<BTreeMap<RevocationScope, Cutoff>>>>,
}

/// A revocation is never shortened.
fn extend<K: Ord>(revocations: &mut BTreeMap<K, Cutoff>, key: K, cutoff: Cutoff) {
    let stored = revocations.entry(key).or_insert(cutoff);
    *stored = (stored.0.max(cutoff.0), stored.1.max(cutoff.1));
}

impl Revocations {
    /// Adds a revocation or extends an existing one. It refers to its issuer by name until [`Self::bind`].
    pub fn add(
        &mut self,
        revoked: &RevocationTarget,
        cutoff: Cutoff,
        now: UnixMs,
        old_rules: OldRules,
    ) -> Result<(), KeyringError> {
        let has_shares = !old_rules.before_tenant_bounds();
        let competes = |other: &RevocationScope| !has_shares || other.kind() == revoked.scope.kind();
        let is_full = |stored: &Self| {
            stored.count() >= Keyring::REVOCATIONS_MAX
                && stored.all().filter(|other| competes(other.scope)).count() >= Keyring::REVOCATIONS_MAX
        };

        if is_full(self) {
            // Expired ones are dropped only when space is needed, because the proposer's clock may be wrong.
            let is_kept = |scope: &RevocationScope, cutoff: &Cutoff| cutoff.1 > now || !competes(scope);
            Arc::make_mut(&mut self.by_target).retain(|target, cutoff| is_kept(&target.scope, cutoff));
            Arc::make_mut(&mut self.by_issuer).retain(|_, scopes| {
                Arc::make_mut(scopes).retain(|scope, cutoff| is_kept(scope, cutoff));
                !scopes.is_empty()
            });
        }
        if is_full(self) && self.issued_until(revoked).is_none() {
            return Err(KeyringError::RevocationsFull);
        }

        extend(Arc::make_mut(&mut self.by_target), revoked.clone(), cutoff);
        Ok(())
    }

    pub fn remove(&mut self, revoked: &RevocationTarget) {
        Arc::make_mut(&mut self.by_target).remove(revoked);

        let Some(name) = &revoked.issuer else { return };
        Arc::make_mut(&mut self.by_issuer).retain(|issuer, scopes| {
            if issuer.is_named(name) {
                Arc::make_mut(scopes).remove(&revoked.scope);
            }
            !scopes.is_empty()
        });
    }

    fn count(&self) -> usize {
        self.by_target.len() + self.by_issuer.values().map(|scopes| scopes.len()).sum::<usize>()
    }

    fn all(&self) -> impl Iterator<Item = Revocation<'_>> {
        let by_target = self
            .by_target
            .iter()
            .map(|(target, cutoff)| (target.issuer.as_ref().map(IssuerName::as_str), &target.scope, cutoff));
        let by_issuer = self.by_issuer.iter().flat_map(|(issuer, scopes)| {
            scopes.iter().map(move |(scope, cutoff)| (Some(issuer.label()), scope, cutoff))
        });
        by_target.chain(by_issuer).map(|(issuer, scope, &(issued_until, kept_until))| Revocation {
            issuer,
            scope,
            issued_until,
            kept_until,
        })
    }

    fn issued_until(&self, revoked: &RevocationTarget) -> Option<UnixMs> {
        let is_named = |issuer: &RevokedIssuer| revoked.issuer.iter().any(|name| issuer.is_named(name));
        let named = self.by_issuer.iter().filter(|(issuer, _)| is_named(issuer));
        let bound = named.filter_map(|(_, scopes)| scopes.get(&revoked.scope));
        bound.chain(self.by_target.get(revoked)).map(|(issued_until, _)| *issued_until).max()
    }

    /// Binds the revocations that refer to an issuer by name to its source in `issuers`. Returns whether there
    /// were any.
    fn bind(&mut self, issuers: &[NamedSource]) -> bool {
        let named = Arc::make_mut(&mut self.by_target).extract_if(.., |target, _| target.issuer.is_some());
        let named = Vec::from_iter(named);
        let has_any = !named.is_empty();

        for (RevocationTarget { issuer, scope }, cutoff) in named {
            let Some(name) = issuer else { continue };
            let source = issuers.iter().find(|(known, _)| *known == name).map(|(_, source)| source);
            extend(self.scopes_mut(RevokedIssuer::new(&name, source)), scope, cutoff);
        }
        has_any
    }

    /// The reverse of [`Self::bind`]. An issuer that has lost its name loses its revocations.
    pub fn unbind(&mut self) {
        for (issuer, scopes) in std::mem::take(&mut self.by_issuer).iter() {
            let Some(name) = &issuer.name else { continue };
            for (scope, cutoff) in scopes.iter() {
                let target = RevocationTarget { issuer: Some(name.clone()), scope: scope.clone() };
                extend(Arc::make_mut(&mut self.by_target), target, *cutoff);
            }
        }
    }

    /// Follows a change of the configuration's issuers. Returns whether it affects a revocation.
    fn follow(&mut self, previous: &[NamedSource], next: &[NamedSource]) -> bool {
        let mut is_affected = false;
        for (issuer, scopes) in std::mem::take(&mut self.by_issuer).iter() {
            let successor = issuer.after_change(previous, next);
            is_affected |= successor != *issuer;
            self.merge_scopes(successor, scopes);
        }
        is_affected
    }

    /// Adds all of `other`, even beyond the capacity.
    pub fn merge(&mut self, other: &Self) {
        for (target, cutoff) in other.by_target.iter() {
            extend(Arc::make_mut(&mut self.by_target), target.clone(), *cutoff);
        }
        for (issuer, scopes) in other.by_issuer.iter() {
            self.merge_scopes(issuer.clone(), scopes);
        }
    }

    fn merge_scopes(&mut self, issuer: RevokedIssuer, scopes: &Arc<BTreeMap<RevocationScope, Cutoff>>) {
        let stored = Arc::make_mut(&mut self.by_issuer).entry(issuer).or_insert_with(|| Arc::clone(scopes));
        if !Arc::ptr_eq(stored, scopes) {
            let stored = Arc::make_mut(stored);
            scopes.iter().for_each(|(scope, cutoff)| extend(stored, scope.clone(), *cutoff));
        }
    }

    fn scopes_mut(&mut self, issuer: RevokedIssuer) -> &mut BTreeMap<RevocationScope, Cutoff> {
        Arc::make_mut(Arc::make_mut(&mut self.by_issuer).entry(issuer).or_default())
    }

    /// - `changed_at`: the log index of the keyring's last change.
    pub fn parts(&self, changed_at: u64) -> impl Iterator<Item = PartV1> + Send {
        let by_target = self.by_target.iter().map(|(target, cutoff)| (target.clone(), *cutoff));
        let by_issuer = self.by_issuer.iter().flat_map(|(issuer, scopes)| {
            let scopes = scopes.iter().map(|(scope, cutoff)| (scope.clone(), *cutoff));
            in_parts(scopes, PART_MAX).map(move |part| PartV1::IssuerRevocations(issuer.clone(), part))
        });
        in_parts(by_target, PART_MAX).map(move |part| PartV1::Revocations(changed_at, part)).chain(by_issuer)
    }

    pub fn restore(&mut self, revocations: Vec<(RevocationTarget, Cutoff)>) {
        Arc::make_mut(&mut self.by_target).extend(revocations);
    }

    pub fn restore_issuer(&mut self, issuer: RevokedIssuer, scopes: Vec<(RevocationScope, Cutoff)>) {
        self.scopes_mut(issuer).extend(scopes);
    }

    pub fn digest(&self, into: &mut Digester) {
        for (RevocationTarget { issuer, scope: whose }, (issued_until, kept_until)) in self.by_target.iter() {
            let (kind, value) = match whose {
                RevocationScope::All => (0, ""),
                RevocationScope::Tenant(tenant) => (1, tenant.as_str()),
                RevocationScope::Subject(value) => (2, value.as_str()),
                RevocationScope::Token(value) => (3, value.as_str()),
            };
            into.bytes(issuer.as_ref().map_or("", IssuerName::as_str).as_bytes());
            into.number(kind).bytes(value.as_bytes()).number(issued_until.0).number(kept_until.0);
        }
        for (issuer, scopes) in self.by_issuer.iter() {
            into.unless_default(issuer).unless_default(&**scopes);
        }
    }
}

impl Keyring {
    /// Maximum number of revocations of each [`RevocationKind`].
    pub const REVOCATIONS_MAX: usize = 10_000;

    /// Revocations of one kind that cannot be dropped yet.
    pub fn revocation_usage(&self, kind: RevocationKind, now: UnixMs) -> Usage {
        let needed = self.revocations().filter(|it| it.scope.kind() == kind && it.kept_until > now);
        Usage::undivided(needed.count() as u64, Self::REVOCATIONS_MAX as u64)
    }

    pub fn revocations(&self) -> impl Iterator<Item = Revocation<'_>> {
        self.revocations.all()
    }

    /// The latest issue time that is revoked for exactly this target. `None`: there is no such revocation.
    pub fn revoked_until(&self, revoked: &RevocationTarget) -> Option<UnixMs> {
        self.revocations.issued_until(revoked)
    }

    /// The issuers whose revocations depend on their names, as they do before `Feature::BoundRevocations`.
    pub fn unbound_issuers(&self) -> BTreeSet<&IssuerName> {
        self.revocations.by_target.keys().filter_map(|target| target.issuer.as_ref()).collect()
    }

    /// Binds the revocations of [`Self::unbound_issuers`] in the entry `index`.
    pub(crate) fn bind_revocations(&mut self, issuers: &[NamedSource], index: u64) {
        if self.revocations.bind(issuers) {
            self.changed_at = index;
        }
    }

    /// Follows a change of the configuration's issuers in the entry `index`.
    pub(crate) fn follow_issuers(&mut self, previous: &[NamedSource], next: &[NamedSource], index: u64) {
        if self.revocations.follow(previous, next) {
            self.changed_at = index;
        }
    }

    /// Whether a token is revoked. A token without `iat` is covered by every revocation that matches it.
    pub fn revokes(&self, token: &TokenFacts) -> bool {
        let Revocations { by_target, by_issuer } = &self.revocations;
        if by_target.is_empty() && by_issuer.is_empty() {
            return false;
        }

        let owned = |claim: &Option<Box<str>>| claim.as_deref().map(str::to_owned);
        let whose = [
            Some(RevocationScope::All),
            token.tenant.clone().map(RevocationScope::Tenant),
            owned(&token.subject).map(RevocationScope::Subject),
            owned(&token.id).map(RevocationScope::Token),
        ];
        let covers = |(until, _): &Cutoff| token.issued.is_none_or(|issued| issued <= *until);

        let mut bound = by_issuer.iter().filter(|(issuer, _)| issuer.has_issued(token));
        if bound.any(|(_, scopes)| whose.iter().flatten().filter_map(|scope| scopes.get(scope)).any(covers)) {
            return true;
        }
        whose.into_iter().flatten().any(|whose| {
            [None, Some(token.issuer.clone())].into_iter().any(|issuer| {
                by_target.get(&RevocationTarget { issuer, scope: whose.clone() }).is_some_and(covers)
            })
        })
    }

    /// Whether a client certificate is revoked, by its tenant or by its name as a subject. Revocations that
    /// name an issuer apply to tokens only.
    ///
    /// - `issued`: the certificate's `notBefore`.
    pub fn revokes_certificate(&self, tenant: Option<&TenantId>, name: Option<&str>, issued: UnixMs) -> bool {
        if self.revocations.by_target.is_empty() {
            return false;
        }
        let whose = [
            tenant.cloned().map(RevocationScope::Tenant),
            name.map(|name| RevocationScope::Subject(name.to_owned())),
        ];
        whose.into_iter().flatten().any(|whose| {
            self.revocations
                .by_target
                .get(&RevocationTarget { issuer: None, scope: whose })
                .is_some_and(|(until, _)| issued <= *until)
        })
    }
}
