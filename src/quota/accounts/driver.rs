//! The account actor's loop: polls the holder when a timer expires, the replica changes or a request needs a report.

use std::future::pending;
use std::time::Duration;

use state::holder::Poll;
use state::lease::LeaseError;
use world::{BootNs, BoxFuture};

use super::{AccountManager, NS_PER_MS};

impl AccountManager {
    /// Runs forever. It can be dropped and called again: the holder resends the command that was in flight.
    pub async fn run(&self) {
        let shared = &*self.shared;
        let mut changes = shared.ledger.accounts();
        let mut sending: Option<BoxFuture<'static, Result<(), LeaseError>>> = None;
        loop {
            changes.mark_unchanged();
            let Poll { command, next_at } = self.poll();
            if let Some(command) = command {
                sending = Some(shared.ledger.send(command));
            }
            let sent = async {
                match &mut sending {
                    Some(sending) => sending.await,
                    None => pending().await,
                }
            };
            tokio::select! {
                biased;
                result = sent => {
                    sending = None;
                    shared.update(|state| state.holder.on_sent(shared.clock.boot(), result.is_ok()));
                }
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
            let poll = state.holder.poll(now);
            state.reports_sent += u64::from(poll.command.is_some());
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
