//! Applies `route_defaults` to the routes of a file, and explains diagnostics about values that a route does
//! not spell out.

use std::collections::{BTreeMap, BTreeSet};

use crate::configuration::{GatewayConfiguration, PartialConfiguration};
use crate::diagnostic::Diagnostic;
use crate::findings::{Findings, ValuePath};
use crate::headers::{EditValue, Edits};
use crate::profile::Profile;
use crate::route::charges::to_entries;
use crate::route::{Charge, Route};
use crate::route_defaults::{DefaultKey, RouteDefaults};
use crate::section::{Partial, Section, names};
use crate::template::Part;
use crate::units::show_duration;
use crate::upstream::Upstream;

/// The keys that routes have inherited, by paths such as `routes[2].quotas`.
pub(super) type Inherited = BTreeMap<String, &'static str>;

pub(super) fn apply(configuration: &mut PartialConfiguration, findings: &mut Findings<'_>) -> Inherited {
    let mut inherited = Inherited::new();
    let Some(Ok(mut defaults)) = configuration.route_defaults.take().map(RouteDefaults::complete) else {
        return inherited;
    };
    remove_unknown_quotas(&mut defaults, configuration, findings);
    configuration.route_defaults = Some(defaults.partial());

    let routes = ValuePath::section("routes");
    let mut copied_bytes = 0;
    for (index, route) in configuration.routes.iter_mut().enumerate() {
        let path = routes.index(index);
        check_provider_headers(route, &defaults.headers.request, &configuration.upstreams, &path, findings);

        let is_transparent_itself =
            route.profile == Some(Profile::Transparent) && defaults.profile == Profile::Strict;
        let keys = defaults.apply(route);
        if is_transparent_itself {
            check_profile(&keys, &path, findings);
        }
        if keys.contains(&"timeout") {
            check_timeout(route, &configuration.upstreams, &path.key("timeout"), findings);
        }
        inherited.extend(keys.into_iter().map(|key| (path.key(key).show(), key)));
        if let Some(headers) = &route.headers {
            headers.check(&path.key("headers"), findings);
        }

        // Stops before the copies take up much memory.
        let copied =
            (&route.headers, &route.require, &route.values, route.charges.as_deref().map(to_entries));
        copied_bytes += serde_json::to_vec(&copied).map_or(0, |json| json.len());
        if copied_bytes > GatewayConfiguration::JSON_BYTES_MAX {
            let found =
                format!("{copied_bytes} bytes of headers and expressions in the first {} routes", index + 1);
            let expected =
                format!("a configuration of at most {} bytes", GatewayConfiguration::JSON_BYTES_MAX);
            findings.key_error(&ValuePath::section("route_defaults"), found, expected).help =
                Some("every route stores a copy; move long ones to the routes that need them".to_owned());
            break;
        }
    }
    inherited
}

/// Reports them here, and not again for each route.
fn remove_unknown_quotas(
    defaults: &mut RouteDefaults,
    configuration: &PartialConfiguration,
    findings: &mut Findings<'_>,
) {
    let known = || configuration.quotas.iter().filter_map(|quota| Some(quota.name.as_ref()?.as_str()));
    let section = ValuePath::section("route_defaults");
    for (index, charge) in Charge::indexed(&std::mem::take(&mut defaults.charges)) {
        if known().any(|name| name == charge.quota.as_str()) {
            defaults.charges.push(charge.clone());
        } else {
            findings.unknown(&section.key("quotas").index(index), charge.quota.as_str(), "a quota", known());
        }
    }
}

/// Reports a route that would inherit request headers and send them to what is probably a third party.
///
/// Its author must decide, because the upstream may be an internal service that requires them. `route` has
/// only its own edits.
fn check_provider_headers(
    route: &Partial<Route>,
    defaults: &Edits,
    upstreams: &[Partial<Upstream>],
    path: &ValuePath<'_>,
    findings: &mut Findings<'_>,
) {
    if route.ignore_defaults.as_ref().is_some_and(|keys| keys.contains(&DefaultKey::Headers)) {
        return;
    }
    let Some(provider) = describe_provider(route, upstreams) else { return };

    let no_edits = Edits::default();
    let own = route.headers.as_ref().map_or(&no_edits, |headers| &headers.request);
    let added = defaults.add.iter().filter(|(name, _)| !own.add.contains_key(*name));
    let revealing = defaults.set.iter().chain(added).filter(|(_, value)| !is_only_request_id(value));
    let mut inherited: BTreeSet<&String> = revealing.map(|(name, _)| name).collect();
    inherited.retain(|&name| !own.remove.contains(name) && !own.set.contains_key(name));
    if inherited.is_empty() {
        return;
    }

    let names = Vec::from_iter(inherited.into_iter().map(String::as_str)).join(", ");
    let sentence = format!("The route sends request headers of `route_defaults` to {provider}: {names}.");
    let help = format!(
        "to withhold them, give the route `headers: {{request: {{remove: [{names}]}}}}`; to send them, \
         set them on the route itself"
    );
    findings.unsafe_setting(&path.key("headers"), sentence, &help);
}

/// Every upstream gets the request ID anyway.
fn is_only_request_id(value: &EditValue) -> bool {
    value.template().is_some_and(|template| {
        template.is_request_id() && !template.parts().iter().any(|part| matches!(part, Part::Literal(_)))
    })
}

/// The probable third party among the route's upstreams, as a diagnostic names it.
pub(crate) fn describe_provider(route: &Partial<Route>, upstreams: &[Partial<Upstream>]) -> Option<String> {
    let action = route.action.as_ref().filter(|action| action.upstreams().next().is_some())?;
    if route.meter.iter().flatten().any(|meter| meter.is_llm()) {
        return Some("an LLM provider".to_owned());
    }

    let mirror = route.mirror.iter().flatten().map(|mirror| &mirror.upstream);
    let name = action.upstreams().chain(mirror).find(|&name| {
        let position = upstreams.binary_search_by(|it| it.name.as_ref().cmp(&Some(name)));
        position.is_ok_and(|position| matches!(upstreams[position].credential, Some(Some(_))))
    })?;
    Some(format!("upstream \"{name}\", which has a `credential` and may be a third party"))
}

/// Warns if defaults that were written for strict routes limit a transparent one. `inherited` are the keys
/// that it takes.
fn check_profile(inherited: &[&str], path: &ValuePath<'_>, findings: &mut Findings<'_>) {
    for key in ["body_bytes_max", "timeout"].into_iter().filter(|key| inherited.contains(key)) {
        findings
            .key_warning(&path.key(key), format!("The default `{key}` also limits this transparent route."));
    }
}

/// Warns if the inherited timeout cuts short a route that is known to be slow.
fn check_timeout(
    route: &Partial<Route>,
    upstreams: &[Partial<Upstream>],
    path: &ValuePath<'_>,
    findings: &mut Findings<'_>,
) {
    let (Some(Some(timeout)), Some(action)) = (route.timeout, &route.action) else { return };
    let mut positions = action
        .upstreams()
        .filter_map(|name| upstreams.binary_search_by(|it| it.name.as_ref().cmp(&Some(name))).ok());
    let replaced = if route.meter.iter().flatten().any(|meter| meter.is_llm()) && timeout.as_secs() < 600 {
        "the 10 minutes that a language model gets"
    } else if positions.any(|position| upstreams[position].response_timeout > Some(timeout)) {
        "the longer `response_timeout` of the upstream"
    } else {
        return;
    };
    findings
        .key_warning(path, format!("The default timeout of {} replaces {replaced}.", show_duration(timeout)));
}

/// Adds help about inherited values, and about keys of a route that cannot have a default.
pub(super) fn add_help(inherited: &Inherited, diagnostics: &mut [Diagnostic]) {
    for diagnostic in diagnostics {
        let path = diagnostic.path.as_str();
        let mut ends = path.match_indices(['.', '[']).map(|(at, _)| at).chain([path.len()]);
        if let Some(key) = ends.find_map(|end| inherited.get(&path[..end])) {
            let before = diagnostic.help.take().map_or_default(|help| help + "; ");
            diagnostic.help = Some(format!(
                "{before}this comes from `route_defaults`, so give the route its own `{key}`, \
                 or `ignore_defaults: [{key}]`"
            ));
        } else if let Some(key) = path.strip_prefix("route_defaults.")
            && names(&Route::keys()).contains(&key)
            && !names(&RouteDefaults::keys()).contains(&key)
        {
            diagnostic.help = Some(if super::section_names().contains(&key) && key != "flags" {
                format!("move `{key}` to the top level, where it applies to all routes")
            } else {
                format!("each route states its own `{key}`")
            });
        }
    }
}
