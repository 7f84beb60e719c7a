//! `quorumgate cluster calendar`: shows the time that determines the periods of quotas, or sets it back.

use std::process::ExitCode;

use api::calendar::{CalendarSetBack, CalendarStatus, GET_CALENDAR, SET_CALENDAR_BACK};
use config::columns;

use crate::command::client::{AdminArgs, print_reply, report_unconfirmed};
use crate::command::error::CommandError;
use crate::command::print::{Format, date};

#[derive(Debug, clap::Args)]
pub struct Calendar {
    /// Set a calendar that ran ahead back to the voters' clocks. Correct the clocks first. Requires the owner
    /// role.
    #[arg(long)]
    set_back: bool,
    #[command(flatten)]
    admin: AdminArgs,
}

impl Calendar {
    pub async fn run(self, format: Format) -> Result<ExitCode, CommandError> {
        if !self.set_back {
            return self.admin.show(format, &GET_CALENDAR.call(), render).await;
        }
        let reply = self.admin.change(&SET_CALENDAR_BACK.call()).await?;
        print_reply(format, &reply, |CalendarSetBack { from_ms, to_ms, .. }| {
            format!("Set the calendar back from {} to {}.\n", date(*from_ms), date(*to_ms))
        })?;
        Ok(report_unconfirmed(
            &reply.value.unconfirmed,
            "It admits no request against a calendar quota until it catches up.",
        ))
    }
}

fn render(status: &CalendarStatus) -> String {
    let mut lines = vec![match status.calendar_ms {
        None => "calendar   not started: no quota needs it".to_owned(),
        Some(now) => format!("calendar   {}", date(now)),
    }];
    lines.extend(
        status.jump.map(|jump| format!("jumped     from {} to {}", date(jump.from_ms), date(jump.to_ms))),
    );
    let mut clocks = Vec::new();
    for voter in &status.voters {
        clocks.push([
            voter.name.to_string(),
            voter.clock_ms.map_or_else(|| "no recent report".to_owned(), date),
        ]);
    }
    lines.extend(columns::align(&clocks, 0..0).iter().map(|line| format!("clock      {}", line.trim_end())));
    if status.voters.is_empty() {
        lines.push("The voters' clocks are unknown, because the leader is unreachable.".to_owned());
    }
    if status.ahead {
        lines.push(
            "The calendar is ahead of the clocks. If they are right, run this command with --set-back."
                .to_owned(),
        );
    }
    lines.join("\n") + "\n"
}

#[cfg(test)]
mod tests {
    use api::calendar::{CalendarJump, VoterClock};

    use super::*;

    #[test]
    fn a_calendar_that_is_ahead_is_shown_with_its_jump_the_clocks_and_the_remedy() {
        const DAY_MS: u64 = 86_400_000;
        let voter = |name: &str, clock_ms| VoterClock { name: name.to_owned(), clock_ms };
        let status = CalendarStatus {
            calendar_ms: Some(DAY_MS),
            ahead: true,
            jump: Some(CalendarJump { from_ms: 0, to_ms: DAY_MS }),
            voters: vec![voter("node-1", Some(5_000)), voter("node-2", None)],
        };
        assert_eq!(
            render(&status),
            "calendar   Fri, 02 Jan 1970 00:00:00 GMT\n\
             jumped     from Thu, 01 Jan 1970 00:00:00 GMT to Fri, 02 Jan 1970 00:00:00 GMT\n\
             clock      node-1  Thu, 01 Jan 1970 00:00:05 GMT\n\
             clock      node-2  no recent report\n\
             The calendar is ahead of the clocks. If they are right, run this command with --set-back.\n"
        );
    }
}
