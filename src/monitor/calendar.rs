//! The alert for a large step of the calendar.

use cluster::calendar::start_of;
use cluster::state::accounts::Accounts;

use crate::api::calendar::CalendarJump;

/// The last step of more than an hour, while it keeps old periods from expiring.
pub fn recent_jump(accounts: &Accounts) -> Option<CalendarJump> {
    let jump = accounts.last_jump()?;
    Some(CalendarJump { from_ms: start_of(jump.from).0, to_ms: start_of(jump.to).0 })
}
