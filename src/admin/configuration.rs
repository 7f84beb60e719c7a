//! `/v1/config` and `/v1/revisions`: shows, applies, confirms and rolls back the gateway configuration.

mod change;
mod contracts;
mod listeners;
mod plan;
pub mod source;
pub mod tcp_routes;

use std::sync::Arc;

use api::config::{
    ChangeOptions, ChangeResponse, ConfigConfirmed, ConfigSource, ConfigTrial, ConfirmQuery, RevisionList,
    RevisionQuery, Rollout, SourceReport,
};
use api::monitoring::RevisionSummary;
use api::operators::Role;
use auth::secret_scan;
use axum::Json;
use axum::extract::{Query, State};
use axum::http::{HeaderMap, HeaderValue, header};
use axum::response::{IntoResponse, Response};
use config::gateway::GatewayConfiguration;
use config::redaction::REDACTED;
use control::monitor::drift::ContentIds;
use control::revisions;
use router::content_id::content_id;
use state::ids::Revision;
use state::keyring::Keyring;
use state::revisions::{ChangeKind, StoredRevision, last_tracked};
use state::view::View;

pub use self::change::Change;
use self::source::VerifiedSource;
use super::AdminState;
use super::access::{Principal, authorization, misplaced_secrets};
use super::extract::JsonBody;
use super::offload::Lane;
use super::rejection::AdminRejection;

/// Begins the YAML of a revision whose secrets were replaced. Applying it would send the placeholders to
/// upstreams.
const REDACTED_COMMENT: &str = "# The secrets of this configuration are redacted, so it cannot be applied.";

/// Whether the request body is a [`ConfigSource`], and not YAML.
pub fn is_parsed(headers: &HeaderMap) -> bool {
    headers.get(header::CONTENT_TYPE).is_some_and(|value| value == ConfigSource::MEDIA_TYPE)
}

/// A revision as YAML, or as a [`CanonicalConfig`](api::config::CanonicalConfig) for
/// `Accept: application/json`.
pub async fn get(
    State(admin): State<Arc<AdminState>>,
    principal: Principal,
    Query(query): Query<RevisionQuery>,
    headers: HeaderMap,
) -> Result<Response, AdminRejection> {
    let view = admin.replica.view();
    let quorum = admin.quorum();
    let revision = stored(&view, query.revision)?;
    let number = revision.revision.0;
    let keyring = view.keyring.clone();

    let (content_type, body) = if prefers_json(&headers) {
        let to_json = move || {
            let wrap = |json: &str| format!(r#"{{"revision":{number},"document":{json}}}"#);
            Ok(match redacted_for(&principal, &revision)? {
                Some(document) if principal.gets_redacted_configuration() => {
                    wrap(&secret_scan::redact(&keyring, &document.to_canonical_json()))
                }
                Some(document) => wrap(&document.to_canonical_json()),
                None => wrap(&revision.json()),
            })
        };
        ("application/json", admin.offload.run(Lane::Reports, to_json).await?)
    } else {
        let to_yaml = move || {
            Ok(match redacted_for(&principal, &revision)? {
                Some(document) if principal.gets_redacted_configuration() => {
                    redacted_yaml(&keyring, &document)
                }
                Some(document) => config::export::to_yaml(&document),
                None => VerifiedSource::of_revision(&revision)?.into_yaml(),
            })
        };
        ("application/yaml", admin.offload.run(Lane::Configuration, to_yaml).await?)
    };

    let mut response = body.into_response();
    let headers = response.headers_mut();
    headers.insert(header::CONTENT_TYPE, HeaderValue::from_static(content_type));
    headers.insert(header::VARY, HeaderValue::from_static("accept"));
    headers.insert(header::ETAG, format!("\"{number}\"").try_into().expect("digits in quotes"));
    if let Some(age) = quorum.confirmed {
        headers.insert("quorumgate-view-age-ms", (age.as_millis() as u64).into());
    }
    Ok(response)
}

/// The revision without the credentials of Kubernetes namespaces, and for a role below `operator` without
/// the values that can be secrets. `None`: the operator may read all of it.
fn redacted_for(
    principal: &Principal,
    revision: &StoredRevision,
) -> Result<Option<GatewayConfiguration>, AdminRejection> {
    if principal.role >= Role::Operator && principal.team.is_none() {
        return Ok(None);
    }

    let mut document = revisions::parse(revision).map_err(AdminRejection::conflict)?.document;
    // Even without such a value, the stored YAML can have a secret in a comment.
    if principal.gets_redacted_configuration() {
        config::redaction::redact_secrets(&mut document);
        return Ok(Some(document));
    }
    Ok(config::generated::redact(&mut document).then_some(document))
}

/// The cluster's own secrets can stand in any other value too, such as a path or the body of a response.
fn redacted_yaml(keyring: &Keyring, document: &GatewayConfiguration) -> String {
    let yaml = secret_scan::redact(keyring, &config::export::to_yaml(document));
    // Some placeholders are numbered.
    let has_placeholder = yaml.contains(REDACTED.trim_end_matches(')'));
    if has_placeholder { format!("{REDACTED_COMMENT}\n{yaml}") } else { yaml }
}

fn stored(view: &View, revision: Option<u64>) -> Result<StoredRevision, AdminRejection> {
    revisions::find(view, revision).cloned().map_err(AdminRejection::not_found)
}

/// Whether `Accept` gives JSON a higher weight than YAML. Wildcards do not count.
fn prefers_json(headers: &HeaderMap) -> bool {
    let weight = |media_type: &str| {
        let values = headers.get_all(header::ACCEPT).iter().filter_map(|value| value.to_str().ok());
        let found = values.flat_map(|value| value.split(',')).find_map(|range| {
            let mut parts = range.split(';').map(str::trim);
            parts.next().filter(|name| name.eq_ignore_ascii_case(media_type))?;
            Some(parts.find_map(|part| part.strip_prefix("q=")?.parse::<f32>().ok()).unwrap_or(1.0))
        });
        found.unwrap_or(0.0)
    };
    weight("application/json") > weight("application/yaml")
}

pub async fn list_revisions(State(admin): State<Arc<AdminState>>) -> Json<RevisionList> {
    let view = admin.replica.view();
    let quorum = admin.quorum();
    let trial = view.trial.map(|trial| {
        let first = revisions::find(&view, Some(trial.since.0)).ok().and_then(|first| first.note.as_ref());
        let ends_ms = first.map(|note| note.at.0 + trial.within_ms);
        ConfigTrial { since: trial.since.0, back_to: trial.back_to.0, ends_ms }
    });
    Json(RevisionList {
        revision: view.revision.0,
        trial,
        quorum: quorum.is_held(),
        view_age_ms: quorum.confirmed.map(|age| age.as_millis() as u64),
        revisions: view.history.iter().rev().map(RevisionSummary::from).collect(),
    })
}

pub async fn rollout(State(admin): State<Arc<AdminState>>) -> Json<Rollout> {
    // Read first, so that the view is at least as new as its confirmation.
    let quorum = admin.quorum().is_held();
    let view = admin.replica.view();

    let listeners = view.configuration.as_ref().map_or(0, |active| active.listeners.len());
    let mut notes = view.history.iter().rev().filter_map(|stored| stored.note.as_ref());
    let last_change = notes.find(|note| note.lasting != ChangeKind::KeyRefresh);
    // Once the controller is turned off, `apply --if-changed` must replace its routes, whose endpoints are no
    // longer updated.
    let is_orphaned = admin.controller.is_none()
        && listeners > 0
        && last_change.is_some_and(|note| note.by == api::config::CONTROLLER_NAME);

    let voters = view.members.iter().filter(|member| member.voter);
    Json(Rollout {
        protocol: Some(view.protocol),
        quorum,
        revision: view.revision.0,
        content_id: if is_orphaned { None } else { applied_content_id(&view) },
        untracked: last_change.is_some_and(|note| !matches!(note.lasting, ChangeKind::Tracked(_))),
        listeners,
        controller: admin.controller.as_ref().map(|access| access.state(admin.world.clock.boot())),
        voters: voters.map(|member| member.name.to_string()).collect(),
    })
}

pub async fn report_source(
    State(admin): State<Arc<AdminState>>,
    JsonBody(report): JsonBody<SourceReport>,
) -> Result<Json<Rollout>, AdminRejection> {
    let view = admin.replica.view();
    let revision = view.revision;
    let applied = applied_content_id(&view);
    let cached = admin.monitor.drift.lock().content_ids.clone();
    let active = match cached.filter(|cached| cached.revision == revision && cached.applied == applied) {
        Some(cached) => cached.active,
        None => admin.offload.run(Lane::Configuration, move || Ok(active_content_id(&view))).await?,
    };
    {
        let mut drift = admin.monitor.drift.lock();
        drift.observe(&report, active.as_deref(), applied.as_deref(), admin.world.clock.boot());
        drift.content_ids = Some(ContentIds { revision, applied, active });
    }
    Ok(rollout(State(admin)).await)
}

/// The content ID of the files that the active revision came from. Its own differs from theirs if a node has
/// resolved a rename.
fn active_content_id(view: &View) -> Option<String> {
    if last_tracked(&view.history).is_some_and(|(revision, _)| revision == view.revision) {
        return applied_content_id(view);
    }
    let own = content_id(view.configuration.as_ref()?);
    let tracked = last_tracked(&view.history)
        .and_then(|(revision, _)| revisions::find(view, Some(revision.0)).and_then(revisions::parse).ok());
    if tracked.is_some_and(|tracked| content_id(&tracked.document) == own) {
        applied_content_id(view)
    } else {
        Some(own)
    }
}

fn applied_content_id(view: &View) -> Option<String> {
    last_tracked(&view.history).map(|(_, content_id)| format!("{content_id:032x}"))
}

pub async fn apply(
    State(admin): State<Arc<AdminState>>,
    Query(options): Query<ChangeOptions>,
    principal: Principal,
    headers: HeaderMap,
    body: String,
) -> Result<Json<ChangeResponse>, AdminRejection> {
    let options = ChangeOptions { revision: None, ..options };
    let is_parsed = is_parsed(&headers);
    // Plain YAML names key files on this node, but a team cannot change keys.
    let keeps_keys = is_parsed || principal.team.is_some();
    let is_from_controller = admin.controller.is_some() && principal.name == api::config::CONTROLLER_NAME;

    let view = admin.replica.view();
    let read = move || {
        let body = config::encoding::decode(body.as_bytes()).map_err(AdminRejection::invalid)?;
        if body.contains(REDACTED_COMMENT) {
            return Err(AdminRejection::invalid(
                "This configuration has placeholders instead of its secrets, because it was read with a role \
                 below operator. Nothing was changed. Run `quorumgate show` as an operator, and edit that.",
            ));
        }
        let mut source = VerifiedSource::from_request(body, is_parsed)?;
        let secret_warning = misplaced_secrets::check_configuration(&view, &source, is_from_controller)?;
        if keeps_keys {
            source.keep_active_keys(&view);
        }
        let mut warnings = source.take_warnings();
        warnings.extend(secret_warning);
        Ok((source, warnings))
    };
    let (source, warnings) = admin.offload.run(Lane::Configuration, read).await?;

    plan_or_apply(&admin, principal, source, warnings, options).await
}

pub async fn roll_back(
    State(admin): State<Arc<AdminState>>,
    principal: Principal,
    Query(mut options): Query<ChangeOptions>,
) -> Result<Json<ChangeResponse>, AdminRejection> {
    let number = options
        .revision
        .ok_or_else(|| AdminRejection::bad_request("The query parameter `revision` is required."))?;
    let revision = stored(&admin.replica.view(), Some(number))?;
    if options.message.is_empty() {
        options.message = format!("rollback to revision {number}");
    }
    let mut source =
        admin.offload.run(Lane::Configuration, move || VerifiedSource::of_revision(&revision)).await?;
    let warnings = source.take_warnings();
    plan_or_apply(&admin, principal, source, warnings, options).await
}

async fn plan_or_apply(
    admin: &AdminState,
    principal: Principal,
    source: VerifiedSource,
    warnings: Vec<String>,
    options: ChangeOptions,
) -> Result<Json<ChangeResponse>, AdminRejection> {
    let is_dry_run = options.dry_run;
    let change = Change::new(principal, source, options)?;
    if is_dry_run {
        let mut plan = change.plan(admin).await?;
        plan.warnings.extend(warnings);
        return Ok(Json(ChangeResponse::Plan(plan)));
    }

    let mut applied = change.apply(admin).await?;
    applied.warnings.extend(warnings);
    Ok(Json(ChangeResponse::Applied(applied)))
}

pub async fn confirm(
    State(admin): State<Arc<AdminState>>,
    principal: Principal,
    Query(query): Query<ConfirmQuery>,
) -> Result<Json<ConfigConfirmed>, AdminRejection> {
    let view = admin.replica.view();
    let requested = view.trial.filter(|trial| query.revision.is_none_or(|since| since == trial.since.0));
    authorization::check_confirmation(&principal, &view, requested)?;
    // The leader may know a trial that this node does not know yet.
    let Some(since) = query.revision.map(Revision).or(view.trial.map(|trial| trial.since)) else {
        return Err(AdminRejection::conflict(
            "No configuration is on trial. If the trial timed out, it was rolled back: check `quorumgate \
             history`, and apply the change again.",
        ));
    };
    let applied = admin.replica.confirm(since).await;
    let applied = applied
        .map_err(|error| AdminRejection::proposal(&error, "Check the result with `quorumgate history`."))?;
    Ok(Json(ConfigConfirmed { revision: applied.revision.0, unconfirmed: applied.unconfirmed }))
}
