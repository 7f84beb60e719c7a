//! Keeps a namespace from undoing the header edits of `route_defaults`, and from choosing the key of a default quota.
//!
//! The grants are those that a team's operators need for the same change.

use config::headers::{EditValue, Headers};
use config::quota::KeyPart;
use config::route::Route;
use config::template::HeaderTemplate;
use message::header_effect::{HeaderEffect, is_same_header};

use super::Builder;
use crate::rule::{Rule, RuleError};

impl Builder<'_> {
    pub(crate) fn has_default_request_edit(&self, name: &str) -> bool {
        let Some(defaults) = &self.base.route_defaults else { return false };
        let effect = HeaderEffect::on_request(&defaults.headers, name);
        effect.is_removed || !effect.values.is_empty()
    }

    /// `route` is one of the routes of `rule`, with its effective edits.
    pub(super) fn check_default_headers(
        &self,
        namespace: &str,
        rule: &Rule,
        route: &Route,
    ) -> Result<(), RuleError> {
        let Some(defaults) = &self.base.route_defaults else { return Ok(()) };
        let team = self.team(namespace);

        for quota in defaults.charges.iter().filter_map(|charge| self.base.quota(charge.quota.as_str())) {
            if team.is_some_and(|team| team.quotas.contains(&quota.name)) {
                continue;
            }
            for part in &quota.key {
                if let KeyPart::Header(header) = part
                    && chooses_value(route, &defaults.headers, header)
                {
                    return Err(RuleError::DefaultQuotaKey {
                        namespace: namespace.to_owned(),
                        quota: quota.name.to_string(),
                        header: header.clone(),
                    });
                }
            }
        }

        let Headers { request, response } = &defaults.headers;
        let in_request = request.remove.iter().chain(request.set.keys()).chain(request.add.keys());
        let in_request = in_request
            .filter(|name| overrides_request_header(namespace, rule, route, &defaults.headers, name));
        let in_response = response.remove.iter().chain(response.set.keys()).chain(response.add.keys());
        let in_response = in_response.chain(response.always.keys()).filter(|name| {
            HeaderEffect::on_response(&route.headers, name)
                != HeaderEffect::on_response(&defaults.headers, name)
        });
        match in_request.chain(in_response).find(|name| team.is_none_or(|team| !team.headers.contains(name)))
        {
            Some(header) => {
                Err(RuleError::DefaultHeader { namespace: namespace.to_owned(), header: header.clone() })
            }
            None => Ok(()),
        }
    }
}

fn chooses_value(route: &Route, defaults: &Headers, name: &str) -> bool {
    if route.upstreams().next().is_none() {
        return false;
    }

    let from_credential = route.access.token().into_iter().flat_map(|access| access.identity_headers.keys());
    let from_forward_auth = route.forward_auth.iter().flat_map(|forward_auth| &forward_auth.copy_headers);
    if from_credential.chain(from_forward_auth).any(|other| is_same_header(other, name)) {
        return true;
    }

    // Every Ingress sets `X-Real-IP` to the client's address, which is not the namespace's choice.
    let is_client_address =
        |value: &EditValue| value.template() == HeaderTemplate::parse("{client_address}").ok().as_ref();
    let values = HeaderEffect::on_request(&route.headers, name).values;
    values != HeaderEffect::on_request(defaults, name).values
        && !matches!(values[..], [(_, _, value)] if is_client_address(value))
}

fn overrides_request_header(
    namespace: &str,
    rule: &Rule,
    route: &Route,
    defaults: &Headers,
    name: &str,
) -> bool {
    let effect = HeaderEffect::on_request(&route.headers, name);
    if rule.responds_itself() || effect == HeaderEffect::on_request(defaults, name) {
        return false;
    }

    // A namespace may withhold a header from its own Services.
    let is_withheld = effect.is_removed && effect.values.is_empty();
    let stays_in_namespace =
        route.forward_auth.is_none() && rule.services.iter().all(|it| it.namespace == namespace);
    !(is_withheld && stays_in_namespace)
}
