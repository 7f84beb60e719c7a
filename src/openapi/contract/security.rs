//! Decides whether the verified credentials of a request meet the security requirements of its operation.
//!
//! The route's `access` says which credentials are valid. A [`SecurityPolicy`] maps each scheme of the
//! document to some of them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use auth::{AuthError, Identity};
use config::access::{CredentialAccess, CredentialLocation};
use config::contract::SchemeSettings;
use config::ids::IssuerName;
use message::credential::Sources;
use message::rejection::{ContractViolation, Rejection};
use smallvec::SmallVec;

use crate::{Credential, Requirement, Scheme};

/// A credential that the route accepts.
#[derive(Clone, Debug)]
pub struct Presented {
    pub identity: Arc<Identity>,
    /// The index of its location in the route. `None`: it is a certificate or a login session.
    pub source: Option<usize>,
}

/// By the name of the scheme. Those that are left to the upstream are absent.
#[derive(Debug, Default)]
pub struct SecurityPolicy(BTreeMap<String, SchemeRule>);

#[derive(Debug)]
struct SchemeRule {
    declared: Credential,
    /// Empty: no request can meet the scheme.
    kinds: BTreeSet<Credential>,
    /// Empty: any of the route's issuers.
    issuers: Vec<IssuerName>,
    scopes: Vec<String>,
    /// The locations that the document gives to other schemes of the same kind.
    foreign_sources: Sources,
}

impl SecurityPolicy {
    pub fn new(
        schemes: &[Scheme],
        access: &CredentialAccess,
        settings: &BTreeMap<String, SchemeSettings>,
    ) -> Self {
        let mut verified = Vec::new();
        for scheme in schemes {
            let settings = settings.get(&scheme.name);
            if settings.is_none_or(|settings| settings.verify) {
                verified.push((scheme, kinds(scheme, schemes, access, settings)));
            }
        }

        let locations = access.credential_locations();
        let rules = verified.iter().map(|(scheme, kinds)| {
            let is_foreign = |location| {
                !is_at(scheme, location)
                    && verified
                        .iter()
                        .any(|(other, other_kinds)| is_at(other, location) && !other_kinds.is_disjoint(kinds))
            };
            let settings = settings.get(&scheme.name);
            let rule = SchemeRule {
                declared: scheme.credential.verified_as(),
                kinds: kinds.clone(),
                issuers: settings.map_or_default(|settings| settings.issuers.clone()),
                scopes: settings.map_or_default(|settings| settings.scopes.clone()),
                foreign_sources: (0..locations.len())
                    .filter(|index| is_foreign(&locations[*index]))
                    .collect(),
            };
            (scheme.name.clone(), rule)
        });
        Self(rules.collect())
    }

    /// The indexes of the credentials that meet one of the `alternatives`.
    ///
    /// # Errors
    /// Each alternative lacks a credential or a scope.
    pub fn check(
        &self,
        alternatives: &[Requirement],
        presented: &[Presented],
    ) -> Result<SmallVec<usize, 2>, Rejection> {
        if let Some(used) =
            alternatives.iter().find_map(|requirement| self.assign(requirement, presented, true))
        {
            return Ok(used);
        }

        // If only scopes are missing, report the alternative that lacks the fewest.
        let needed = |requirement: &Requirement| -> BTreeSet<Box<str>> {
            let scopes =
                self.rules(requirement).flat_map(|(scheme, rule)| scheme.scopes.iter().chain(&rule.scopes));
            scopes.map(|scope| scope.as_str().into()).collect()
        };
        let is_granted = |scope: &str| presented.iter().any(|credential| credential.identity.grants(scope));
        let without_scopes =
            alternatives.iter().filter(|requirement| self.assign(requirement, presented, false).is_some());
        let count_missing =
            |scopes: &BTreeSet<Box<str>>| scopes.iter().filter(|scope| !is_granted(scope)).count();
        if let Some(closest) = without_scopes.map(needed).min_by_key(count_missing) {
            let needed = closest.into_iter().collect();
            return Err(AuthError::InsufficientScope { needed, is_one_enough: false }.into());
        }

        let names = |requirement: &Requirement| {
            Vec::from_iter(requirement.schemes.iter().map(|scheme| scheme.name.as_str())).join(" and ")
        };
        Err(ContractViolation::Security { alternatives: alternatives.iter().map(names).collect() }.into())
    }

    fn rules<'a>(
        &'a self,
        requirement: &'a Requirement,
    ) -> impl Iterator<Item = (&'a Scheme, &'a SchemeRule)> {
        requirement.schemes.iter().filter_map(|scheme| Some((scheme, self.0.get(&scheme.name)?)))
    }

    /// Finds a credential for each scheme. Two schemes can share one only if they have the same location.
    fn assign(
        &self,
        requirement: &Requirement,
        presented: &[Presented],
        checks_scopes: bool,
    ) -> Option<SmallVec<usize, 2>> {
        let mut used = SmallVec::new();
        for (scheme, rule) in self.rules(requirement) {
            let index = presented.iter().enumerate().position(|(index, credential)| {
                let mut earlier = self.rules(requirement).zip(&used);
                let mut scopes = scheme.scopes.iter().chain(&rule.scopes);
                rule.accepts(credential)
                    && earlier.all(|((other, _), taken): (_, &usize)| {
                        *taken != index || other.place == scheme.place
                    })
                    && (!checks_scopes || scopes.all(|scope| credential.identity.grants(scope)))
            })?;
            used.push(index);
        }
        Some(used)
    }

    /// Whether no request can meet a scheme.
    pub fn is_closed(&self, scheme: &str) -> bool {
        self.0.get(scheme).is_some_and(|rule| rule.kinds.is_empty())
    }

    /// Whether credentials of another type stand in for those of a scheme.
    pub fn is_substituted(&self, scheme: &str) -> bool {
        self.0.get(scheme).is_some_and(|rule| {
            !rule.kinds.contains(&rule.declared) && !rule.kinds.contains(&Credential::Basic)
        })
    }

    /// Whether the holder of a credential for the scheme `held` can use it for `other`, given the scopes in
    /// the document.
    pub fn also_meets(&self, held: &str, other: &str) -> bool {
        self.0
            .get(held)
            .zip(self.0.get(other))
            .is_some_and(|(held, other)| !held.kinds.is_disjoint(&other.kinds))
    }
}

impl SchemeRule {
    fn accepts(&self, Presented { identity, source }: &Presented) -> bool {
        let kind = match (&identity.key, &identity.certificate_issued) {
            (Some(_), _) => Credential::ApiKey,
            (_, Some(_)) => Credential::Certificate,
            _ if identity.is_basic_user => Credential::Basic,
            _ => Credential::Token,
        };
        self.kinds.contains(&kind)
            && !source.is_some_and(|source| self.foreign_sources.contains(source))
            && identity
                .token
                .as_ref()
                .is_none_or(|token| self.issuers.is_empty() || self.issuers.contains(&token.issuer))
    }
}

/// Whether the document expects the credential of `scheme` at `location`.
fn is_at(scheme: &Scheme, location: &CredentialLocation) -> bool {
    let Some(place) = &scheme.place else { return false };
    place == location || (place.is_authorization() && location.is_authorization())
}

/// The kinds of credential that meet `scheme`.
///
/// Documents call an API key a bearer token, and a JWT an `apiKey`. So if the route does not accept the
/// declared kind, a kind that the document uses for no other scheme stands in.
fn kinds(
    scheme: &Scheme,
    all: &[Scheme],
    access: &CredentialAccess,
    settings: Option<&SchemeSettings>,
) -> BTreeSet<Credential> {
    let set = |tokens: bool, keys: bool, certificates: bool| -> BTreeSet<Credential> {
        let kinds = [
            (Credential::Token, tokens),
            (Credential::ApiKey, keys),
            (Credential::Certificate, certificates),
        ];
        kinds.into_iter().filter_map(|(kind, is_in)| is_in.then_some(kind)).collect()
    };

    let mut accepted = set(!access.issuers.is_empty(), access.api_keys, access.client_certificates);
    let chosen = settings.map_or_default(|own| set(!own.issuers.is_empty(), own.api_keys, false));
    let declared = scheme.credential.verified_as();

    if !chosen.is_empty() {
        accepted.retain(|kind| chosen.contains(kind));
    } else if accepted.contains(&declared) || declared == Credential::Certificate {
        accepted.retain(|kind| *kind == declared);
    } else {
        accepted.retain(|kind| all.iter().all(|other| other.credential.verified_as() != *kind));
    }

    if scheme.credential == Credential::Basic && access.basic_auth.is_some() && chosen.is_empty() {
        accepted.retain(|kind| *kind == declared);
        accepted.insert(Credential::Basic);
    }
    accepted
}
