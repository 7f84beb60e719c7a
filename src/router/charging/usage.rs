//! Selects the accounts that a route with `usage: true` shows to its caller. Pure.
//!
//! A caller sees only accounts that its own credential names. Quotas that all callers share would reveal the traffic of
//! others, and quotas in shadow mode are not advertised.

use std::sync::Arc;

use config::gateway::GatewayConfiguration;
use config::ids::ModelName;
use config::period::BillingAnchor;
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
    /// If not, only the quota service can charge it, and it may not apply to the caller.
    pub has_route: bool,
    /// Set if the quota counts by model. The caller sees only the models that it has used.
    pub model: Option<ModelName>,
}

impl UsageRule {
    pub(crate) fn compile(document: &GatewayConfiguration, secret: SecretKey) -> Self {
        let is_shown = |quota: &&Quota| {
            quota.records_usage()
                && quota.mode == Mode::Enforce
                && quota.key.iter().any(KeyPart::is_authenticated)
        };
        let mut keys = Vec::new();
        for quota in document.quotas.iter().filter(is_shown) {
            let overflowing = document.quotas.iter().filter(|it| it.overflow.as_ref() == Some(&quota.name));
            let names: Vec<_> = overflowing.chain([quota]).map(|it| &it.name).collect();
            let routes = document.routes.iter();
            let mut routes =
                routes.filter(|route| route.charges.iter().any(|charge| names.contains(&&charge.quota)));
            let shared = Arc::new(quota.clone());
            let models: Vec<_> = match quota.is_per_model() {
                true => document.models.iter().map(|model| Some(&model.name)).collect(),
                false => vec![None],
            };
            let mut add = |route: &Route, has_route| {
                let key = QuotaKey::new(Arc::clone(&shared), route.name.clone(), secret, false);
                keys.extend(models.iter().map(|model| UsageKey {
                    key: key.clone(),
                    has_route,
                    model: model.cloned(),
                }));
            };
            if quota.key.contains(&KeyPart::Route) {
                routes.for_each(|route| add(route, true));
            } else if let Some(any) = document.routes.first() {
                // The route's name is not a part of this key.
                add(any, routes.next().is_some());
            }
        }
        Self { keys: keys.into() }
    }

    /// The caller's keys. It has none in a quota that counts by something that its credential lacks.
    pub fn keys<'r>(&'r self, caller: &'r KeySource<'_>) -> impl Iterator<Item = &'r UsageKey> {
        self.keys.iter().filter(|usage| usage.key.is_complete(caller))
    }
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
        match value.as_deref().filter(|_| values.next().is_none()) {
            Some("current") => Ok(Self::Current),
            Some("previous") => Ok(Self::Previous),
            Some("all") => Ok(Self::All),
            Some(name) if is_period_name(name) => Ok(Self::Named(name.to_owned())),
            _ => Err(Rejection::Malformed {
                why: "`period` must be one of `current`, `previous`, `all`, `never`, or a name such as 2026-01 or 2026-01-31",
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
    name == "never"
        || ["-01-01", "-01", ""].iter().any(|rest| BillingAnchor::parse(&format!("{name}{rest}")).is_ok())
            && !name.contains(['/', '.'])
}
