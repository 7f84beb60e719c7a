//! Routes with `resource_metadata` that accept a token which was issued for another such route.
//!
//! A client requests a token for the URL that it calls. A route accepts every audience of its issuers, so one
//! issuer with the URLs of two MCP servers makes their tokens interchangeable.

use std::collections::BTreeMap;

use config::diagnostic::{DIAGNOSTICS_MAX, Diagnostic};
use config::gateway::GatewayConfiguration;
use config::identity::Issuer;
use config::route::Route;
use config::web_url::WebUrl;

use super::{finding, tests_claim};
use crate::matching::table::Table;
use crate::policy::expressions::Programs;

/// An audience, and the route that serves its URL.
type Resource<'c> = (&'c str, &'c Route);

pub(super) fn check(configuration: &GatewayConfiguration, programs: &Programs) -> Vec<Diagnostic> {
    let publishing = configuration.routes.iter().enumerate().filter(|(_, route)| publishes_metadata(route));
    let publishing: Vec<(usize, &Route)> = publishing.collect();
    if publishing.len() < 2 {
        return Vec::new();
    }

    let table = Table::with_listeners(&configuration.listeners, publishing.iter().map(|&(_, it)| (it, it)));
    let mut by_route = BTreeMap::new();
    for issuer in &configuration.issuers {
        let resources = resources_of(issuer, &table);
        for &(index, route) in &publishing {
            if by_route.len() <= DIAGNOSTICS_MAX
                && let Some(found) = check_route(index, route, issuer, &resources, programs)
            {
                by_route.entry(index).or_insert(found);
            }
        }
    }
    by_route.into_values().collect()
}

fn publishes_metadata(route: &Route) -> bool {
    route.access.credentials().is_some_and(|access| access.resource_metadata)
}

fn accepts(route: &Route, issuer: &Issuer) -> bool {
    route.access.credentials().is_some_and(|access| access.issuers.contains(&issuer.name))
}

fn resources_of<'c>(issuer: &'c Issuer, table: &Table<&'c Route>) -> Vec<Resource<'c>> {
    let mut resources = Vec::new();
    for audience in &issuer.audiences {
        let Ok(url) = WebUrl::parse(audience) else { continue };
        if let Some(&route) = table.nearest("POST", &url.host.to_ascii_lowercase(), &url.path)
            && accepts(route, issuer)
        {
            resources.push((audience.as_str(), route));
        }
    }
    resources
}

fn check_route(
    index: usize,
    route: &Route,
    issuer: &Issuer,
    resources: &[Resource<'_>],
    programs: &Programs,
) -> Option<Diagnostic> {
    let claim = &issuer.audience_claim;
    if !accepts(route, issuer) || tests_claim(route, programs, |name| name == claim) {
        return None;
    }

    // A route without a URL of its own can be a second endpoint of the same server, such as `/messages`.
    let own = resources.iter().find(|(_, owner)| owner.name == route.name).map(|&(url, _)| url);
    let is_other_server = |owner: &Route| {
        owner.name != route.name && (own.is_some() || !owner.upstreams().eq(route.upstreams()))
    };
    let (foreign, owner) = resources.iter().find(|(_, owner)| is_other_server(owner))?;

    let sentence = format!(
        "Route {} accepts a token that was issued for {foreign}, the resource of route {}.",
        route.name, owner.name
    );
    let help = match own {
        Some(url) => format!("add `claims: {{{claim}: [\"{url}\"]}}` to the route's `access`"),
        None => format!(
            "add the route's URL to the issuer's `audiences`, and `claims: {{{claim}: [URL]}}` to its `access`"
        ),
    };
    Some(finding(route, format!("routes[{index}].access.resource_metadata"), sentence, help))
}
