//! Recognizes the issuer of a revocation, whatever the gateway configuration calls it.
//!
//! An operator names an issuer, but no token has that name. So a revocation is stored with the issuer's
//! [`IssuerSource`]. It then covers the same tokens after a rename, a rollback, or a removal and a return, and
//! also at a node that still serves an earlier revision.
//!
//! An auth service has no `iss`. It stays the same issuer if either its name or its address stays.

use config::identity::{Issuer, iss};
use config::ids::IssuerName;

use super::TokenFacts;
use crate::digest::Digester;

/// The values of each kind that a [`RevokedIssuer`] remembers. A further one displaces the oldest.
const SOURCES_MAX: usize = 16;

/// Where credentials come from.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct IssuerSource {
    /// `None` for an auth service.
    pub iss: Option<String>,
    /// A digest of the address at which opaque credentials are verified: an auth service, or an introspection
    /// endpoint.
    pub verifier: Option<u64>,
}

impl IssuerSource {
    pub fn of(issuer: &Issuer) -> Self {
        let Some(service) = &issuer.service else {
            let url = issuer.introspection.as_ref().map(|it| String::from(it.url.clone()));
            let verifier = url.map(|url| Digester::new().bytes(url.as_bytes()).finish());
            return Self { iss: Some(issuer.issuer.clone()), verifier };
        };

        // One endpoint can serve several realms, which a host, a header or the context selects.
        let address = (&service.upstream, &service.path, &service.host, &service.headers, &service.context);
        let json = serde_json::to_vec(&address).expect("they are part of the canonical JSON");
        Self { iss: None, verifier: Some(Digester::new().bytes(&json).finish()) }
    }

    /// Whether a credential can come from both.
    pub fn overlaps(&self, other: &Self) -> bool {
        let mut both = self.iss.iter().zip(&other.iss);
        both.any(|(own, other)| is_overlapping(own, other))
            || (self.verifier.is_some() && self.verifier == other.verifier)
    }
}

fn is_overlapping(one: &str, other: &str) -> bool {
    one == other || iss::fits(one, other) || iss::fits(other, one)
}

/// An issuer of a configuration, as revocations see it.
pub(crate) type NamedSource = (IssuerName, IssuerSource);

pub(crate) fn named_sources(issuers: &[Issuer]) -> Vec<NamedSource> {
    issuers.iter().map(|issuer| (issuer.name.clone(), IssuerSource::of(issuer))).collect()
}

/// An issuer that has revocations, with the sources that it has had since.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct RevokedIssuer {
    /// Its current name, or its last one if it was removed. `None`: another issuer has taken that name.
    pub(crate) name: Option<IssuerName>,
    /// Oldest first.
    pub(crate) iss: Vec<String>,
    /// Oldest first.
    pub(crate) verifiers: Vec<u64>,
}

impl RevokedIssuer {
    /// - `source`: `None` if the issuer was removed too long ago. The next issuer of that name then counts.
    pub(super) fn new(name: &IssuerName, source: Option<&IssuerSource>) -> Self {
        Self::default().continued_as(name, source.unwrap_or(&IssuerSource::default()))
    }

    /// Its name, or else its `iss`.
    pub(super) fn label(&self) -> &str {
        let iss = self.iss.last().map(String::as_str);
        self.name.as_ref().map(IssuerName::as_str).or(iss).unwrap_or("(a removed auth service)")
    }

    pub(super) fn is_named(&self, name: &IssuerName) -> bool {
        self.name.as_ref() == Some(name)
    }

    /// The name counts too, because a stream or a canary's baseline can be older than the issuer's source.
    pub(super) fn has_issued(&self, token: &TokenFacts) -> bool {
        let IssuerSource { iss: claimed, verifier } = &token.source;
        self.is_named(&token.issuer)
            || claimed.as_ref().is_some_and(|claimed| self.iss.iter().any(|own| iss::fits(own, claimed)))
            || verifier.is_some_and(|verifier| self.verifiers.contains(&verifier))
    }

    /// What it becomes when the issuers of the configuration change from `previous` to `next`.
    pub(super) fn after_change(&self, previous: &[NamedSource], next: &[NamedSource]) -> Self {
        // Two auth services can have one address, so the name decides among them.
        let same_source = next.iter().filter(|(_, source)| self.has_had(source));
        if let Some((name, source)) = same_source.min_by_key(|(name, _)| !self.is_named(name)) {
            return self.clone().continued_as(name, source);
        }

        let Some((name, source)) = next.iter().find(|(name, _)| self.is_named(name)) else {
            return self.clone();
        };
        // Nothing shows which credentials an auth service accepts, so they may be the revoked ones.
        let involves_service = self.iss.is_empty() || source.iss.is_none();
        let had_other_name = previous.iter().any(|(other, known)| other != name && known == source);
        if involves_service && !had_other_name {
            return self.clone().continued_as(name, source);
        }

        // One tenant of a provider has replaced its template, or the reverse.
        let overlaps = source.iss.iter().any(|new| self.iss.iter().any(|own| is_overlapping(own, new)));
        Self { name: overlaps.then(|| name.clone()), ..self.clone() }
    }

    fn has_had(&self, source: &IssuerSource) -> bool {
        source.iss.as_ref().is_some_and(|iss| self.iss.contains(iss))
            || source.verifier.is_some_and(|verifier| self.verifiers.contains(&verifier))
    }

    fn continued_as(mut self, name: &IssuerName, source: &IssuerSource) -> Self {
        self.name = Some(name.clone());
        remember(&mut self.iss, source.iss.as_ref());
        remember(&mut self.verifiers, source.verifier.as_ref());
        self
    }
}

fn remember<T: Clone + PartialEq>(values: &mut Vec<T>, new: Option<&T>) {
    let Some(new) = new.filter(|new| !values.contains(new)) else { return };
    if values.len() == SOURCES_MAX {
        values.remove(0);
    }
    values.push(new.clone());
}
