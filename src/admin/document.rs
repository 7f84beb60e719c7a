//! `/v1/document` and `/v1/revisions`: the gateway configuration, shown, replaced, tried out and taken back.

use std::collections::BTreeMap;
use std::ops::ControlFlow::{self, Break, Continue};
use std::sync::Arc;
use std::time::Duration;

use axum::Extension;
use axum::extract::{Query, State};
use axum::http::{HeaderMap, StatusCode, header};
use axum::response::{IntoResponse, Response};
use cluster::replica::{Applied, ProposeError};
use cluster::state::command::DocumentRefused;
use cluster::state::documents::{Edition, Lasting, Note};
use cluster::state::ids::Revision;
use cluster::view::{UPGRADE_ALL, View};
use config::difference::{Difference, differences};
use config::gateway::GatewayConfiguration;
use config::identity::{Issuer, KeyMaterial};
use config::units::Part;
use serde_json::{Value, json};
use tokio::time::timeout;

use super::keys::duration;
use super::operators::{self, By, Role, sender};
use super::{Door, credentials, problem, refused, tenants};
use crate::revisions::{self, Written};

pub const BODY_BYTES_MAX: usize = 4 << 20;

/// The media type that `quorumgate apply` sends: [`Written`] as JSON. Any other body is read as YAML, which includes JSON.
pub const WRITTEN: &str = "application/vnd.quorumgate.written+json";

/// How long some clients try a configuration, if nobody says it.
const CANARY_WITHIN: Duration = Duration::from_secs(3_600);
const MESSAGE_CHARS_MAX: usize = 1_000;
/// How often a change is made that others overtake.
const ATTEMPTS: usize = 16;
/// How long this node may take to learn of a revision that the leader has.
const CATCH_UP_WITHIN: Duration = Duration::from_secs(2);

#[derive(Debug, serde::Deserialize)]
pub struct Which {
    /// None: the one in force.
    revision: Option<u64>,
}

/// The configuration as it was written. `ETag` is its revision.
pub async fn show(State(door): State<Arc<Door>>, Query(which): Query<Which>) -> Response {
    let (view, quorum) = (door.replica.view(), door.quorum());
    let edition = match revisions::edition(&view, which.revision) {
        Ok(edition) => edition,
        Err(why) => return problem(StatusCode::NOT_FOUND, &why),
    };
    let mut response = text_of(edition).to_owned().into_response();
    let headers = response.headers_mut();
    headers.insert(header::CONTENT_TYPE, header::HeaderValue::from_static("application/yaml"));
    let tag = format!("\"{}\"", edition.revision.0);
    headers.insert(header::ETAG, tag.try_into().expect("digits in quotes"));
    if let Some(age) = quorum.confirmed {
        headers.insert("quorumgate-view-age-ms", (age.as_millis() as u64).into());
    }
    response
}

fn text_of(edition: &Edition) -> &str {
    edition.note.as_ref().and_then(|note| note.text.as_deref()).unwrap_or(&edition.json)
}

/// When a revision was made, by whom, and why.
pub(super) fn summary(edition: &Edition) -> Value {
    let note = edition.note.as_deref();
    json!({
        "revision": edition.revision.0,
        "at_ms": note.map(|note| note.at.0),
        "by": note.map(|note| &note.by),
        "message": note.map(|note| &note.message),
    })
}

/// The last revisions, the newest first.
pub async fn history(State(door): State<Arc<Door>>) -> axum::Json<Value> {
    let (view, quorum) = (door.replica.view(), door.quorum());
    let trial = view.trial.map(|trial| {
        let began = revisions::edition(&view, Some(trial.since.0)).ok().and_then(|it| it.note.as_ref());
        let ends_ms = began.map(|note| note.at.0 + trial.within_ms);
        json!({"since": trial.since.0, "back_to": trial.back_to.0, "ends_ms": ends_ms})
    });
    axum::Json(json!({
        "revision": view.revision.0,
        "trial": trial,
        "quorum": quorum.is_held(),
        "view_age_ms": quorum.confirmed.map(|ago| ago.as_millis() as u64),
        "revisions": view.history.iter().rev().map(summary).collect::<Vec<_>>(),
    }))
}

/// How a change is to be made.
#[derive(Debug, Default, serde::Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Wishes {
    /// Only if this revision is in force.
    pub expected: Option<u64>,
    /// Why.
    pub message: String,
    /// Such as `2m`: it goes back by itself unless it is confirmed within this time.
    pub confirm_within: Option<String>,
    /// Such as `5%`: so many clients get it until it is confirmed.
    pub canary: Option<String>,
    /// Says what would change, and changes nothing.
    pub dry_run: bool,
    /// For a rollback: where to.
    pub revision: Option<u64>,
}

/// Replaces the gateway configuration. If it has mistakes, reports all of them and changes nothing.
pub async fn apply(
    State(door): State<Arc<Door>>,
    Query(wishes): Query<Wishes>,
    by: Option<Extension<By>>,
    headers: HeaderMap,
    body: String,
) -> Response {
    let content_type = headers.get(header::CONTENT_TYPE).map(header::HeaderValue::as_bytes);
    match read(body, content_type == Some(WRITTEN.as_bytes())) {
        Ok(written) => change(&door, sender(by), written, wishes).await,
        Err(text) => problem(StatusCode::UNPROCESSABLE_ENTITY, &text),
    }
}

fn read(body: String, is_written: bool) -> Result<Written, String> {
    if is_written {
        let written: Written = serde_json::from_str(&body).map_err(|error| error.to_string())?;
        // Reads it once more, since this checks it.
        let document = canonical(&written.document.to_canonical_json())?;
        let is_its = |text: &String| {
            config::gateway::parse(text)
                .is_ok_and(|checked| without_keys(checked.value) == without_keys(document.clone()))
        };
        return Ok(Written { text: written.text.filter(is_its), document });
    }
    match config::gateway::parse(&body) {
        Ok(checked) => Ok(Written { document: checked.value, text: Some(body) }),
        // Whoever has no text to show, shows this.
        Err(mistakes) => match canonical(&body) {
            Ok(document) if document.to_canonical_json() == body.trim() => {
                Ok(Written { document, text: None })
            }
            _ => Err(config::mistake::render("document", &body, &mistakes)),
        },
    }
}

/// A text names files of public keys, a configuration has their contents.
fn without_keys(mut document: GatewayConfiguration) -> GatewayConfiguration {
    for issuer in &mut document.issuers {
        issuer.published.clear();
        for key in &mut issuer.keys {
            match &mut key.material {
                KeyMaterial::Secret { fingerprint, .. } => *fingerprint = None,
                public => *public = KeyMaterial::PublicPem(String::new()),
            }
        }
    }
    document
}

fn canonical(json: &str) -> Result<GatewayConfiguration, String> {
    let document = GatewayConfiguration::from_canonical_json(json)
        .map_err(|mistakes| config::mistake::render("document", json, &mistakes))?;
    document.validate_patterns().map(|()| document)
}

/// Goes back to an earlier revision, which gets a new number.
pub async fn roll_back(
    State(door): State<Arc<Door>>,
    by: Option<Extension<By>>,
    Query(mut wishes): Query<Wishes>,
) -> Response {
    let view = door.replica.view();
    let Some(revision) = wishes.revision else {
        return problem(
            StatusCode::BAD_REQUEST,
            "found no `revision` in the query, wanted the one to go back to",
        );
    };
    let edition = match revisions::edition(&view, Some(revision)) {
        Ok(edition) => edition,
        Err(why) => return problem(StatusCode::NOT_FOUND, &why),
    };
    if wishes.message.is_empty() {
        wishes.message = format!("back to revision {revision}");
    }
    match revisions::written(edition) {
        Ok(written) => change(&door, sender(by), written, wishes).await,
        Err(why) => problem(StatusCode::CONFLICT, &why),
    }
}

/// Keeps the configuration that is on trial.
pub async fn confirm(State(door): State<Arc<Door>>, Query(which): Query<Which>) -> Response {
    let trial = door.replica.view().trial;
    // What this node does not know yet, the leader may.
    let Some(since) = which.revision.map(Revision).or(trial.map(|trial| trial.since)) else {
        return problem(
            StatusCode::CONFLICT,
            "found no configuration on trial. If its time was over, the one before is in force again: `quorumgate history` shows it, and `apply` \
                   tries yours once more",
        );
    };
    match door.replica.confirm(since).await {
        Ok(applied) => {
            let Applied { revision, unconfirmed, .. } = applied;
            axum::Json(json!({ "revision": revision.0, "unconfirmed": unconfirmed })).into_response()
        }
        Err(error) => refused(&error, "whether it was confirmed, `quorumgate history` shows"),
    }
}

/// Makes a change, or says what it would change.
///
/// - `by`: who asks for it.
pub(super) async fn change(door: &Door, by: By, mut written: Written, wishes: Wishes) -> Response {
    let lasting = match lasting(&wishes) {
        Ok(lasting) => lasting,
        Err(why) => return problem(StatusCode::BAD_REQUEST, &why),
    };
    // First, so that nobody is asked for keys in vain.
    if door.replica.view().cluster_id.is_none() {
        let why = "this node belongs to no cluster: run `quorumgate cluster init`, or let it join one";
        return problem(StatusCode::CONFLICT, why);
    }
    if let Some(wanted) = wishes.expected {
        catches_up(door, Revision(wanted)).await;
    }
    for _ in 0..ATTEMPTS {
        if let Break(response) = attempt(door, &by, &mut written, &wishes, lasting).await {
            return response;
        }
    }
    let why = format!(
        "others have changed the configuration {ATTEMPTS} times meanwhile, so yours was not applied: try again"
    );
    problem(StatusCode::CONFLICT, &why)
}

/// Whether this node knows a revision, at once or after a short wait.
async fn catches_up(door: &Door, revision: Revision) -> bool {
    let mut views = door.replica.views();
    matches!(timeout(CATCH_UP_WITHIN, views.wait_for(|view| view.revision >= revision)).await, Ok(Ok(_)))
}

/// Makes a change on top of the revision that this node knows. `Continue`: another change came first, and nothing was done.
///
/// - `written`: keeps the keys that were fetched, for the next attempt.
async fn attempt(
    door: &Door,
    by: &By,
    written: &mut Written,
    wishes: &Wishes,
    lasting: Lasting,
) -> ControlFlow<Response> {
    let Written { document, text } = written;
    let view = door.replica.view();
    let keys_of = view.revision;
    if let Err(text) = door.providers.fill(&view, document).await {
        return Break(problem(StatusCode::UNPROCESSABLE_ENTITY, &text));
    }
    // Proposes nothing to the cluster that this node cannot use itself.
    let document = match door.routes.prepare(document.clone()).await {
        Ok(document) => document,
        Err(text) => return Break(problem(StatusCode::UNPROCESSABLE_ENTITY, &text)),
    };
    let is_canary = matches!(lasting, Lasting::Trial { clients: Some(_), .. });
    // That may have taken long, and tenants and operators change without a revision.
    let view = door.replica.view();
    if view.revision != keys_of {
        return Continue(());
    }
    if let Err(why) = fits(&view, &document, is_canary) {
        return Break(problem(StatusCode::CONFLICT, &why));
    }
    // The revision that keys were taken from, or that the change was compared with, must still be in force.
    let needs_base = is_canary
        || by.team.is_some()
        || by.role < Role::Owner
        || document.issuers.iter().any(Issuer::has_published_keys);
    let (base, wanted) = (needs_base.then_some(view.revision), wishes.expected.map(Revision));
    if let Some((found, expected)) = base.zip(wanted).filter(|(base, wanted)| base != wanted) {
        return Break(problem(StatusCode::CONFLICT, &DocumentRefused::Stale { found, expected }.to_string()));
    }
    if let Err(why) = permits(by, &view, &document) {
        return Break(operators::refuse(door, by, why).await);
    }
    if wishes.dry_run {
        return Break(plan(&view, &document, text.as_deref()));
    }
    let in_vain = tenants::changed_in_vain(&view, &document);
    let note = Note {
        at: door.world.clock.wall(),
        by: by.name.clone(),
        message: wishes.message.chars().filter(|it| !it.is_control()).take(MESSAGE_CHARS_MAX).collect(),
        text: text.clone().filter(|text| text.len() <= Note::TEXT_BYTES_MAX),
        lasting,
    };
    let before = view.revision.0;
    match door.replica.apply_document(Arc::new(document), wanted.or(base), Some(note)).await {
        Ok(applied) => {
            // The first configuration opens the client ports. Waits for that, so that a client can connect once this has
            // returned.
            door.probe.wait_until_open().await;
            let Applied { revision, unconfirmed, incomplete } = applied;
            let trial = door.replica.view().trial.filter(|trial| trial.since <= revision);
            let answer = json!({
                "revision": revision.0,
                "changed": revision > view.revision,
                "back_to": trial.map(|trial| trial.back_to.0),
                "canary": trial.is_some_and(|trial| trial.clients.is_some()),
                "unconfirmed": unconfirmed,
                "incomplete": incomplete.into_iter().collect::<BTreeMap<_, _>>(),
                "tenants_with_records": in_vain,
            });
            Break(axum::Json(answer).into_response())
        }
        Err(ProposeError::Refused(_))
            if needs_base && wanted.is_none() && catches_up(door, Revision(before + 1)).await =>
        {
            Continue(())
        }
        Err(error) => {
            let advice = format!(
                "Revision {before} was in force before. When `quorumgate cluster status` shows a quorum again, a \
                 higher revision means that the change was made; to apply the document once more does no harm"
            );
            Break(refused(&error, &advice))
        }
    }
}

/// Whether the cluster can take this configuration.
fn fits(view: &View, document: &GatewayConfiguration, is_canary: bool) -> Result<(), String> {
    let unknown = document.unknown_with(view.protocol);
    if !unknown.is_empty() {
        let unknown = unknown.join(", ");
        return Err(format!("found {unknown}, which nodes of an older version would ignore: {UPGRADE_ALL}"));
    }
    tenants::have_their_plans(view, document)?;
    // What the others have meanwhile.
    let others =
        || revisions::edition(view, view.trial.map(|trial| trial.back_to.0)).and_then(revisions::written);
    if is_canary
        && let Ok(Written { document: held, .. }) = others()
        && (&held.quotas, &held.plans, &held.tenants)
            != (&document.quotas, &document.plans, &document.tenants)
    {
        let why = "found other quotas, plans or tenants, which cannot hold for some clients alone: change them for all, without a canary";
        return Err(why.to_owned());
    }
    Ok(())
}

/// Whether an operator may replace the configuration of `view` with this one.
fn permits(by: &By, view: &View, document: &GatewayConfiguration) -> Result<(), String> {
    if let Some(team) = &by.team {
        if view.trial.is_some() {
            return Err(
                "found a configuration on trial, wanted none: whoever tries it decides first".to_owned()
            );
        }
        super::team::permits(team, &view.document.clone().unwrap_or_default(), document)?;
    }
    if by.role < Role::Owner {
        let issuers_of = |document| credentials::issuers(&view.keyring, document);
        let issuers = issuers_of(document);
        if issuers != view.document.as_deref().map(issuers_of).unwrap_or_default() {
            let why = "found a change of an issuer by whose tokens operators log in, wanted the role owner";
            return Err(why.to_owned());
        }
        let accepts_them = |document: &GatewayConfiguration| {
            let mut accesses = document.routes.iter().filter_map(|route| route.access.token());
            accesses.any(|access| issuers.iter().any(|issuer| access.issuers.contains(&issuer.name)))
        };
        if accepts_them(document) && !view.document.as_deref().is_some_and(accepts_them) {
            let why = "found a route that accepts the tokens by which operators log in, wanted the role owner: they could not log in any more";
            return Err(why.to_owned());
        }
    }
    Ok(())
}

/// For how long a change is wished for.
fn lasting(wishes: &Wishes) -> Result<Lasting, String> {
    let clients =
        wishes.canary.as_deref().map(Part::parse).transpose().map_err(|bad| format!("canary: {bad}"))?;
    let within = wishes.confirm_within.as_deref().map(duration).transpose();
    let within = within.map_err(|why| format!("confirm_within: {why}"))?;
    match within.or(clients.map(|_| CANARY_WITHIN)) {
        None => Ok(Lasting::Always),
        Some(within) if within >= Duration::from_secs(1) => {
            Ok(Lasting::Trial { within_ms: within.as_millis() as u64, clients })
        }
        Some(_) => Err("found a trial of less than 1s, wanted a longer one".to_owned()),
    }
}

/// What would differ from what is in force.
fn plan(view: &View, document: &GatewayConfiguration, text: Option<&str>) -> Response {
    let json = document.to_canonical_json();
    let in_force = view.history.back();
    let is_changed = in_force.is_none_or(|edition| *edition.json != *json);
    let before = in_force.and_then(|edition| edition.note.as_ref()?.text.as_deref());
    let found = match (in_force, before, text) {
        (None, _, Some(text)) => differences("{}", text),
        (_, Some(before), Some(text)) => differences(before, text),
        (in_force, ..) => differences(in_force.map_or("{}", |edition| &edition.json), &json),
    };
    let mut changes: Vec<Difference> = found.unwrap_or_default();
    if !is_changed {
        // Only written in another way.
        changes.clear();
    } else if changes.is_empty() {
        let path = "contents of key files".to_owned();
        changes.push(Difference { path, before: Some("others".to_owned()), after: Some("these".to_owned()) });
    }
    let in_vain = tenants::changed_in_vain(view, document);
    let revision = view.revision.0;
    axum::Json(json!({
        "revision": revision, "changed": is_changed, "changes": changes, "tenants_with_records": in_vain,
    }))
    .into_response()
}

#[cfg(test)]
mod tests {
    use super::*;

    const TEXT: &str = "upstreams: {a: {endpoints: \"http://127.0.0.1:1\"}}
routes: [{name: open, match: {path: /open}, upstream: a, access: public}]
";

    #[test]
    fn what_is_shown_without_a_text_can_be_applied_and_nothing_else_passes_for_it() {
        let written = read(TEXT.to_owned(), false).expect("it is good");
        assert_eq!(written.text.as_deref(), Some(TEXT));
        let json = written.document.to_canonical_json();
        let again = read(json, false).expect("this node made it");
        assert_eq!((again.document, again.text), (written.document, None));
        // A mistake is one, although the canonical form has no such key, and would ignore it.
        let wrong = read("{\"tenant\": {}}".to_owned(), false).expect_err("no such key");
        assert!(wrong.contains("tenants"), "{wrong}");
    }
}
