//! Evaluates the rules, values and quota conditions of the matching route offline, with the code of a node.

use std::collections::BTreeMap;

use auth::Identity;
use config::gateway::GatewayConfiguration;
use config::ids::{PlanName, TenantId};
use config::route::Route;
use message::paths;
use message::received::Received;
use message::rejection::Rejection;
use message::variables::Variables;
use router::policy::decision_headers::AuthResult;
use router::policy::expressions::{
    Attributes, ComputedValues, Evaluation, Programs, RouteExpressions, json_body,
};
use serde_json::{Map, Value};
use state::keyring::{IssuerSource, TokenFacts};

use super::explanation::Explanation;

/// The arguments that expressions can read.
pub(super) struct Sample<'a> {
    pub received: &'a Received,
    pub claims: &'a BTreeMap<String, Vec<String>>,
    pub plan: Option<&'a PlanName>,
    pub body: &'a [u8],
}

impl Sample<'_> {
    /// Adds the results to the explanation of the match.
    pub(super) fn explain(&self, document: &GatewayConfiguration, explanation: &mut Explanation) {
        let is_matched = |route: &&Route| explanation.route.as_deref() == Some(route.name.as_str());
        let Some(route) = document.routes.iter().find(is_matched) else { return };
        // Its choices lack the classes whose quota needs an identity.
        let anonymous = self.identity(document, route).is_none().then(|| document.anonymous_variant(route));
        let compiled = RouteExpressions::of_route(document, anonymous.as_ref().unwrap_or(route));
        let Ok(Some(expressions)) = compiled else { return };
        if explanation.is_rejected {
            return;
        }

        if let Err(rejection) = self.evaluate(document, route, &expressions, explanation) {
            explanation.reject(&rejection);
            explanation.target = None;
        }
    }

    fn evaluate(
        &self,
        document: &GatewayConfiguration,
        route: &Route,
        expressions: &RouteExpressions,
        explanation: &mut Explanation,
    ) -> Result<(), Rejection> {
        let received = self.received;
        expressions.check_connection(received)?;
        let json = match expressions.json_bytes_max() {
            Some(bytes_max) if self.body.len() as u64 > bytes_max => {
                return Err(Rejection::BodyTooLarge { bytes_max });
            }
            Some(_) => json_body::parse(received.headers(), self.body)?,
            None => None,
        };
        let identity = self.identity(document, route);
        let tenant = identity.as_ref().and_then(|identity| document.tenant(identity.tenant.as_ref()?));
        let plan = self.plan.or_else(|| tenant?.plan.as_ref());
        // No auth service is called, so `--header` stands for its response too.
        let auth = AuthResult { identity: identity.as_ref(), forward_auth: Some(received.headers()) };
        let attributes = Attributes::new(expressions, received, auth, plan, json.as_ref());
        let mut evaluation = Evaluation::new(expressions, &attributes);

        evaluation.check_rules()?;
        explanation.rules = route.require.keys().cloned().collect();

        let mut values = ComputedValues::default();
        evaluation.forward_auth_values(&mut values)?;
        let mut charged = Vec::new();
        for (charge, description) in route.charges.iter().zip(&explanation.charges) {
            let needs_caller = document.needs_identity(charge.quota.as_str());
            if (needs_caller && identity.is_none()) || evaluation.terms(&charge.quota, &mut values)?.is_none()
            {
                explanation.skipped.push(charge.quota.to_string());
            } else {
                charged.push(description.clone());
            }
        }
        explanation.charges = charged;

        let variables = Variables::default().with_values(route, evaluation.template_values(&mut values)?);
        explanation.values = values.iter().map(|(name, value)| (name.to_owned(), value)).collect();
        if let Some(new) = &variables.new_path {
            let target =
                paths::rewrite_target(new, &route.matches.path, received.sent_path(), received.query());
            explanation.target = Some(target?);
        }
        Ok(())
    }

    /// The holder of a token of the route's first issuer, or else of an API key. `None` if it is anonymous.
    fn identity(&self, document: &GatewayConfiguration, route: &Route) -> Option<Identity> {
        let access = route.access.credentials()?;
        if access.optional && self.claims.is_empty() && self.plan.is_none() {
            return None;
        }

        let issuer = document.issuers.iter().find(|issuer| access.issuers.first() == Some(&issuer.name));
        let [tenant, client, scope] = match issuer {
            Some(issuer) => {
                [&issuer.tenant_claim, &issuer.client_claim, &issuer.scope_claim].map(String::as_str)
            }
            None => ["tenant", "sub", "scope"],
        };
        let is_service = issuer.is_some_and(|issuer| issuer.service.is_some());
        let given = if is_service {
            let programs = Programs::compile(route.expressions());
            let names: Vec<&str> =
                programs.claims().chain(route.claims()).chain([tenant, client, scope]).collect();
            select_ignoring_case(self.claims, &names)
        } else {
            self.claims.clone()
        };

        let first = |claim: &str| given.get(claim)?.first();
        let is_separator = |it: char| it.is_whitespace() || (is_service && it == ',');
        let scopes = given.get(scope).into_iter().flatten().flat_map(|list| list.split(is_separator));
        let mut identity = Identity {
            tenant: first(tenant).and_then(|tenant| TenantId::parse(tenant).ok()),
            client: first(client).map(|client| client.as_str().into()),
            scopes: scopes.filter(|scope| !scope.is_empty()).map(Box::from).collect(),
            ..Identity::default()
        };

        if let Some(issuer) = issuer {
            let claims = if is_service { joined(&given) } else { typed(&given) };
            let source = IssuerSource::of(issuer);
            let issuer = issuer.name.clone();
            let facts = TokenFacts { issuer, source, tenant: None, subject: None, id: None, issued: None };
            identity.token = Some(Box::new(facts));
            for (name, values) in &given {
                let values = values.iter().map(|value| Box::from(value.as_str())).collect();
                identity.claims.insert(name.as_str().into(), values);
            }
            identity.typed_claims = claims.into_iter().map(|(name, it)| (name.into(), it)).collect();
        }
        Some(identity)
    }
}

/// The claims in `names`, spelled as they are there. Header names are case-insensitive.
fn select_ignoring_case(
    claims: &BTreeMap<String, Vec<String>>,
    names: &[&str],
) -> BTreeMap<String, Vec<String>> {
    let mut selected = BTreeMap::new();
    for &name in names {
        let matching = claims.iter().filter(|(given, _)| given.eq_ignore_ascii_case(name));
        let values: Vec<String> = matching.flat_map(|(_, values)| values).cloned().collect();
        if !values.is_empty() {
            selected.insert(name.to_owned(), values);
        }
    }
    selected
}

/// The claims of an auth service are headers. Each is one string, without spaces around its commas.
fn joined(claims: &BTreeMap<String, Vec<String>>) -> Map<String, Value> {
    let mut all = Map::new();
    for (name, texts) in claims {
        let text = texts.join(",");
        let items: Vec<&str> = text.split(',').map(str::trim).filter(|item| !item.is_empty()).collect();
        all.insert(name.clone(), Value::from(items.join(",")));
    }
    all
}

/// A value that parses as JSON has that type. A repeated claim is a list, and `a.b` is also the member `b`
/// of `a`.
fn typed(claims: &BTreeMap<String, Vec<String>>) -> Map<String, Value> {
    let parse =
        |text: &String| serde_json::from_str::<Value>(text).unwrap_or_else(|_| Value::from(text.as_str()));

    let mut all = Map::new();
    for (name, texts) in claims {
        let value = match texts.as_slice() {
            [text] => parse(text),
            _ => Value::Array(texts.iter().map(parse).collect()),
        };
        insert_nested(&mut all, name, value);
    }
    all
}

fn insert_nested(members: &mut Map<String, Value>, name: &str, value: Value) {
    if let Some((outer, inner)) = name.split_once('.')
        && let Value::Object(nested) = members.entry(outer).or_insert_with(|| Value::Object(Map::new()))
    {
        insert_nested(nested, inner, value.clone());
    }
    members.insert(name.to_owned(), value);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_claim_of_an_auth_service_is_one_string_without_spaces_around_commas() {
        let groups = vec!["dev, admin".to_owned(), "7".to_owned()];
        let claims = BTreeMap::from([("x-groups".to_owned(), groups)]);

        assert_eq!(joined(&claims)["x-groups"], "dev,admin,7");
    }
}
