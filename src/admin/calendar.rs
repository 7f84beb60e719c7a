//! `/v1/cluster/calendar`: shows the calendar, and repairs it after wrong clocks.

use std::sync::Arc;

use api::calendar::{CalendarSetBack, CalendarStatus, VoterClock};
use axum::Json;
use axum::extract::State;
use axum::http::StatusCode;
use control::monitor::calendar::recent_jump;
use state::accounts::Minute;
use state::calendar::{MajorityTime, start_of};

use super::AdminState;
use super::rejection::AdminRejection;

pub async fn show(State(admin): State<Arc<AdminState>>) -> Json<CalendarStatus> {
    // Read before the clocks, so that a new minute in between does not look like a calendar that is ahead.
    let accounts = admin.replica.accounts().borrow().clone();
    let (majority, voters) = admin.replica.voter_clocks().await.map(|it| (it.majority, it.voters)).unzip();
    let voters = voters.into_iter().flatten();
    Json(CalendarStatus {
        calendar_ms: accounts.calendar().map(|minute| start_of(minute).0),
        ahead: accounts.calendar().zip(majority.flatten()).is_some_and(|(now, time)| is_ahead(now, time)),
        jump: recent_jump(&accounts),
        voters: voters.map(|(name, clock)| VoterClock { name, clock_ms: clock.map(|it| it.0) }).collect(),
    })
}

pub async fn set_back(State(admin): State<Arc<AdminState>>) -> Result<Json<CalendarSetBack>, AdminRejection> {
    let calendar = || admin.replica.accounts().borrow().calendar();
    let from = calendar().ok_or_else(|| {
        AdminRejection::conflict("No quota has needed the calendar yet, so there is nothing to set back.")
    })?;
    let time = admin.replica.voter_clocks().await.and_then(|clocks| clocks.majority).ok_or_else(|| {
        let detail =
            "The clocks of a majority of the voters are unknown. Start the missing nodes, and try again.";
        AdminRejection::new(StatusCode::SERVICE_UNAVAILABLE, detail)
    })?;
    if !is_ahead(from, time) {
        return Err(AdminRejection::conflict(
            "The calendar is not ahead of the voters' clocks, so nothing was changed. If a majority of the \
             clocks is wrong, correct them first.",
        ));
    }
    let unconfirmed = admin.replica.set_calendar_back().await;
    let unconfirmed =
        unconfirmed.map_err(|error| AdminRejection::proposal(&error, "It is safe to try again."))?;
    let to = calendar().unwrap_or(from);
    Ok(Json(CalendarSetBack { from_ms: start_of(from).0, to_ms: start_of(to).0, unconfirmed }))
}

fn is_ahead(calendar: Minute, time: MajorityTime) -> bool {
    calendar > time.not_passed
}
