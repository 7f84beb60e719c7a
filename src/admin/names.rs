//! Looks up the tenants, API keys and routes that a request names, for every operation that declares
//! [`Names`]. It adds `matched` and `warnings` to the handler's response, and the nearest name to the
//! error for an unknown name in the path.
//!
//! The lookup uses the state from before the handler, because a change can add its own misspelled tenant. It
//! runs after the handler, so that it neither delays nor prevents a revocation. Only [`OnLookalike::Reject`] is
//! checked before the handler.

use std::sync::Arc;

use api::keys::KeyImport;
use api::{BodyContent, Description, Matched, MatchedKind, Names, OnLookalike};
use axum::body::{Body, Bytes};
use axum::extract::{Path, Query, Request, State};
use axum::http::StatusCode;
use axum::http::request::Parts;
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use axum::{Json, RequestPartsExt};
use config::ids::{KeyName, TenantId};
use config::yaml;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};
use state::accounts::Accounts;
use state::view::View;

use super::known_tenants::{KnownTenants, end, is_declared};
use super::offload::Lane;
use super::rejection::AdminRejection;
use super::similar_names::similar;
use super::{AdminState, routes};

/// The names in one request. An invalid one is left out, because the handler rejects it.
#[derive(Debug, Default, PartialEq, Deserialize)]
#[serde(default)]
struct Requested {
    tenant: Option<TenantId>,
    client: Option<String>,
    route: Option<String>,
    #[serde(skip)]
    key: Option<KeyName>,
}

/// The query parameters that matter for the lookup.
#[derive(Default, Deserialize)]
struct Parameters {
    tenant: Option<TenantId>,
    /// The cursor of a later page, which repeats no warning.
    after: Option<String>,
    /// The time of a scheduled change, which adds no tenant.
    at: Option<String>,
}

/// A response, with the fields that the lookup extends.
#[derive(Default, Serialize, Deserialize)]
struct Report {
    #[serde(default)]
    warnings: Vec<String>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    matched: Vec<Matched>,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    missed: bool,
    #[serde(flatten)]
    rest: Map<String, Value>,
}

/// The middleware.
pub async fn report(State(admin): State<Arc<AdminState>>, request: Request, next: Next) -> Response {
    let operation = routes::matched(&request);
    let Some(names) = operation.names else { return next.run(request).await };

    // Access control has already buffered the body of a write, and a read needs none.
    let (mut head, body) = request.into_parts();
    let limit = operation.body_bytes_max;
    let body = if operation.has_body { axum::body::to_bytes(body, limit).await.ok() } else { None };
    let body = body.unwrap_or_default();
    let Query(parameters) = Query::<Parameters>::try_from_uri(&head.uri).unwrap_or_default();
    let expects_new_tenant = operation.adds_tenants && parameters.at.is_none();
    let requested = Requested::read(names, &mut head, parameters, &body).await;

    let view = admin.replica.view();
    let accounts = admin.monitor.accounts();
    if operation.on_lookalike == OnLookalike::Reject {
        let checked =
            reject_lookalike(&admin, &view, &accounts, operation, requested.tenant.clone(), body.clone());
        if let Err(rejection) = checked.await {
            return rejection.into_response();
        }
    }

    let response = next.run(Request::from_parts(head, body.into())).await;
    // Elsewhere, a 404 is about something else, such as the quota of a grant. The leader rejects the rotation
    // of an unknown key as a conflict.
    let is_not_found = matches!(
        (names, response.status()),
        (Names::TenantInPath | Names::KeyInPath, StatusCode::NOT_FOUND)
            | (Names::KeyInPath, StatusCode::CONFLICT)
    );
    if requested == Requested::default() || !(response.status().is_success() || is_not_found) {
        return response;
    }

    // The usual request names only what exists, and needs no search.
    let is_cheap = requested.client.is_none()
        && requested.route.is_none()
        && requested.tenant.as_ref().is_none_or(|tenant| is_declared(&view, tenant))
        && requested.key.as_ref().is_none_or(|key| view.keyring.key(key).is_some());
    let recent = if is_cheap { Vec::new() } else { recent_tenants(&admin) };
    let look_up = move || {
        let known = KnownTenants { view: &view, accounts: &accounts, recent: &recent };
        Ok(if is_not_found {
            Report { warnings: Vec::from_iter(requested.nearest_name(known)), ..Report::default() }
        } else {
            requested.look_up(known, operation, expects_new_tenant)
        })
    };
    let found = if is_cheap { look_up() } else { admin.offload.run(Lane::Reports, look_up).await };

    match found {
        Ok(found) if is_not_found => add_hint(response, found.warnings.into_iter().next()),
        Ok(found) => add_to_body(response, found).await,
        Err(_) if is_not_found => response,
        Err(_) => {
            let warning = "The node was too busy to check the request for misspelled names.".to_owned();
            add_to_body(response, Report { warnings: vec![warning], ..Report::default() }).await
        }
    }
}

/// Checks `tenant`, or else the tenants in the body of an import.
async fn reject_lookalike(
    admin: &AdminState,
    view: &Arc<View>,
    accounts: &Arc<Accounts>,
    operation: &'static Description,
    tenant: Option<TenantId>,
    body: Bytes,
) -> Result<(), AdminRejection> {
    let is_import = operation.names == Some(Names::Import);
    if !is_import && tenant.as_ref().is_none_or(|tenant| is_declared(view, tenant)) {
        return Ok(());
    }

    let view = Arc::clone(view);
    let accounts = Arc::clone(accounts);
    let recent = recent_tenants(admin);
    let check = move || {
        let requested: Vec<TenantId> = match tenant {
            Some(tenant) => vec![tenant],
            None => {
                let imported = imported_tenants(operation.body_content, &body);
                imported.iter().filter_map(|id| TenantId::parse(id).ok()).collect()
            }
        };

        let known = KnownTenants { view: &view, accounts: &accounts, recent: &recent };
        let Some(lookalike) = known.lookalike(&requested) else { return Ok(()) };
        Err(AdminRejection::invalid(format!(
            "{lookalike} Correct the ID. If it is another customer, first create an API key for it, or add it to \
             `tenants` in the gateway configuration."
        )))
    };
    // The handlers of changes use this lane too, so a slow report delays no sign-up.
    admin.offload.run(Lane::Configuration, check).await
}

fn recent_tenants(admin: &AdminState) -> Vec<TenantId> {
    let window = admin.telemetry.recent_window(admin.world.clock.wall());
    let (busiest, _) = window.busiest.top();
    busiest.into_iter().filter_map(|(tenant, _)| tenant.cloned()).collect()
}

impl Requested {
    async fn read(names: Names, head: &mut Parts, parameters: Parameters, body: &Bytes) -> Self {
        #[derive(Default, Deserialize)]
        struct Adjustment {
            key: Requested,
        }
        let in_path = head.extract::<Path<String>>().await.map_or_default(|Path(name)| name);

        match names {
            Names::TenantInPath => Self { tenant: TenantId::parse(&in_path).ok(), ..Self::default() },
            Names::KeyInPath => Self { key: KeyName::parse(&in_path).ok(), ..Self::default() },
            Names::InQuery if parameters.after.is_some() => Self::default(),
            Names::InQuery => Self { tenant: parameters.tenant, ..Self::default() },
            Names::InBody => Self { client: None, ..config::json::from_utf8(body).unwrap_or_default() },
            // The callers of the quota service choose their own names for routes.
            Names::QuotaKey => {
                Self { route: None, ..config::json::from_utf8::<Adjustment>(body).unwrap_or_default().key }
            }
            Names::Import => Self::default(),
        }
    }

    fn look_up(&self, known: KnownTenants<'_>, operation: &Description, expects_new_tenant: bool) -> Report {
        let mut report = Report::default();
        let mut add_match = |kind, name: &str| report.matched.push(Matched { kind, name: name.to_owned() });
        let mut warnings = Vec::new();

        match &self.tenant {
            Some(tenant) if known.contains(tenant) => add_match(MatchedKind::Tenant, tenant.as_str()),
            Some(tenant) if expects_new_tenant => warnings.extend(known.similarity_warning(tenant)),
            Some(tenant)
                if operation.on_lookalike == OnLookalike::ReportMiss
                    && let Some(lookalike) = known.lookalike(std::slice::from_ref(tenant)) =>
            {
                report.missed = true;
                warnings.push(format!("{lookalike} This request does NOT affect \"{}\".", lookalike.known));
            }
            Some(tenant) => warnings.push(known.unknown(tenant)),
            None => {}
        }
        // An unknown tenant has no clients.
        if warnings.is_empty()
            && let Some(client) = self.client.as_deref()
        {
            match known.unknown_client(self.tenant.as_ref(), client) {
                Some(warning) => warnings.push(warning),
                None => add_match(MatchedKind::Client, client),
            }
        }
        if let Some(key) = self.key.as_ref().filter(|key| known.view.keyring.key(key).is_some()) {
            add_match(MatchedKind::Key, key.as_str());
        }
        if let Some(route) = &self.route {
            let routes = known.view.configuration.iter().flat_map(|active| active.route_names());
            let names = Vec::from_iter(routes.map(|name| name.as_str()));
            let hint = similar(route, names.iter().copied());
            if names.contains(&route.as_str()) {
                add_match(MatchedKind::Route, route);
            } else {
                warnings.push(format!("Route {route} is not in the active configuration{}", end(hint)));
            }
        }

        let advice = operation.if_misspelled.map_or_default(|advice| format!(" {advice}"));
        Report { warnings: warnings.into_iter().map(|warning| warning + &advice).collect(), ..report }
    }

    /// `None` if the name in the path is known, so that it does not explain an error.
    fn nearest_name(&self, known: KnownTenants<'_>) -> Option<String> {
        if let Some(key) = self.key.as_ref().filter(|key| known.view.keyring.key(key).is_none()) {
            return known.similar_key(key);
        }
        known.similar_to(self.tenant.as_ref().filter(|tenant| !known.contains(tenant))?)
    }
}

/// The tenant IDs in the body of an import, as they were sent.
pub fn imported_tenants(content: BodyContent, body: &[u8]) -> Vec<String> {
    if content == BodyContent::Keys {
        let KeyImport { keys } = config::json::from_utf8(body).unwrap_or_default();
        return keys.into_iter().filter_map(|key| key.tenant).collect();
    }

    let tree = yaml::read_all(&config::encoding::decode(body).unwrap_or_default()).map(|tree| tree.value);
    let Ok(yaml::Value::Map(sections)) = tree else { return Vec::new() };
    let tenants = sections.into_iter().find(|(key, _)| key.text == "tenants");
    let Some(yaml::Value::Map(tenants)) = tenants.map(|(_, node)| node.value) else { return Vec::new() };
    tenants.into_iter().map(|(id, _)| id.text).collect()
}

fn add_hint(response: Response, hint: Option<String>) -> Response {
    let rejection = response.extensions().get::<AdminRejection>();
    let Some((rejection, hint)) = rejection.zip(hint) else { return response };
    let detail = format!("{} {}", rejection.detail, hint.replacen("did", "Did", 1));
    AdminRejection::new(rejection.status, detail).into_response()
}

async fn add_to_body(response: Response, mut found: Report) -> Response {
    if found.warnings.is_empty() && found.matched.is_empty() {
        return response;
    }

    // The handler has built its body in memory. The response to `HEAD` has none.
    let (head, body) = response.into_parts();
    let body = axum::body::to_bytes(body, usize::MAX).await.unwrap_or_default();
    let Ok(mut report) = config::json::from_utf8::<Report>(&body) else {
        return Response::from_parts(head, Body::from(body));
    };

    // A misspelled name explains the handler's own warnings, so it comes first.
    found.warnings.append(&mut report.warnings);
    found.matched.append(&mut report.matched);
    found.missed |= report.missed;
    (head.status, Json(Report { rest: report.rest, ..found })).into_response()
}
