//! Shares the bounds of the gateway cluster between namespaces.
//!
//! Of 10,000 routes, one namespace can take 5,000, and a second one half of the rest, so there is room for
//! another. What a namespace already uses stays reserved for it. Otherwise an older object could grow, and
//! evict the routes of that namespace.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use config::expressions::ExpressionSource;
use config::gateway::GatewayConfiguration;
use config::listener::Listener;
use config::pattern::Pattern;
use serde::{Deserialize, Serialize};
use state::certificates::StoredCertificates;
use state::stored_json;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) enum Resource {
    Routes,
    Upstreams,
    Regexes,
    /// Of the canonical JSON.
    Bytes,
    /// Bytes that users chose, which compression may not shrink.
    StringBytes,
    /// Bytes given to the parser, valid or not. Bounds the time and memory of a translation.
    ValidationBytes,
    Ports,
    VirtualHosts,
    Certificates,
    CertificateBytes,
    Quotas,
    /// Distinct CEL expressions.
    Expressions,
}

impl fmt::Display for Resource {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Routes => "routes",
            Self::Upstreams => "upstreams",
            Self::Quotas => "quotas",
            Self::Regexes => "regular expressions",
            Self::Expressions => "CEL expressions",
            Self::Bytes | Self::StringBytes | Self::ValidationBytes => "configuration size",
            Self::Ports => "listener ports",
            Self::VirtualHosts => "listener hosts",
            Self::Certificates | Self::CertificateBytes => "certificates",
        })
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("The namespace has used its share of the gateway's {0}. Remove objects that it does not need.")]
pub(crate) struct LimitExceeded(pub Resource);

/// How much a namespace may take of what the others leave.
#[derive(Clone, Copy, PartialEq)]
pub(crate) enum Portion {
    Half,
    /// For the routes that respond with 500 in place of protected routes that do not fit.
    TwoThirds,
}

/// The namespaces that [`NamespaceUsage`] lists for each resource. Every other one uses less than a 33rd of
/// it.
const LARGEST_USERS: usize = 32;

/// What the largest namespaces use of each resource, from one translation to the next.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct NamespaceUsage(BTreeMap<Resource, Vec<(String, usize)>>);

/// One namespace's part of one resource.
#[derive(Clone, Copy, Default)]
struct Holding {
    used: usize,
    /// What has left [`Budget::free`]. At least `used`.
    reserved: usize,
    /// What the next translation reserves. It leaves out the excess of [`Portion::TwoThirds`].
    kept: usize,
}

#[derive(Clone)]
pub(crate) struct Budget {
    free: BTreeMap<Resource, usize>,
    held: BTreeMap<String, BTreeMap<Resource, Holding>>,
}

impl Budget {
    /// What `base` leaves.
    pub(crate) fn new(base: &GatewayConfiguration) -> Self {
        // For the listeners, and the public keys that nodes add.
        const SPARE_BYTES: usize = 1 << 20;
        // Leaves room for base64, and for the compressed structure around the strings.
        const STRING_BYTES_MAX: usize = stored_json::REVISION_BYTES_MAX / 7 * 4;

        let json = base.to_canonical_json();
        let packed_bytes = stored_json::pack(&json).map_or(usize::MAX, |packed| packed.len());
        let regexes = base.routes.iter().flat_map(|route| route.matches.patterns()).count();
        let expressions = BTreeSet::from_iter(base.expressions().map(|(_, source)| source));

        // Each resource, its bound, and how much of it the base uses.
        let bounds = [
            (Resource::Routes, GatewayConfiguration::ROUTES_MAX, base.route_names().count()),
            (Resource::Upstreams, GatewayConfiguration::UPSTREAMS_MAX, base.upstreams.len()),
            (Resource::Quotas, GatewayConfiguration::QUOTAS_MAX, base.quotas.len()),
            (Resource::Regexes, Pattern::ALL_MAX, regexes),
            (Resource::Expressions, ExpressionSource::ALL_MAX, expressions.len()),
            (Resource::Bytes, GatewayConfiguration::JSON_BYTES_MAX, json.len() + SPARE_BYTES),
            (Resource::StringBytes, STRING_BYTES_MAX, packed_bytes),
            (Resource::ValidationBytes, 64 << 20, 0),
            (Resource::VirtualHosts, Listener::HOSTS_MAX, 0),
            // New certificates are stored before the unused ones are removed, and operators store their own.
            (Resource::Certificates, StoredCertificates::COUNT_MAX / 3, 0),
            (Resource::CertificateBytes, StoredCertificates::BYTES_MAX / 3, 0),
        ];
        let free = bounds.map(|(resource, bound, used)| (resource, bound.saturating_sub(used)));
        Self { free: free.into(), held: BTreeMap::new() }
    }

    /// The budget for one translation.
    pub(crate) fn reserving(&self, previous: &NamespaceUsage) -> Self {
        let mut budget = self.clone();
        for (&resource, users) in &previous.0 {
            let free = budget.free.entry(resource).or_default();
            // If the base configuration has grown, the largest namespace gives way.
            for (namespace, amount) in users.iter().rev() {
                let amount = (*amount).min(*free);
                *free -= amount;
                budget.held.entry(namespace.clone()).or_default().entry(resource).or_default().reserved +=
                    amount;
            }
        }
        budget
    }

    pub(crate) fn into_usage(self) -> NamespaceUsage {
        let mut usage = NamespaceUsage::default();
        for (namespace, holdings) in self.held {
            for (resource, holding) in holdings.into_iter().filter(|(_, holding)| holding.kept > 0) {
                usage.0.entry(resource).or_default().push((namespace.clone(), holding.kept));
            }
        }
        for users in usage.0.values_mut() {
            users.sort_by_key(|(_, amount)| Reverse(*amount));
            users.truncate(LARGEST_USERS);
        }
        usage
    }

    /// Takes all of the amounts or none. Each resource may be listed once.
    pub(crate) fn take(
        &mut self,
        namespace: &str,
        portion: Portion,
        amounts: &[(Resource, usize)],
    ) -> Result<(), LimitExceeded> {
        // The namespace may hold at most this multiple of what remains free afterwards.
        let factor = if portion == Portion::Half { 1 } else { 2 };
        let held = self.held.entry(namespace.to_owned()).or_default();

        for &(resource, amount) in amounts {
            let holding = held.entry(resource).or_default();
            let wanted = holding.used + amount;
            let growth = wanted.saturating_sub(holding.reserved);
            if growth > 0 && wanted > self.free.entry(resource).or_default().saturating_sub(growth) * factor {
                return Err(LimitExceeded(resource));
            }
        }

        for &(resource, amount) in amounts.iter().filter(|(_, amount)| *amount > 0) {
            let holding = held.entry(resource).or_default();
            holding.used += amount;
            *self.free.entry(resource).or_default() -= holding.used.saturating_sub(holding.reserved);
            holding.reserved = holding.reserved.max(holding.used);
            if portion == Portion::Half {
                holding.kept = holding.used;
            }
        }
        Ok(())
    }
}
