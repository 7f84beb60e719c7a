//! Keeps a namespace from undoing the header edits of `route_defaults`, and from choosing the key of a
//! default quota.
//!
//! The grants are those that a team's operators need for the same change.

use std::borrow::Cow;
use std::collections::BTreeSet;

use config::expressions::MissingGrant;
use config::headers::{EditValue, Headers};
use config::quota::KeyPart;
use config::route::Route;
use config::template::HeaderTemplate;
use message::header_effect::{HeaderEffect, is_same_header};
use serde_json::{Value, json};

use super::Builder;
use crate::object::Object;
use crate::rule::{INGRESS_HEADERS, Rule, RuleError};

impl Builder<'_> {
    pub(crate) fn has_default_request_edit(&self, name: &str) -> bool {
        let Some(defaults) = &self.base.route_defaults else { return false };
        let effect = HeaderEffect::on_request(&defaults.headers, name);
        effect.is_removed || !effect.values.is_empty()
    }

    /// The rules without the edits that would override a default header without a grant. Warns of those.
    pub(super) fn yield_to_default_headers<'r>(
        &mut self,
        object: &Object,
        rules: &'r [Rule],
    ) -> Cow<'r, [Rule]> {
        let Some(defaults) = &self.base.route_defaults else { return Cow::Borrowed(rules) };
        if defaults.headers == Headers::default() {
            return Cow::Borrowed(rules);
        }

        let namespace = &object.key.namespace;
        let mut rules = rules.to_vec();
        let mut ignored = BTreeSet::new();
        for rule in &mut rules {
            ignored.extend(self.drop_overrides(namespace, rule, &defaults.headers));
        }

        if !ignored.is_empty() {
            let message = format!(
                "`route_defaults` takes precedence, so the edits of these headers are ignored: {}. Remove \
                 the edits, or let an operator add the headers to `teams.{namespace}.headers`.",
                Vec::from_iter(ignored).join(", ")
            );
            self.warn(object, "HeaderNotPermitted", message);
        }
        Cow::Owned(rules)
    }

    /// Returns the headers that do not get what the rule asks for.
    fn drop_overrides(&self, namespace: &str, rule: &mut Rule, defaults: &Headers) -> Vec<String> {
        let team = self.team(namespace);
        let lacks_grant = |name: &&String| team.is_none_or(|team| !team.headers.contains(*name));
        // A namespace may withhold a header from its own Services.
        let may_withhold = self.stays_in_namespace(namespace, rule);
        let Some(headers) = rule.settings.get_mut("headers") else { return Vec::new() };
        let Headers { request, response } = defaults;
        let mut ignored = Vec::new();

        if let Some(edits) = headers.get_mut("request") {
            let names = request.remove.iter().chain(request.set.keys()).chain(request.add.keys());
            for name in BTreeSet::from_iter(names.filter(lacks_grant)) {
                let own = OwnEdits::take(edits, name, may_withhold);
                if own.differ_from(&HeaderEffect::on_request(defaults, name)) {
                    ignored.push(name.clone());
                }
                // A default that only appends would pass on the client's value, which the rule keeps out.
                if own.replace
                    && !request.set.contains_key(name)
                    && let Some(value) = request.add.get(name)
                {
                    edits["set"][name] = json!(value);
                }
            }
        }

        if let Some(edits) = headers.get_mut("response") {
            let names = response.remove.iter().chain(response.set.keys()).chain(response.add.keys());
            for name in names.chain(response.always.keys()).filter(lacks_grant) {
                if OwnEdits::take(edits, name, false).differ_from(&HeaderEffect::on_response(defaults, name))
                {
                    ignored.push(name.clone());
                }
            }
        }
        ignored
    }

    fn stays_in_namespace(&self, namespace: &str, rule: &Rule) -> bool {
        let policy = rule.policy.as_ref().and_then(|name| self.policy(namespace, name).ok());
        let has_forward_auth = rule.auth_service.is_some()
            || policy.is_some_and(|policy| policy.restrictions().any(|key| key == "forward_auth"));
        !has_forward_auth && rule.services.iter().all(|service| service.namespace == namespace)
    }

    /// A route that supplies or hides a header would decide the result of a default expression that reads it.
    pub(super) fn check_default_inputs(&self, namespace: &str, route: &Route) -> Result<(), RuleError> {
        if let Some(MissingGrant { section, name }) =
            self.base.blinded_default(route, None, self.team(namespace))
        {
            return Err(RuleError::HiddenInput { namespace: namespace.to_owned(), section, name });
        }
        for header in authenticated_headers(route) {
            if let Some(MissingGrant { section, name }) =
                self.base.default_reading(header, self.team(namespace))
            {
                let namespace = namespace.to_owned();
                return Err(RuleError::DefaultInput { namespace, section, name, header: header.clone() });
            }
        }
        Ok(())
    }

    /// Such an edit cannot be ignored, because the client would then choose the header's value.
    pub(super) fn check_default_quota_keys(&self, namespace: &str, route: &Route) -> Result<(), RuleError> {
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
        Ok(())
    }
}

/// The edits of one header that have been taken out of a rule.
#[derive(Default)]
struct OwnEdits {
    values: Vec<Value>,
    /// Whether they discard the header's earlier values.
    replace: bool,
}

impl OwnEdits {
    /// `edits` is `headers.request` or `headers.response`. With `keeps_removal`, a mere removal stays there.
    fn take(edits: &mut Value, name: &str, keeps_removal: bool) -> Self {
        let mut taken = Self::default();
        for operation in ["set", "add", "always"] {
            let Some(Value::Object(values)) = edits.get_mut(operation) else { continue };
            let spellings = Vec::from_iter(values.keys().filter(|it| is_same_header(it, name)).cloned());
            for spelling in spellings {
                taken.values.extend(values.remove(&spelling));
                taken.replace |= operation != "add";
            }
        }
        if keeps_removal && taken.values.is_empty() {
            return taken;
        }

        if let Some(Value::Array(removed)) = edits.get_mut("remove") {
            taken.replace |= removed.extract_if(.., |it| it.as_str() == Some(name)).count() > 0;
        }
        taken
    }

    fn differ_from(&self, default: &HeaderEffect<'_>) -> bool {
        let has_effect = self.replace || !self.values.is_empty();
        has_effect && self.values != Vec::from_iter(default.values.iter().map(|(_, _, value)| json!(value)))
    }
}

/// The headers that the route's own authentication sets.
fn authenticated_headers(route: &Route) -> impl Iterator<Item = &String> {
    let from_credential =
        route.access.credentials().into_iter().flat_map(|access| access.identity_headers.keys());
    let from_forward_auth = route.forward_auth.iter().flat_map(|forward_auth| &forward_auth.copy_headers);
    from_credential.chain(from_forward_auth)
}

fn chooses_value(route: &Route, defaults: &Headers, name: &str) -> bool {
    if route.upstreams().next().is_none() {
        return false;
    }

    if authenticated_headers(route).any(|other| is_same_header(other, name)) {
        return true;
    }

    // What every Ingress sets is not the namespace's choice.
    let is_implicit = |value: &EditValue| {
        INGRESS_HEADERS.into_iter().any(|(header, template)| {
            is_same_header(header, name) && value.template() == HeaderTemplate::parse(template).ok().as_ref()
        })
    };
    let values = HeaderEffect::on_request(&route.headers, name).values;
    values != HeaderEffect::on_request(defaults, name).values
        && !matches!(values[..], [(_, _, value)] if is_implicit(value))
}
