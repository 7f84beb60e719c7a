//! `/v1/cache/purge`: removes stored responses from every node.

use std::sync::Arc;

use api::cache::{CachePurgeRequest, CachePurged};
use axum::Json;
use axum::extract::State;
use config::ids::RouteName;
use config::path::Path;
use config::path_normalization::decoded;
use config::route::Route;
use state::cache_purges::{CachePurge, GroupId, PATH_BYTES_MAX, Selection};

use super::access::{Principal, authorization};
use super::extract::JsonBody;
use super::rejection::AdminRejection;
use super::{AdminState, stale_nodes};

const NO_EFFECT: &str = "No node had a response that this purge selects. If you expected one, compare the path \
                         with what clients send, and the group with the upstream's `Cache-Groups`.";

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
enum InvalidPurge {
    #[error("The active configuration has no HTTP route \"{0}\".")]
    UnknownRoute(RouteName),
    #[error("Route \"{0}\" stores no responses, because it has neither `cache` nor `stale_if_error`.")]
    NoCache(RouteName),
    #[error(
        "The path is a prefix such as /catalog/7. It starts with a slash, has no query and no `*`, and has \
         at most {PATH_BYTES_MAX} bytes."
    )]
    Path,
    #[error(
        "The route matches no path with this prefix. Give the path as clients send it, starting with {0}."
    )]
    PathOutsideRoute(String),
    #[error("The name of a group is not empty, and is written without quotes.")]
    Group,
}

pub async fn purge(
    State(admin): State<Arc<AdminState>>,
    principal: Principal,
    JsonBody(request): JsonBody<CachePurgeRequest>,
) -> Result<Json<CachePurged>, AdminRejection> {
    let view = admin.replica.view();
    authorization::check_purge(&principal, &view, &request.route)?;
    let active = view.configuration.clone().unwrap_or_default();
    let Some(route) = active.routes.iter().find(|route| route.name == request.route) else {
        return Err(AdminRejection::invalid(InvalidPurge::UnknownRoute(request.route)));
    };
    let may_be_misspelled = request.path.is_some() || request.group.is_some();
    let selection = selection(route, request).map_err(AdminRejection::invalid)?;

    let applied = admin.replica.purge_cache(Arc::new(CachePurge(vec![selection.clone()]))).await;
    let unconfirmed = applied
        .map_err(|error| AdminRejection::proposal(&error, "It is safe to repeat the purge."))?
        .unconfirmed;

    // `stale_if_error` alone needs no view lease.
    let fails_open = route.cache.is_none() || !active.serves_hits_for(route).is_zero();
    let (nodes, routes) = stale_nodes::find(&admin, &unconfirmed).await;
    let failed_open = routes.iter().any(|stale| stale.route == route.name.as_str());
    let mut still_serving = if fails_open || failed_open { unconfirmed.clone() } else { Vec::new() };
    if fails_open {
        still_serving.extend(nodes.into_iter().filter(|node| node.removed).map(|node| node.node));
    }

    let mut warnings = Vec::new();
    if may_be_misspelled && unconfirmed.is_empty() && admin.monitor.has_purged_nothing(selection).await {
        warnings.push(NO_EFFECT.to_owned());
    }
    Ok(Json(CachePurged { unconfirmed, still_serving, warnings, ..CachePurged::default() }))
}

/// Rejects a purge that can select nothing, so that it is not reported as a success.
fn selection(route: &Route, request: CachePurgeRequest) -> Result<Selection, InvalidPurge> {
    if route.cache.is_none() && route.stale_if_error.is_none() {
        return Err(InvalidPurge::NoCache(request.route));
    }
    if request.group.as_ref().is_some_and(|group| group.is_empty() || group.starts_with('"')) {
        return Err(InvalidPurge::Group);
    }

    Ok(Selection::Route {
        route: request.route,
        tenant: request.tenant,
        path: request.path.map(|path| path_prefix(route, &path)).transpose()?,
        group: request.group.map(|group| GroupId::of(group.as_bytes())),
    })
}

fn path_prefix(route: &Route, path: &str) -> Result<String, InvalidPurge> {
    if !path.starts_with('/') || path.contains(['?', '#', '*']) || path.len() > PATH_BYTES_MAX {
        return Err(InvalidPurge::Path);
    }

    let prefix = decoded(path).to_ascii_lowercase();
    if let Path::Prefix(own) = &route.matches.path {
        let matched = decoded(own).to_ascii_lowercase();
        if !prefix.starts_with(&matched) && !matched.starts_with(&prefix) {
            return Err(InvalidPurge::PathOutsideRoute(own.to_string()));
        }
    }
    Ok(prefix)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_path_that_no_response_of_the_route_can_have_is_rejected() {
        let yaml = "
upstreams: {shop: {endpoints: ['http://127.0.0.1:1']}}
routes: [{name: a, match: {path: /catalog}, upstream: shop, access: public, strip_prefix: true, cache: {}}]";
        let configuration = config::gateway::parse(yaml).expect("a valid configuration").value;
        let prefix = |path| path_prefix(&configuration.routes[0], path);

        assert_eq!(prefix("/Catalog/%61"), Ok("/catalog/a".to_owned()));
        assert_eq!(prefix("/"), Ok("/".to_owned()));
        assert_eq!(prefix("/7"), Err(InvalidPurge::PathOutsideRoute("/catalog".to_owned())));
        for path in ["catalog", "/catalog/*", "/catalog?page=2"] {
            assert_eq!(prefix(path), Err(InvalidPurge::Path), "{path}");
        }
    }
}
