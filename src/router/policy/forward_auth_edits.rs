//! A route's request header edits, as its forward auth service sees them. Pure.
//!
//! The service must not approve a client's value that the route replaces for the upstream. It gets the value
//! of a template, but is never given a literal: that may be the upstream's secret, which the service could
//! accept as the client's credential.

use config::access::{CredentialLocation, ForwardAuth};
use config::route::Route;
use http::header::{HeaderMap, HeaderName};
use message::edits::ValueRule;
use message::header_names::lookalike_of;
use message::variables::Variables;

use crate::error::RouteError;

/// These describe the client's request to the service, whatever the route sends upstream.
const FORWARDING_HEADERS: [&str; 3] = ["x-forwarded-for", "x-forwarded-proto", "x-forwarded-port"];

#[derive(Debug)]
struct Edit {
    name: HeaderName,
    value: ValueRule,
    /// Whether the upstream gets none of the earlier values.
    replaces: bool,
}

impl Edit {
    fn is_request_id(&self) -> bool {
        matches!(&self.value, ValueRule::Template(template) if template.is_request_id())
    }
}

#[derive(Debug, Default)]
pub(crate) struct ForwardAuthEdits(Box<[Edit]>);

impl ForwardAuthEdits {
    pub(crate) fn compile(route: &Route) -> Result<Self, RouteError> {
        // The service gets no lookalike names, so `x_org` is edited as `x-org`.
        let plain = |name: &str| lookalike_of(name).unwrap_or_else(|| name.to_owned());
        let locations = route.access.credentials().map_or_default(|access| access.credential_locations());
        let request = &route.headers.request;
        let set = request.set.iter().map(|(name, value)| (name, value, true));
        let added = request.add.iter().map(|(name, value)| {
            let is_removed = request.remove.iter().any(|removed| plain(removed) == plain(name));
            (name, value, is_removed && !request.set.contains_key(name))
        });

        let mut edits = Vec::new();
        for (configured, value, replaces) in set.chain(added) {
            let name = plain(configured);
            let is_credential = ForwardAuth::is_credential_header(&name)
                || locations
                    .iter()
                    .any(|it| matches!(it, CredentialLocation::Header(header) if *header == name));
            if is_credential || FORWARDING_HEADERS.contains(&name.as_str()) {
                continue;
            }
            edits.push(Edit {
                name: name.parse().map_err(|_| RouteError::invalid("header name", configured))?,
                value: ValueRule::compile(value).ok_or_else(|| RouteError::invalid("header", configured))?,
                replaces,
            });
        }
        Ok(Self(edits.into()))
    }

    pub(crate) fn apply(&self, headers: &mut HeaderMap, variables: Option<&Variables>) {
        for Edit { name, value, replaces } in &self.0 {
            let shown = match value {
                ValueRule::Template(_) => value.value(variables),
                // The client has sent the value that the upstream gets.
                ValueRule::Literal(literal) if headers.get_all(name).iter().all(|sent| sent == literal) => {
                    continue;
                }
                ValueRule::Literal(_) => None,
            };
            if *replaces {
                headers.remove(name);
            }
            if let Some(shown) = shown {
                headers.append(name, shown);
            }
        }
    }

    /// Whether the request ID replaces the client's values of this header, and nothing else is added.
    pub(crate) fn sets_to_request_id(&self, name: &HeaderName) -> bool {
        let mut edits = self.0.iter().filter(|edit| edit.name == *name);
        edits.clone().any(|edit| edit.replaces) && edits.all(Edit::is_request_id)
    }

    /// The headers that belong in the cache key. A request ID would make every key unique.
    pub(crate) fn keyed_names(&self) -> impl Iterator<Item = &HeaderName> {
        self.0.iter().filter(|edit| !edit.is_request_id()).map(|edit| &edit.name)
    }
}
