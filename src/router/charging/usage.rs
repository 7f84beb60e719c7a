//! Selects the accounts that a route with `usage: true` shows to its caller. Pure.
//!
//! A caller sees only accounts that its own credential names. Quotas that all callers share would reveal the
//! traffic of others, and quotas in shadow mode are not advertised.

use std::sync::Arc;

use config::date::DateOrTime;
use config::gateway::GatewayConfiguration;
use config::ids::ModelName;
use config::quota::{KeyPart, Mode, Quota};
use config::route::Route;
use message::named_values::parameters;
use message::rejection::Rejection;
use state::accounts::UsageRow;
use state::secret::SecretKey;

use super::quota_key::{KeySource, QuotaKey};

/// The calendar quotas that are charged by tenant, client or claim.
pub struct UsageRule {
    /// One for each quota, or for each of the routes and models that it counts by.
    keys: Box<[UsageKey]>,
}

pub struct UsageKey {
    pub key: QuotaKey,
    /// Whether a route charges the quota. If none does, only the quota service can charge it, and it may not
    /// apply to the caller.
    pub has_route: bool,
    /// Set if the quota counts by model. The caller sees only the models that it has used.
    pub model: Option<ModelName>,
}

impl UsageRule {
    pub(crate) fn compile(document: &GatewayConfiguration, secret: SecretKey) -> Self {
        let mut keys = Vec::new();
        for quota in document.quotas.iter().filter(|quota| is_shown_to_callers(quota)) {
            keys.extend(usage_keys(document, quota, secret));
        }
        Self { keys: keys.into() }
    }

    /// The caller's keys. It has none in a quota that counts by something that its credential lacks.
    pub fn keys<'r>(&'r self, caller: &'r KeySource<'_>) -> impl Iterator<Item = &'r UsageKey> {
        self.keys.iter().filter(|usage| usage.key.is_complete(caller))
    }
}

fn is_shown_to_callers(quota: &Quota) -> bool {
    quota.records_usage() && quota.mode == Mode::Enforce && quota.key.iter().any(KeyPart::is_authenticated)
}

/// One key for each combination of the routes and models that `quota` counts by.
fn usage_keys(document: &GatewayConfiguration, quota: &Quota, secret: SecretKey) -> Vec<UsageKey> {
    let mut routes = charging_routes(document, quota);
    let has_route = !routes.is_empty();
    if !quota.key.contains(&KeyPart::Route) {
        // The route's name is not a part of this key, so any one route will do.
        routes = Vec::from_iter(document.routes.first());
    }

    let models = if quota.is_per_model() {
        document.models.iter().map(|model| Some(&model.name)).collect()
    } else {
        vec![None]
    };

    let quota = Arc::new(quota.clone());
    let mut keys = Vec::new();
    for route in routes {
        let key = QuotaKey::new(Arc::clone(&quota), route.name.clone(), secret, false);
        for model in &models {
            keys.push(UsageKey { key: key.clone(), has_route, model: model.cloned() });
        }
    }
    keys
}

/// The routes that charge `quota`, directly or as the `overflow` of another quota.
fn charging_routes<'d>(document: &'d GatewayConfiguration, quota: &Quota) -> Vec<&'d Route> {
    let overflowing = document.quotas.iter().filter(|other| other.overflow.as_ref() == Some(&quota.name));
    let mut names: Vec<_> = overflowing.map(|other| &other.name).collect();
    names.push(&quota.name);

    let charges_quota = |route: &&Route| route.charges.iter().any(|charge| names.contains(&&charge.quota));
    document.routes.iter().filter(charges_quota).collect()
}

/// The value of the query parameter `period`.
#[derive(Debug, PartialEq, Eq)]
pub enum PeriodFilter {
    Current,
    Previous,
    All,
    /// The periods whose name starts with this.
    Named(String),
}

impl PeriodFilter {
    /// # Errors
    /// The parameter is invalid or repeated.
    pub fn of_query(query: Option<&str>) -> Result<Self, Rejection> {
        let mut values = parameters(query, "period");
        let Some(value) = values.next() else { return Ok(Self::Current) };
        let is_repeated = values.next().is_some();
        let only_value = if is_repeated { None } else { value.as_deref() };

        match only_value {
            Some("current") => Ok(Self::Current),
            Some("previous") => Ok(Self::Previous),
            Some("all") => Ok(Self::All),
            Some(name) if is_period_name(name) => Ok(Self::Named(name.to_owned())),
            _ => Err(Rejection::Malformed {
                why: "`period` must be one of `current`, `previous`, `all`, `never`, or a name such as \
                      2026-01 or 2026-01-31",
            }),
        }
    }

    /// - `current`: the row of the same key for the current period.
    pub fn selects(&self, row: &UsageRow, current: &UsageRow) -> bool {
        match self {
            Self::Current => row.id == current.id,
            Self::Previous => row.bounds.end() == Some(current.bounds.start()),
            Self::All => true,
            Self::Named(name) => row.period().is_some_and(|period| period.to_string().starts_with(name)),
        }
    }
}

/// Whether `name` is a year, a month, a date, a time or `never`.
fn is_period_name(name: &str) -> bool {
    if name == "never" {
        return true;
    }

    // A year or a month is completed to its first date. Periods are named in one spelling only.
    let names = |at: DateOrTime| at.time.is_some() || at.date.to_string().starts_with(name);
    ["-01-01", "-01", ""].iter().any(|suffix| DateOrTime::parse(&format!("{name}{suffix}")).is_ok_and(names))
}
