//! The account actor's loop: polls the holder when a timer expires, the replica changes or a request needs a
//! report.

use std::collections::VecDeque;
use std::future::{pending, poll_fn};
use std::sync::atomic::Ordering;
use std::task;
use std::time::Duration;

use state::accounts::AccountCommand;
use state::holder::Poll;
use state::lease::LeaseError;
use state::pipeline::IN_FLIGHT_MAX;
use world::{BootNs, BoxFuture, ticks};

use super::{AccountManager, NS_PER_MS};

/// A placeholder: only one report of local shares is in flight, and its response is not matched to it.
const LOCAL_REPORT_SEQ: u64 = 0;

type Response = BoxFuture<'static, Result<(), LeaseError>>;

/// The commands that wait for the leader's response, in the order of their sequence numbers.
#[derive(Default)]
struct InFlight(VecDeque<(u64, Response)>);

impl InFlight {
    /// Adds a command. A resent one replaces its earlier attempt, and all commands after that.
    fn push(&mut self, seq: u64, response: Response) {
        self.0.retain(|(earlier, _)| *earlier < seq);
        // The holder has no more than this pending, so the replica already shows the oldest.
        if self.0.len() == IN_FLIGHT_MAX {
            self.0.pop_front();
        }
        self.0.push_back((seq, response));
    }

    /// The sequence number of the oldest command that has a response, and whether it was committed.
    fn poll_response(&mut self, context: &mut task::Context<'_>) -> task::Poll<(u64, bool)> {
        for (position, (seq, response)) in self.0.iter_mut().enumerate() {
            if let task::Poll::Ready(result) = response.as_mut().poll(context) {
                let seq = *seq;
                self.0.remove(position);
                return task::Poll::Ready((seq, result.is_ok()));
            }
        }
        task::Poll::Pending
    }
}

/// A multiple of the holder's routine intervals between two polls.
const POLL_TICK: Duration = Duration::from_millis(500);

impl AccountManager {
    /// Runs forever. It can be dropped and called again: the holder resends the commands that were in flight.
    pub async fn run(&self) {
        let shared = &*self.shared;
        let mut replica_changes = shared.ledger.accounts();
        // The holder's numbered commands, and its one report of usage from local shares.
        let mut commands_in_flight = InFlight::default();
        let mut local_report_in_flight = InFlight::default();

        loop {
            replica_changes.mark_unchanged();
            let Poll { commands, local_report, was_journal_outdated, next_at } = self.poll();
            if was_journal_outdated {
                tracing::warn!(
                    "the data directory is an older copy, so its usage from local shares may have been \
                     billed already; discarding that usage"
                );
            }

            if let Some(report) = local_report {
                // Pushing the same number each time replaces the previous attempt.
                local_report_in_flight
                    .push(LOCAL_REPORT_SEQ, shared.ledger.send(AccountCommand::LocalReport(report)));
            }
            for command in commands {
                commands_in_flight.push(command.seq(), shared.ledger.send(command));
            }

            tokio::select! {
                biased;
                (seq, is_committed) = poll_fn(|context| commands_in_flight.poll_response(context)) => {
                    shared.update(|state| state.holder.on_sent(shared.clock.boot(), seq, is_committed));
                }
                // Polling only drives the send. Its result does not matter, because the journal resends the
                // report until the replica shows it as booked.
                _ = poll_fn(|context| local_report_in_flight.poll_response(context)) => {}
                Ok(()) = replica_changes.changed() => {}
                () = shared.wake.notified() => {}
                () = self.sleep_until(next_at) => {}
            }

            // Other actors share this thread, and requests share the lock.
            tokio::task::yield_now().await;
        }
    }

    /// Passes the time and the replica to the holder, and returns what to send and when to poll again.
    fn poll(&self) -> Poll {
        let shared = &*self.shared;
        shared.latest.refresh();

        shared.update(|state| {
            let now = shared.clock.boot();
            let wall_offset_ms = shared.clock.wall().0.wrapping_sub(now.0 / NS_PER_MS);
            shared.wall_offset_ms.store(wall_offset_ms, Ordering::Relaxed);

            // The node's ID can become known without a change of the accounts.
            state.accounts.mark_changed();
            state.follow_replica(shared, now);

            let poll = state.holder.poll(now);
            state.reports_sent += poll.commands.len() as u64;
            if state.holder.is_drained() {
                shared.is_drained.send_replace(true);
            }
            poll
        })
    }

    async fn sleep_until(&self, at: Option<BootNs>) {
        let clock = &self.shared.clock;
        match at.map(|at| at.since(clock.boot())) {
            Some(0) => {}
            // An early poll is harmless, and moves the routine ones to the ticks of the other periodic jobs.
            Some(ns) => {
                clock.sleep(Duration::from_nanos(ns).min(ticks::until_next(clock.wall(), POLL_TICK))).await
            }
            None => pending().await,
        }
    }
}
