//! The API keys that have their own limits, as far as the log shows them.
//!
//! No input has these limits. If the default is 10/s and the log shows that a key was served at 50/s, then the
//! key has its own. The logged statuses then decide its requests, as they do for a quota whose key is a header.

use std::collections::{BTreeMap, BTreeSet};

use config::quota::Quota;
use config::route::Route;

use super::admission::{Admission, Baseline};
use super::agreement::Limited;
use super::ledger::KEYS_MAX;
use super::opening::Opening;
use super::request::LoggedRequest;
use crate::simulate::access_log::{AccessLog, Format, LogError};
use crate::simulate::routing::Router;
use crate::text;

#[derive(Default)]
pub(super) struct OwnLimits {
    /// By the name of an API key, the quotas in which it may have its own limit.
    keys: BTreeMap<String, BTreeSet<String>>,
}

impl OwnLimits {
    /// Finds the keys that get another number of 429s under `first` than in the log. This reads the log, unless
    /// no route allows a key its own limit.
    pub(super) fn infer(
        log: &AccessLog,
        first: &Router<'_>,
        opening: &Opening<'_>,
        has_all_tenants: bool,
    ) -> Result<Self, LogError> {
        let none = Self::default();
        if first.revision.written.routes.iter().all(|route| per_key_quotas(route, first).next().is_none()) {
            return Ok(none);
        }

        let mut admission = Admission::new(0, first, first, opening, &none, log, has_all_tenants);
        let mut found = BTreeMap::<String, (Limited, BTreeSet<String>)>::new();
        log.for_each(&mut |entry| {
            let Ok(request) = LoggedRequest::new(entry, log, std::slice::from_ref(first)) else { return };
            let decision = admission.decide(&request, Baseline::Log);

            let Some(route) = first.route(&request.destinations[0].route) else { return };
            let Some(key) = request.caller.client.as_ref() else { return };
            if entry.format != Format::Json {
                return;
            }

            let has_room = found.len() < KEYS_MAX || found.contains_key(key);
            if has_room
                && Limited::counts(&request, &decision)
                && per_key_quotas(route, first).next().is_some()
            {
                let (limited, quotas) = found.entry(key.clone()).or_default();
                limited.add(entry, &decision, Some(route), admission.may_explain_rejection());
                quotas.extend(per_key_quotas(route, first).map(|quota| quota.name.to_string()));
            }
        })?;

        let differing = found.into_iter().filter(|(_, (limited, _))| limited.differs());
        Ok(Self { keys: differing.map(|(key, (_, quotas))| (key, quotas)).collect() })
    }

    /// Whether the request's API key may have its own limit in `quota`, which is of any configuration.
    pub(super) fn applies(&self, request: &LoggedRequest<'_>, quota: &Quota) -> bool {
        let quotas = request.caller.client.as_ref().and_then(|key| self.keys.get(key));
        quotas.is_some_and(|quotas| is_among(quota, quotas))
    }

    /// The names of those of `quotas` in which any key may have its own limit.
    pub(super) fn quotas(&self, quotas: &[Quota]) -> BTreeSet<String> {
        let affected = quotas.iter().filter(|quota| self.keys.values().any(|names| is_among(quota, names)));
        affected.map(|quota| quota.name.to_string()).collect()
    }

    pub(super) fn note(&self) -> Option<String> {
        let keys = text::some_of(self.keys.keys());
        (!self.keys.is_empty()).then(|| {
            format!("These API keys seem to have their own limits, so their logged 429s apply: {keys}")
        })
    }
}

/// `names` are those of the first configuration. A key's limit follows a renamed quota.
fn is_among(quota: &Quota, names: &BTreeSet<String>) -> bool {
    quota.is_per_client()
        && [&quota.name, quota.original_name()].iter().any(|name| names.contains(name.as_str()))
}

/// The quotas of a route in which an API key can have its own limit.
fn per_key_quotas<'r>(route: &'r Route, router: &Router<'r>) -> impl Iterator<Item = &'r Quota> + use<'r> {
    let configuration = &*router.revision.written;
    let accepts_keys = route.access.credentials().is_some_and(|access| access.api_keys);
    let quotas = route.charges.iter().filter_map(|charge| configuration.quota(charge.quota.as_str()));
    quotas.filter(move |quota| accepts_keys && quota.is_per_client())
}
