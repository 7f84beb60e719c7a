//! Fallbacks that are never tried, and models that are reachable in a way that the operator may not intend.
//! It is unsafe if a client can avoid a model's price, or spend a provider's key without authentication or
//! without its team's grant.

use crate::action::Action;
use crate::configuration::GatewayConfiguration;
use crate::findings::{Findings, ValuePath};
use crate::ids::UpstreamName;
use crate::meter::{Meter, Model};
use crate::model_routing::ModelMatch;
use crate::route::Route;
use crate::team::{Team, is_named_after};

pub(super) fn check(configuration: &GatewayConfiguration, findings: &mut Findings<'_>) {
    let models = &configuration.models;
    let routes = ValuePath::section("routes");
    for (index, route) in configuration.routes.iter().enumerate() {
        let Some(meter) = &route.meter else { continue };
        let route_path = routes.index(index);
        let path = route_path.key("meter");

        // One finding of each kind is enough for a route.
        let served = || route.served_models(models);
        let warnings = [
            served().find_map(|model| unusable_fallback(models, meter, model)),
            served().find_map(|model| undeclared_api(meter, model)),
            served().find_map(|model| unselected_upstream(route, model)),
        ];
        for (sentence, help) in warnings.into_iter().flatten() {
            findings.warning(&path, sentence, help);
        }

        let unsafe_settings = [
            served().find_map(|model| unauthenticated_upstream(configuration, route, model)),
            served().find_map(|model| unauthenticated_fallback(configuration, route, meter, model)),
            served().find_map(|model| ungranted_upstream(&configuration.teams, route, model)),
            served().find_map(|model| cheaper_alias(configuration, route, model)),
            ambiguous_deployment(models, route),
        ];
        for (sentence, help) in unsafe_settings.into_iter().flatten() {
            findings.unsafe_setting(&path, sentence, help);
        }
    }
}

/// A sentence and its help.
type Finding = (String, &'static str);

fn unusable_fallback(models: &[Model], meter: &Meter, model: &Model) -> Option<Finding> {
    let is_unusable = |other: &ModelMatch<'_>| !meter.apis_of(other.model).any(|api| model.supports(api));
    let fallback = ModelMatch::of(model).fallbacks(models).find(is_unusable)?;
    let help = if meter.serves(&fallback.model.name) {
        "choose a fallback with the same `api`; requests are not translated"
    } else {
        "add the fallback to `meter.models`"
    };
    Some((format!("On this route, `{}` never falls back to `{}`.", model.name, fallback.name()), help))
}

fn ambiguous_deployment(models: &[Model], route: &Route) -> Option<Finding> {
    let name = route.unlisted_deployment(models)?;
    let first = route.served_models(models).next()?;
    let has_same_prices = |model: &Model| {
        model.per_million == first.per_million
            && model.price_overrides == first.price_overrides
            && model.region_factors == first.region_factors
            && model.per_tool_call == first.per_tool_call
    };
    if route.served_models(models).all(has_same_prices) {
        return None;
    }

    let sentence =
        format!("Every request runs the deployment `{name}`, but the client chooses which model is billed.");
    Some((sentence, "list only the deployment's model in `meter.models`"))
}

fn undeclared_api(meter: &Meter, model: &Model) -> Option<Finding> {
    if !model.api.is_empty() || model.upstream.is_none() {
        return None;
    }

    let first = meter.apis_of(model).next()?;
    let other = meter.apis_of(model).find(|api| *api != first && !(api.is_openai() && first.is_openai()))?;
    let sentence = format!(
        "The upstream of `{}` receives both {} and {} requests, which are not translated.",
        model.name,
        first.as_str(),
        other.as_str()
    );
    Some((sentence, "set the model's `api` to those that its upstream supports"))
}

fn unselected_upstream(route: &Route, model: &Model) -> Option<Finding> {
    let upstream = implied_upstream(route, model)?;
    matches!(route.action, Action::Partition(_) | Action::Split(_))
        .then(|| unlisted_model(model, upstream, &format!("whatever its `{}` selects", route.action.key())))
}

fn ungranted_upstream(teams: &[Team], route: &Route, model: &Model) -> Option<Finding> {
    let upstream = implied_upstream(route, model)?;
    if route.upstreams().any(|own| own == upstream) {
        return None;
    }

    let team = team_without_grant(teams, route, upstream)?;
    Some(unlisted_model(model, upstream, &format!("which team `{}` is not granted", team.name)))
}

fn unauthenticated_upstream(
    configuration: &GatewayConfiguration,
    route: &Route,
    model: &Model,
) -> Option<Finding> {
    let upstream = implied_upstream(route, model)?;
    let is_exposed = configuration.is_open(route)
        && configuration.has_credential(upstream)
        && route.upstreams().all(|own| own != upstream);
    is_exposed.then(|| {
        unlisted_model(model, upstream, "with that upstream's credential and without authentication")
    })
}

/// The model's own upstream, if the route serves the model only because it has no `meter.models`.
fn implied_upstream<'m>(route: &Route, model: &'m Model) -> Option<&'m UpstreamName> {
    let lists_models = route.meter.iter().any(|meter| !meter.models.is_empty());
    if lists_models { None } else { model.upstream.as_ref() }
}

fn unlisted_model(model: &Model, upstream: &UpstreamName, reason: &str) -> Finding {
    let sentence =
        format!("This route sends requests for `{}` to upstream `{upstream}`, {reason}.", model.name);
    (sentence, "list the models that the route should serve in `meter.models`")
}

/// An open route may rely on its provider to check each client's own key, but a provider that is down checks
/// none.
fn unauthenticated_fallback(
    configuration: &GatewayConfiguration,
    route: &Route,
    meter: &Meter,
    model: &Model,
) -> Option<Finding> {
    // Without `meter.models`, `unauthenticated_upstream` reports the fallback's upstream. An optional route
    // means to serve visitors, and needs a budget for them.
    if !configuration.is_open(route) || route.access.is_optional() || meter.models.is_empty() {
        return None;
    }
    let own_upstream = model.upstream.as_ref().or(route.upstreams().next())?;
    if configuration.has_credential(own_upstream) {
        return None;
    }

    let is_paid_by_operator = |other: &ModelMatch<'_>| {
        meter.apis_of(other.model).any(|api| model.supports(api))
            && other.model.upstream.as_ref().is_some_and(|upstream| configuration.has_credential(upstream))
    };
    let fallback = ModelMatch::of(model).fallbacks(&configuration.models).find(is_paid_by_operator)?;
    let sentence = format!(
        "A client without a valid key can use `{}` with your credential, \
         by naming it or as the fallback of `{}`.",
        fallback.name(),
        model.name
    );
    Some((
        sentence,
        "authenticate the route's clients with `access` or `forward_auth`, and give them a budget",
    ))
}

fn team_without_grant<'t>(teams: &'t [Team], route: &Route, upstream: &UpstreamName) -> Option<&'t Team> {
    let owner = |name: &str| {
        teams
            .iter()
            .filter(|team| is_named_after(name, team.name.as_str()))
            .max_by_key(|team| team.name.as_str().len())
    };
    owner(route.name.as_str())
        .filter(|team| !team.upstreams.contains(upstream) && owner(upstream.as_str()) != Some(*team))
}

/// A pattern through which clients can call another entry's model at a lower price.
fn cheaper_alias(configuration: &GatewayConfiguration, route: &Route, pattern: &Model) -> Option<Finding> {
    if !pattern.name.is_pattern() {
        return None;
    }
    let prices = pattern.per_million.as_ref()?;
    let upstream = pattern.upstream.as_ref().or(route.upstreams().next())?;

    let models = &configuration.models;
    models.iter().find_map(|other| {
        let other_prices = other.per_million.as_ref()?;
        let costs_more = other_prices.input > prices.input || other_prices.output > prices.output;
        if !costs_more {
            return None;
        }

        let provider_model = ModelMatch::of(other).provider_model();
        let capture = pattern.provider_model.as_ref().unwrap_or(&pattern.name).capture(&provider_model)?;
        let alias = pattern.name.as_str().replace('*', capture);
        let is_alias = ModelMatch::find(models, &alias)?.model.name == pattern.name
            && may_run_at(configuration, other, upstream);

        let sentence = format!(
            "Clients can call `{}` as `{alias}`, at the lower prices of `{}`.",
            other.name, pattern.name
        );
        is_alias.then_some((sentence, "add a model with that name, or raise the pattern's prices"))
    })
}

/// A model without an upstream runs at those of the routes that serve it. If none does, it may run anywhere.
fn may_run_at(configuration: &GatewayConfiguration, model: &Model, upstream: &UpstreamName) -> bool {
    if let Some(own) = &model.upstream {
        return own == upstream;
    }

    let serves = |route: &&Route| route.meter.iter().any(|meter| meter.apis_of(model).next().is_some());
    let mut routes = configuration.routes.iter().filter(serves).peekable();
    routes.peek().is_none() || routes.any(|route| route.upstreams().any(|own| own == upstream))
}
