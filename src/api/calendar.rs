//! The calendar: the time that determines the periods of quotas.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::operators::Role;
use super::{EmptyBody, NoQuery, Operation};

pub const GET_CALENDAR: Operation<NoQuery, EmptyBody, CalendarStatus> = Operation::get(
    "getCalendar",
    "/v1/cluster/calendar",
    "Get the time that determines the periods of quotas, and the clocks of the voters.",
    Role::Viewer,
);

pub const SET_CALENDAR_BACK: Operation<NoQuery, EmptyBody, CalendarSetBack> = Operation::post(
    "setCalendarBack",
    "/v1/cluster/calendar/set-back",
    "Set a calendar that ran ahead back to the clocks of the voters.",
    Role::Owner,
);

/// Times are in milliseconds since the Unix epoch.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct CalendarStatus {
    /// The start of the calendar's minute. Null if no quota has needed the calendar yet.
    pub calendar_ms: Option<u64>,
    /// Whether the calendar is ahead of a majority of the voters' clocks, so that it can be set back.
    pub ahead: bool,
    /// The last step of more than an hour, for a day after it.
    pub jump: Option<CalendarJump>,
    /// Empty if the leader is unreachable.
    pub voters: Vec<VoterClock>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct CalendarJump {
    /// The calendar's time before the step, in Unix milliseconds.
    pub from_ms: u64,
    /// The calendar's time after the step, in Unix milliseconds.
    pub to_ms: u64,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct VoterClock {
    /// The name of the voter.
    pub name: String,
    /// Its wall clock when it last reported to the leader. Null if that was more than 2 s ago.
    pub clock_ms: Option<u64>,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct CalendarSetBack {
    /// The calendar before the request, in milliseconds since the Unix epoch.
    pub from_ms: u64,
    /// The calendar now.
    pub to_ms: u64,
    /// The nodes that did not acknowledge the change.
    pub unconfirmed: Vec<String>,
}
