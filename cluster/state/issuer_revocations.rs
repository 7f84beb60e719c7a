//! Keeps the revocations of single issuers in step with the configuration.
//!
//! A log entry names an issuer, and the state machine looks the name up. So a revocation and a rename have the
//! same result on every node, in whichever order they are committed.

#[cfg(test)]
mod tests;

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;

use config::gateway::GatewayConfiguration;
use config::identity::Issuer;
use config::ids::IssuerName;
use config::protocol::{Feature, ProtocolVersion};
use serde::Deserialize;

use crate::State;
use crate::keyring::revoked_issuers::{NamedSource, named_sources};
use crate::keyring::{IssuerSource, KeyringChange, KeyringError, RevocationTarget};
use crate::revisions::StoredRevision;

impl State {
    pub(crate) fn binds_revocations(&self) -> bool {
        self.protocol().supports(Feature::BoundRevocations)
    }

    pub(crate) fn issuer_sources(&self) -> Vec<NamedSource> {
        self.configuration().map_or_default(|configuration| named_sources(&configuration.issuers))
    }

    /// The issuer to which `change` binds a revocation, if it does.
    pub(crate) fn issuer_to_bind(&self, change: &KeyringChange) -> Result<Option<NamedSource>, KeyringError> {
        let KeyringChange::Revoke { revoked: RevocationTarget { issuer: Some(name), .. }, .. } = change
        else {
            return Ok(None);
        };
        if !self.binds_revocations() {
            return Ok(None);
        }

        let mut issuers = self.configuration().into_iter().flat_map(|it| &it.issuers);
        match issuers.find(|issuer| issuer.name == *name) {
            Some(issuer) => Ok(Some((name.clone(), IssuerSource::of(issuer)))),
            None => Err(KeyringError::UnknownIssuer(name.clone())),
        }
    }

    /// Must follow every change of the configuration. `previous` was active before it.
    pub(crate) fn follow_issuers(&mut self, index: u64, previous: Option<&GatewayConfiguration>) {
        let previous = previous.map_or_default(|it| named_sources(&it.issuers));
        let next = self.issuer_sources();
        if self.binds_revocations() && previous != next {
            Arc::make_mut(&mut self.records.keyring).follow_issuers(&previous, &next, index);
        }
    }

    /// Binds the revocations that an earlier protocol has stored by name. One that has lost its issuer to a
    /// rename takes effect again.
    pub(crate) fn bind_stored_revocations(&mut self, index: u64) {
        let sources = last_sources(self.revisions.history(), self.keyring().unbound_issuers());
        let active = self.issuer_sources();

        let keyring = Arc::make_mut(&mut self.records.keyring);
        keyring.bind_revocations(&sources, index);
        keyring.follow_issuers(&active, &active, index);
    }
}

/// The source of each of these issuers in the newest revision that has its name. A name that no revision has
/// is left out.
pub fn last_sources(
    history: &VecDeque<StoredRevision>,
    mut names: BTreeSet<&IssuerName>,
) -> Vec<(IssuerName, IssuerSource)> {
    /// Skipping the routes is much faster than parsing them.
    #[derive(Default, Deserialize)]
    #[serde(default)]
    struct Issuers {
        issuers: Vec<Issuer>,
    }

    let mut sources = Vec::new();
    for stored in history.iter().rev() {
        if names.is_empty() {
            break;
        }
        let Issuers { issuers } = serde_json::from_str(&stored.json()).unwrap_or_default();
        sources.extend(named_sources(&issuers).into_iter().filter(|(name, _)| names.remove(name)));
    }
    sources
}
