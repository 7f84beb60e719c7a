//! The account actor's loop: polls the holder when a timer expires, the replica changes or a request needs a
//! report.

use std::collections::VecDeque;
use std::future::{pending, poll_fn};
use std::task;
use std::time::Duration;

use state::accounts::AccountCommand;
use state::holder::Poll;
use state::lease::LeaseError;
use state::pipeline::IN_FLIGHT_MAX;
use world::{BootNs, BoxFuture};

use super::{AccountManager, NS_PER_MS};

type Response = BoxFuture<'static, Result<(), LeaseError>>;

/// The commands that wait for the leader's response, in the order of their sequence numbers.
#[derive(Default)]
struct Sending(VecDeque<(u64, Response)>);

impl Sending {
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

impl AccountManager {
    /// Runs forever. It can be dropped and called again: the holder resends the commands that were in flight.
    pub async fn run(&self) {
        let shared = &*self.shared;
        let mut changes = shared.ledger.accounts();
        let mut sending = Sending::default();
        let mut booking = Sending::default();

        loop {
            changes.mark_unchanged();
            let Poll { commands, local_report, was_journal_outdated, next_at } = self.poll();
            if was_journal_outdated {
                tracing::warn!(
                    "the data directory is an older copy, so its usage from local shares may have been billed already; discarding that usage"
                );
            }

            if let Some(report) = local_report {
                booking.push(0, shared.ledger.send(AccountCommand::LocalReport(report)));
            }
            for command in commands {
                sending.push(command.seq(), shared.ledger.send(command));
            }

            tokio::select! {
                biased;
                (seq, is_committed) = poll_fn(|context| sending.poll_response(context)) => {
                    shared.update(|state| state.holder.on_sent(shared.clock.boot(), seq, is_committed));
                }
                _ = poll_fn(|context| booking.poll_response(context)) => {}
                Ok(()) = changes.changed() => {}
                () = shared.wake.notified() => {}
                () = self.sleep_until(next_at) => {}
            }

            // Other actors share this thread, and requests share the lock.
            tokio::task::yield_now().await;
        }
    }

    fn poll(&self) -> Poll {
        let shared = &*self.shared;
        shared.update(|state| {
            let now = shared.clock.boot();
            state.wall_offset_ms = shared.clock.wall().0.wrapping_sub(now.0 / NS_PER_MS);

            // The node's ID can become known without a change of the accounts.
            state.accounts.mark_changed();
            state.follow_replica(&*shared.ledger, now);
            state.holder.set_protocol(shared.ledger.protocol());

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
            Some(ns) => clock.sleep(Duration::from_nanos(ns)).await,
            None => pending().await,
        }
    }
}
