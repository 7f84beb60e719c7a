//! A revision: one version of the gateway configuration, and what the simulator needs to know about it.

pub mod access;
pub mod bucket;
pub mod contracts;
pub mod costs;
pub mod expressions;
pub mod listeners;
pub mod renames;
pub mod reported_quotas;
pub mod runnable;
pub mod sessions;
pub mod substitutions;
pub mod targets;
pub mod tcp_routes;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use config::diagnostic::{Diagnostic, Severity, render};
use config::gateway::GatewayConfiguration;
use config::identity::Issuer;
use config::ids::{PlanName, QuotaName, TenantId};
use config::quota::{KeyPart, Limit, LimitValue, Mode, Quota, QuotaKind, Tenant};
use config::reader::{Expected, nearest};
use config::route::Route;
use gateway_io::print;
use loader::input::Input;
use router::Table;
use router::policy::expressions::{Programs, lint};
use serde_json::{Map, Value, json};

use self::costs::is_known_in_advance;
use self::runnable::Trial;
use self::substitutions::Substitutions;
use crate::error::{InvalidFile, PlanError};

#[derive(Clone, Debug)]
pub struct Revision {
    /// The YAML source.
    pub text: String,
    /// Each quota and plan has the first name that it had in the run; see [`renames`].
    pub document: GatewayConfiguration,
    /// The configuration with its substitutions, and with the names as they were written.
    pub(crate) source: Arc<GatewayConfiguration>,
    /// The configuration without its substitutions.
    pub written: Arc<GatewayConfiguration>,
    pub renames: renames::FirstNames,
    pub plan_renames: renames::FirstNames<PlanName>,
    pub substitutions: Arc<Substitutions>,
    /// Maps a request to the index of its route.
    table: Arc<Table<usize>>,
    /// See [`Revision::is_plain`].
    plain: Arc<BTreeSet<String>>,
}

/// All other fields are derived from the source.
impl PartialEq for Revision {
    fn eq(&self, other: &Self) -> bool {
        self.text == other.text
    }
}

impl Eq for Revision {}

impl Revision {
    /// Parses a revision. `name` is the file name in diagnostics.
    ///
    /// # Errors
    /// If the configuration is invalid.
    pub fn parse(name: &str, text: &str) -> Result<Self, InvalidFile> {
        Self::with_warnings(name, text).map(|(revision, _)| revision)
    }

    fn with_warnings(name: &str, text: &str) -> Result<(Self, String), InvalidFile> {
        let text = format!("{}\n", text.trim_end());
        let checked =
            config::gateway::parse(&text).map_err(|errors| InvalidFile::new(name, &text, errors))?;
        // The substitutions remove most expressions, so no simulated node would notice an invalid one.
        let errors = lint::errors(&checked.value, &Programs::compile(checked.value.expressions()), &text);
        if !errors.is_empty() {
            return Err(InvalidFile::new(name, &text, errors));
        }
        // An active revision can have unsafe settings, and must still be simulated.
        let as_warning = |finding| Diagnostic { severity: Severity::Warning, ..finding };
        let warnings = render(name, &text, &Vec::from_iter(checked.warnings.into_iter().map(as_warning)));

        let written = Arc::new(checked.value.clone());
        let mut document = checked.value;
        let substitutions = Arc::new(Substitutions::apply(&mut document));
        let routes = document.routes.iter().enumerate().map(|(index, route)| (route, index));
        let revision = Self {
            text,
            source: Arc::new(document.clone()),
            written,
            renames: BTreeMap::new(),
            plan_renames: BTreeMap::new(),
            substitutions,
            table: Arc::new(Table::with_listeners(&document.listeners, routes)),
            plain: Arc::new(plain_quotas(&document)),
            document,
        };
        Ok((revision, warnings))
    }

    /// Reads a file or a directory with its overlays, as `quorumgate apply` does, and prints its warnings.
    ///
    /// # Errors
    /// If the configuration is unreadable or invalid, or would be invalid with its substitutions.
    pub fn load(path: &Path, overlays: &[PathBuf]) -> Result<Self, PlanError> {
        let input = Input::load_with(path, overlays)?;
        print::notice(&input.warnings);
        let (revision, warnings) = Self::with_warnings(&input.name, &input.text)?;
        print::notice(&warnings);

        let runnable = revision.runnable(&upstreams(std::slice::from_ref(&revision)), 0, Trial::default());
        match runnable.check().into_iter().find(|diagnostic| diagnostic.severity == Severity::Error) {
            Some(error) => Err(PlanError::Unsupported { name: input.name, why: error.summary() }),
            None => Ok(revision),
        }
    }

    pub fn route(&self, name: &str) -> Option<&Route> {
        self.document.routes.iter().find(|route| route.name.as_str() == name)
    }

    pub fn quota(&self, name: &str) -> Option<&Quota> {
        self.document.quotas.iter().find(|quota| quota.name.as_str() == name)
    }

    /// Whether a quota is an enforced rate limit whose costs are all fixed or computed, and never refunded.
    /// Other quotas are checked by [`crate::invariant::accounts`].
    pub fn is_plain(&self, quota: &str) -> bool {
        self.plain.contains(quota)
    }

    pub fn plain_quotas(&self) -> impl Iterator<Item = &Quota> {
        self.document.quotas.iter().filter(|quota| self.is_plain(quota.name.as_str()))
    }

    /// Whether a route has only plain quotas, and no meter.
    pub fn is_plain_route(&self, route: &Route) -> bool {
        route.meter.is_none() && route.charges.iter().all(|charge| self.is_plain(charge.quota.as_str()))
    }

    /// Whether it has a calendar quota or a concurrency limit.
    pub fn has_accounts(&self) -> bool {
        self.document.quotas.iter().any(|quota| quota.kind() != QuotaKind::Rate)
    }

    pub fn tenant(&self, id: &str) -> Option<&Tenant> {
        let id = TenantId::parse(id).ok()?;
        let tenants = &self.document.tenants;
        Some(&tenants[tenants.binary_search_by(|it| it.id.cmp(&id)).ok()?])
    }

    /// A tenant's effective limit: its own, else its plan's, else the quota's. A quota that is not keyed by
    /// tenant always has its own limit. `None` if there is no such quota.
    pub fn limit_value(&self, quota: &str, tenant: &str) -> Option<LimitValue> {
        let quota = self.quota(quota)?;
        let entry = self.tenant(tenant);
        let own = entry.and_then(|entry| entry.limits.get(&quota.name).copied());
        Some(self.limit_under(quota, own, entry.and_then(|entry| entry.plan.as_ref())))
    }

    /// [`Revision::limit_value`] of a tenant with this own limit and plan.
    pub fn limit_under(&self, quota: &Quota, own: Option<LimitValue>, plan: Option<&PlanName>) -> LimitValue {
        if !quota.key.contains(&KeyPart::Tenant) {
            return quota.limit;
        }

        let of_plan =
            || self.document.plans.iter().find(|it| Some(&it.name) == plan)?.limits.get(&quota.name).copied();
        own.or_else(of_plan).unwrap_or(quota.limit)
    }

    /// Whether `unlimited` exempts a tenant from a rate limit.
    pub fn exempts(&self, quota: &str, tenant: &str) -> bool {
        self.quota(quota).is_some_and(|it| it.kind() == QuotaKind::Rate)
            && self.limit(quota, tenant).is_none()
    }

    /// [`Revision::limit_value`] of a rate limit.
    pub fn limit(&self, quota: &str, tenant: &str) -> Option<Limit> {
        self.limit_value(quota, tenant)?.rate()
    }

    /// The limits of every tenant that this revision or the previous one names, in the syntax of the
    /// `tenants` section. Empty if the two revisions have different or renamed quotas, since their limits are
    /// then not comparable.
    pub fn limits_by_tenant(&self, before: &Self) -> BTreeMap<String, Value> {
        let tenant_quotas = |revision: &Self| {
            let quotas = revision.document.quotas.iter().filter(|quota| quota.key.contains(&KeyPart::Tenant));
            quotas
                .map(|quota| (quota.name.clone(), (quota.key.clone(), quota.kind(), quota.unit)))
                .collect::<Vec<_>>()
        };
        let quotas = tenant_quotas(self);
        let has_renames = !self.renames.is_empty() || !before.renames.is_empty();
        if quotas.is_empty() || has_renames || quotas != tenant_quotas(before) {
            return BTreeMap::new();
        }

        let limits = |tenant: &str| {
            let limit = |quota: &QuotaName| {
                Some((quota.to_string(), self.limit_value(quota.as_str(), tenant)?.to_json()))
            };
            let limits: Map<_, _> = quotas.iter().filter_map(|(quota, _)| limit(quota)).collect();
            match self.tenant(tenant).and_then(|tenant| tenant.billing_anchor) {
                Some(anchor) => json!({ "limits": limits, "billing_anchor": anchor.to_string() }),
                None => json!({ "limits": limits }),
            }
        };

        let named = self.document.tenants.iter().chain(&before.document.tenants);
        named.map(|tenant| (tenant.id.to_string(), limits(tenant.id.as_str()))).collect()
    }

    /// Whether any quota of a route is keyed by tenant.
    pub fn counts_by_tenant(&self, route: &Route) -> bool {
        let mut quotas = route.charges.iter().filter_map(|charge| self.quota(charge.quota.as_str()));
        quotas.any(|quota| quota.key.contains(&KeyPart::Tenant))
    }
}

/// An issuer's key IDs, in source order. A JWKS has a single entry for all of its keys.
pub fn kids(issuer: &Issuer) -> Vec<String> {
    let own = issuer.keys.iter().map(|key| key.kid.clone().unwrap_or_else(|| issuer.name.to_string()));
    own.chain(issuer.has_published_keys().then(|| issuer.name.to_string())).collect()
}

/// The names of the quotas for which [`Revision::is_plain`] holds.
fn plain_quotas(document: &GatewayConfiguration) -> BTreeSet<String> {
    let is_settled = |name: &QuotaName| {
        document.routes.iter().any(|route| {
            let mut charges = route.charges.iter().filter(|charge| charge.quota == *name);
            charges.any(|charge| !is_known_in_advance(&charge.cost) || route.refund_on.is_some())
        })
    };
    let rates =
        document.quotas.iter().filter(|quota| quota.kind() == QuotaKind::Rate && quota.mode == Mode::Enforce);
    rates.filter(|quota| !is_settled(&quota.name)).map(|quota| quota.name.to_string()).collect()
}

/// The names of all revisions' upstreams, sorted.
pub fn upstreams(revisions: &[Revision]) -> Vec<String> {
    let names = revisions.iter().flat_map(|revision| &revision.document.upstreams);
    names.map(|upstream| upstream.name.to_string()).collect::<BTreeSet<_>>().into_iter().collect()
}

/// The first revision that has a route of this name, and the route.
pub fn first_with<'e>(revisions: &'e [Revision], route: &str) -> Option<(&'e Revision, &'e Route)> {
    revisions.iter().find_map(|revision| Some((revision, revision.route(route)?)))
}

/// Checks the name of a route in a plan.
///
/// # Errors
/// If no revision has the route. The error lists the existing names.
pub fn known_route(revisions: &[Revision], name: &str) -> Result<String, Expected> {
    if first_with(revisions, name).is_some() {
        return Ok(name.to_owned());
    }
    let routes = revisions.iter().flat_map(|revision| &revision.document.routes);
    let names: BTreeSet<&str> = routes.map(|route| route.name.as_str()).collect();
    let few: Vec<&str> = names.iter().copied().take(12).collect();
    Err(Expected {
        expected: format!(
            "the name of a route: {}{}",
            few.join(", "),
            if names.len() > few.len() { ", …" } else { "" }
        ),
        help: nearest(name, names.iter().copied()),
    })
}
