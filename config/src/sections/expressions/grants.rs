//! Finds the expressions of `route_defaults` that a route undoes. The admin API and the Kubernetes controller
//! both require a grant of the route's team for that.

use super::{ExpressionKey, ExpressionSource, NamedExpressions, Rules};
use crate::access::CredentialLocation;
use crate::configuration::GatewayConfiguration;
use crate::route::{Charge, Route};
use crate::team::Team;

/// A rule, value or quota of `route_defaults` that a team's route undoes. It names the grant that is missing.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MissingGrant {
    /// `require`, `values` or `quotas`: a key of both `route_defaults` and a team.
    pub section: &'static str,
    pub name: String,
}

impl GatewayConfiguration {
    /// The first default rule or value that a route's effective `require` and `values` drop or redefine
    /// without a grant. The route may keep the definitions of its `predecessor`.
    pub fn redefined_default(
        &self,
        require: &Rules,
        values: &NamedExpressions,
        predecessor: Option<&Route>,
        team: Option<&Team>,
    ) -> Option<MissingGrant> {
        let defaults = self.route_defaults.as_ref()?;

        for (name, source) in &defaults.require {
            let own = require.get(name);
            let is_allowed = own == Some(source)
                || predecessor.is_some_and(|old| old.require.get(name) == own)
                || team.is_some_and(|team| team.require.contains(name));
            if !is_allowed {
                return Some(MissingGrant { section: "require", name: name.clone() });
            }
        }

        // Even if the defaults leave a value to each route, it decides the key or the cost of their quota.
        let charged = defaults.charges.iter().flat_map(|charge| self.values_of(charge));
        for name in defaults.values.keys().map(String::as_str).chain(charged) {
            let own = values.get(name);
            let is_allowed = own == defaults.values.get(name)
                || predecessor.is_some_and(|old| old.values.get(name) == own)
                || team.is_some_and(|team| team.values.iter().any(|granted| granted == name));
            if !is_allowed {
                return Some(MissingGrant { section: "values", name: name.to_owned() });
            }
        }
        None
    }

    /// The first default expression that reads `header`, and for which `team` has no grant. A route that
    /// supplies the header from its own authentication would decide the result.
    pub fn default_reading(&self, header: &str, team: Option<&Team>) -> Option<MissingGrant> {
        self.ungranted_default(team, |source| source.may_read_header(header))
    }

    /// The first default expression from which a new entry of the route's `credential_from` hides an input.
    pub fn blinded_default(
        &self,
        route: &Route,
        predecessor: Option<&Route>,
        team: Option<&Team>,
    ) -> Option<MissingGrant> {
        let known = predecessor.and_then(|old| old.access.credentials());
        let known = known.into_iter().flat_map(|old| &old.credential_from).map(|source| &source.location);
        let locations = route.access.credentials()?.credential_from.iter().map(|source| &source.location);
        let mut added = locations.filter(|location| known.clone().all(|old| old != *location));
        added.find_map(|location| self.ungranted_default(team, |source| source.may_read(location)))
    }

    fn ungranted_default(
        &self,
        team: Option<&Team>,
        is_affected: impl Fn(&ExpressionSource) -> bool,
    ) -> Option<MissingGrant> {
        let defaults = self.route_defaults.as_ref()?;
        for (key, _) in defaults.expressions().filter(|(_, source)| is_affected(source)) {
            let (section, names) = match key {
                ExpressionKey::Rule(name) => ("require", vec![name]),
                ExpressionKey::Value(name) => ("values", vec![name]),
                ExpressionKey::When(index) => {
                    let charges = Charge::entries(&defaults.charges).nth(index).unwrap_or_default();
                    ("quotas", charges.iter().map(|charge| charge.quota.as_str()).collect())
                }
            };
            let is_granted = |name: &str| {
                team.is_some_and(|team| match key {
                    ExpressionKey::Rule(_) => team.require.iter().any(|granted| granted == name),
                    ExpressionKey::Value(_) => team.values.iter().any(|granted| granted == name),
                    ExpressionKey::When(_) => team.quotas.iter().any(|granted| granted.as_str() == name),
                })
            };
            if let Some(name) = names.into_iter().find(|name| !is_granted(name)) {
                return Some(MissingGrant { section, name: name.to_owned() });
            }
        }
        None
    }
}

impl ExpressionSource {
    /// Whether the expression names the header, cookie or query parameter of a custom credential.
    pub fn may_read(&self, location: &CredentialLocation) -> bool {
        match location {
            CredentialLocation::Header(name) => self.may_read_header(name),
            CredentialLocation::Cookie(name) => self.mentions("cookies", name),
            CredentialLocation::Query(name) => self.mentions("query", name),
            CredentialLocation::Authorization | CredentialLocation::WebsocketProtocol(_) => false,
        }
    }

    fn may_read_header(&self, name: &str) -> bool {
        self.mentions("headers", name) || (name == "cookie" && self.0.contains("cookies"))
    }

    /// Whether the source has the word `field`, and `name` in any spelling.
    fn mentions(&self, field: &str, name: &str) -> bool {
        let plain = |name: &str| name.replace(|c: char| !c.is_ascii_alphanumeric(), "-");
        let quoted = self.0.split(['\'', '"']);
        let identifiers = self.0.split(|c: char| !c.is_ascii_alphanumeric() && !matches!(c, '_' | '-'));
        self.0.contains(field) && quoted.chain(identifiers).any(|word| plain(word) == plain(name))
    }
}
