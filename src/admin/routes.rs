//! All operations of the admin API in one table. The router, the OpenAPI document and the reference page are
//! generated from it.

#[cfg(test)]
mod reference;

use std::sync::LazyLock;

use api::openapi::OpenApi;
use api::operators::Role;
use api::{Description, EmptyBody, NoQuery, Operation};
use axum::Json;
use axum::extract::{MatchedPath, Request};
use axum::http::Method;

use super::route::{Route, route, unchecked_route};
use super::{
    audit, backup, cache, calendar, certificates, configuration, contracts, cookie_key, endpoint_sets,
    idempotency, keys, metrics, monitoring, operators, quotas, revocations, tenants, usage,
};

/// The rules for a request that matches no operation: a health check, the console, or an unknown path or
/// method. Such a request reaches a handler only if it reads.
pub static UNDECLARED: Description =
    Operation::<NoQuery, EmptyBody, EmptyBody>::get("undeclared", "", "", Role::Viewer)
        .without_offload()
        .description();

/// Every operation, except the health checks for load balancers.
pub fn all() -> Vec<Route> {
    let mut routes = vec![
        unchecked_route(&api::config::GET_CONFIG, configuration::get),
        route(&api::config::APPLY_CONFIG, configuration::apply),
        route(&api::config::CONFIRM_CONFIG, configuration::confirm),
        route(&api::config::ROLL_BACK_CONFIG, configuration::roll_back),
        route(&api::config::LIST_REVISIONS, configuration::list_revisions),
        route(&api::config::ROLLOUT, configuration::rollout),
        route(&api::config::REPORT_SOURCE, configuration::report_source),
        route(&api::contracts::LIST_CONTRACTS, contracts::list),
        unchecked_route(&api::contracts::GET_CONTRACT, contracts::get),
        route(&api::tenants::LIST_TENANTS, tenants::list),
        route(&api::tenants::SET_TENANTS, tenants::set),
        route(&api::tenants::UPDATE_TENANTS, tenants::update_many),
        route(&api::tenants::GET_TENANT, tenants::get),
        route(&api::tenants::UPDATE_TENANT, tenants::update),
        route(&api::tenants::DELETE_TENANT, tenants::delete),
        route(&api::tenants::CLOSE_PERIOD, tenants::close_period),
        route(&api::tenants::SUSPEND_TENANT, tenants::suspend),
        route(&api::tenants::RESUME_TENANT, tenants::resume),
        route(&api::tenants::UNSCHEDULE_TENANT, tenants::unschedule),
        route(&api::usage::LIST_USAGE, usage::list),
        route(&api::usage::USAGE_HISTORY, usage::history),
        route(&api::usage::GRANT, quotas::grant),
        route(&api::usage::RESET, quotas::reset),
        route(&api::usage::VOID, quotas::void),
        route(&api::usage::LIST_GRANTS, quotas::list),
        route(&api::keys::LIST_KEYS, keys::list),
        route(&api::keys::FIND_KEY, keys::find),
        route(&api::keys::CREATE_KEY, keys::create),
        route(&api::keys::IMPORT_KEYS, keys::import),
        route(&api::keys::UPDATE_KEY, keys::update),
        route(&api::keys::DELETE_KEY, keys::delete),
        route(&api::keys::ROTATE_KEY, keys::rotate),
        route(&api::keys::ROTATE_COOKIE_KEY, cookie_key::rotate),
        route(&api::certificates::LIST_CERTIFICATES, certificates::list),
        route(&api::certificates::PUT_CERTIFICATE, certificates::put),
        route(&api::certificates::DELETE_CERTIFICATE, certificates::delete),
        route(&api::certificates::RENEW_CERTIFICATE, certificates::renew),
        route(&api::endpoint_sets::LIST_ENDPOINT_SETS, endpoint_sets::list),
        route(&api::endpoint_sets::WRITE_ENDPOINT_SETS, endpoint_sets::write),
        route(&api::revocations::LIST_REVOCATIONS, revocations::list),
        route(&api::revocations::REVOKE, revocations::revoke),
        route(&api::cache::PURGE_CACHE, cache::purge),
        route(&api::idempotency::PURGE_IDEMPOTENCY, idempotency::purge),
        route(&api::operators::LIST_OPERATORS, operators::list),
        route(&api::operators::ADD_OPERATOR, operators::add),
        route(&api::operators::REMOVE_OPERATOR, operators::remove),
        route(&api::operators::WHOAMI, operators::whoami),
        route(&api::operators::LIST_AUDIT_ENTRIES, audit::list),
        unchecked_route(&api::backup::CREATE_BACKUP, backup::create),
        route(&api::calendar::GET_CALENDAR, calendar::show),
        route(&api::calendar::SET_CALENDAR_BACK, calendar::set_back),
    ];
    routes.extend(monitoring::routes());
    routes.extend([
        unchecked_route(&api::meta::GET_METRICS, metrics::metrics),
        unchecked_route(&api::meta::GET_OPENAPI, || async { Json(openapi()) }),
    ]);
    routes
}

/// [`all`], and in builds with debug assertions the hook for tests.
pub fn served() -> impl Iterator<Item = Route> {
    let hooks: Vec<Route> = vec![
        #[cfg(debug_assertions)]
        panic_hook(),
    ];
    all().into_iter().chain(hooks)
}

#[cfg(debug_assertions)]
fn panic_hook() -> Route {
    use axum::extract::Path;

    const PANIC: Operation<NoQuery, EmptyBody, EmptyBody> = Operation::post(
        "panic",
        "/v1/test/panic/{part}/{times}",
        "Make a part of this node panic.",
        Role::Owner,
    )
    .audit(api::AuditRule::Never)
    .on_non_voters();
    unchecked_route(&PANIC, |Path((part, times)): Path<(String, u32)>| async move {
        world::hooks::arm(part, times);
    })
}

/// The operation whose handler the router has selected for `request`, or [`UNDECLARED`].
pub fn matched(request: &Request) -> &'static Description {
    static SERVED: LazyLock<Vec<Description>> =
        LazyLock::new(|| served().map(|route| route.description).collect());

    let Some(path) = request.extensions().get::<MatchedPath>().map(MatchedPath::as_str) else {
        return &UNDECLARED;
    };
    let method = if request.method() == Method::HEAD { Method::GET } else { request.method().clone() };
    let found = SERVED.iter().find(|it| *it.method == method && it.path == path);
    found.unwrap_or(&UNDECLARED)
}

fn openapi() -> OpenApi {
    OpenApi::new(all().into_iter().map(|route| route.description))
}
