//! `/v1/overview`, and its stream of server-sent events for the console.

use std::sync::Arc;
use std::time::Duration;

use api::monitoring::{Overview, OverviewQuery};
use auth::secret_scan;
use axum::Json;
use axum::extract::{Query, State};
use axum::response::sse::{Event, Sse};
use futures_util::{Stream, stream};
use state::ids::{RaftId, Revision};
use state::view::View;

use super::AdminState;
use super::access::Principal;
use super::access::authorization::hide_foreign_paths;

const STREAM_INTERVAL: Duration = Duration::from_secs(2);
/// A stream closes after this time and the client reconnects. That authenticates the operator again, and
/// happens before the listener closes the connection as idle.
const STREAM_LIFETIME: Duration = Duration::from_secs(50);

pub async fn show(
    State(state): State<Arc<AdminState>>,
    principal: Principal,
    Query(query): Query<OverviewQuery>,
) -> Json<Overview> {
    Json(overview_for(&state, &principal, &query).await)
}

/// Sends the overview every two seconds, and immediately when the leader, the revision or the number of
/// members changes.
pub async fn live(
    State(state): State<Arc<AdminState>>,
    principal: Principal,
    Query(query): Query<OverviewQuery>,
) -> Sse<impl Stream<Item = Result<Event, axum::Error>>> {
    let views = state.replica.views();
    let deadline = state.world.clock.boot().plus(STREAM_LIFETIME);

    let events = stream::unfold(
        (state, views, None, query, principal),
        move |(state, mut views, sent, query, principal)| async move {
            if state.world.clock.boot() >= deadline {
                return None;
            }

            // `sent` is the urgent state at the last event. The first event is sent without waiting.
            if sent.is_some() {
                let mut tick = Box::pin(state.world.clock.sleep(STREAM_INTERVAL));
                while sent == Some(urgent_state(&views.borrow_and_update())) {
                    // The sender lives as long as the replica.
                    tokio::select! {
                        () = &mut tick => break,
                        Ok(()) = views.changed() => {}
                    }
                }
            }

            let sent = Some(urgent_state(&views.borrow_and_update()));
            let event = event_for(&state, &principal, &query).await;
            Some((event, (state, views, sent, query, principal)))
        },
    );
    Sse::new(events)
}

/// A stream has no whole body that [`super::access::redaction`] could search.
async fn event_for(
    state: &AdminState,
    principal: &Principal,
    query: &OverviewQuery,
) -> Result<Event, axum::Error> {
    let overview = overview_for(state, principal, query).await;
    let mut json = serde_json::to_string(&overview).map_err(axum::Error::new)?;
    if principal.gets_redacted_configuration() {
        json = secret_scan::redact(&state.replica.view().keyring, &json);
    }
    Ok(Event::default().data(json))
}

async fn overview_for(state: &AdminState, principal: &Principal, query: &OverviewQuery) -> Overview {
    let mut overview = state.monitor.overview(query).await;
    hide_foreign_paths(principal, &state.replica.view(), &mut overview.requests);
    overview
}

/// The parts of the view whose change is sent immediately.
fn urgent_state(view: &View) -> (Option<RaftId>, Revision, usize) {
    (view.leader, view.revision, view.members.len())
}
