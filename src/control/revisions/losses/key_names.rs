//! The names of routes, issuers and models that a change removes. They are part of some quota keys, so a new
//! name starts new accounts.

use std::collections::BTreeSet;

use config::gateway::GatewayConfiguration;
use config::generated::is_generated;
use config::path::Segment;
use config::quota::{KeyPart, Quota};
use config::route::Route;
use state::accounts::UsageRow;
use state::key::is_per_origin;

use super::Comparison;

pub(super) struct KeyNames {
    routes: BTreeSet<String>,
    issuers: BTreeSet<String>,
    models: BTreeSet<String>,
}

impl KeyNames {
    /// The names that only the configuration before the change has.
    pub fn removed(change: &Comparison<'_>) -> Self {
        Self::only_in(change.before, change.after)
    }

    /// The removed names whose requests `quota` goes on counting, under an added name.
    pub fn renamed(change: &Comparison<'_>, quota: &Quota) -> Self {
        let Comparison { before, after, .. } = change;
        let removed = Self::removed(change);
        let added = Self::only_in(after, before);

        let new_routes = Vec::from_iter(after.all_routes().filter(|route| {
            added.routes.contains(route.name.as_str())
                && route.charges.iter().any(|it| it.quota == quota.name)
        }));
        let new_paths = BTreeSet::from_iter(new_routes.iter().map(|route| literal_prefix(route)));
        // No operator chooses the names of the Kubernetes controller's routes, and a rejection would stop
        // the changes of all namespaces.
        let routes = before.all_routes().filter(|old| {
            removed.routes.contains(old.name.as_str())
                && !is_generated(old.name.as_str())
                && overlaps(&literal_prefix(old), &new_paths)
        });

        let new_issuers = after.issuers.iter().filter(|new| added.issuers.contains(new.name.as_str()));
        let new_issuers = BTreeSet::from_iter(new_issuers.map(|new| &new.issuer));
        let issuers = before
            .issuers
            .iter()
            .filter(|old| removed.issuers.contains(old.name.as_str()) && new_issuers.contains(&old.issuer));

        let new_models = after.models.iter().filter(|new| added.models.contains(new.name.as_str()));
        let new_models =
            BTreeSet::from_iter(new_models.map(|new| new.provider_model.as_ref().unwrap_or(&new.name)));
        let models = before.models.iter().filter(|old| {
            removed.models.contains(old.name.as_str())
                && new_models.contains(old.provider_model.as_ref().unwrap_or(&old.name))
        });

        Self {
            routes: routes.map(|route| route.name.to_string()).collect(),
            issuers: issuers.map(|issuer| issuer.name.to_string()).collect(),
            models: models.map(|model| model.name.to_string()).collect(),
        }
    }

    /// Whether an account of `quota` can have one of the names.
    pub fn affects(&self, quota: &Quota) -> bool {
        quota.key.iter().any(|part| {
            (*part == KeyPart::Route && !self.routes.is_empty())
                || (is_per_origin(part) && !self.issuers.is_empty())
                || (*part == KeyPart::Model && !self.models.is_empty())
        })
    }

    pub fn is_in_key_of(&self, row: &UsageRow) -> bool {
        let issuer = row.label.origin().and_then(|origin| origin.strip_prefix("issuer:"));
        row.label.route().is_some_and(|route| self.routes.contains(route))
            || issuer.is_some_and(|issuer| self.issuers.contains(issuer))
            || row.label.model(&row.quota).is_some_and(|model| self.models.contains(model))
    }

    fn only_in(one: &GatewayConfiguration, other: &GatewayConfiguration) -> Self {
        let [one, other] = [one, other].map(|configuration| Self {
            routes: configuration.route_names().map(ToString::to_string).collect(),
            issuers: configuration.issuers.iter().map(|issuer| issuer.name.to_string()).collect(),
            models: configuration.models.iter().map(|model| model.name.to_string()).collect(),
        });
        Self {
            routes: &one.routes - &other.routes,
            issuers: &one.issuers - &other.issuers,
            models: &one.models - &other.models,
        }
    }
}

/// The segments with which every path of the route begins.
fn literal_prefix(route: &Route) -> Vec<&str> {
    let literal = |segment| match segment {
        Segment::Literal(text) if !text.is_empty() => Some(text),
        _ => None,
    };
    route.matches.path.segments().map_while(literal).collect()
}

/// Whether `path` is one of `others`, or lies above or below one.
fn overlaps<'a>(path: &[&'a str], others: &BTreeSet<Vec<&'a str>>) -> bool {
    (0..path.len()).any(|length| others.contains(&path[..length]))
        || others.range(path.to_vec()..).next().is_some_and(|other| other.starts_with(path))
}
