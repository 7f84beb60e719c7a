//! The cluster's ACME client (RFC 8555). It runs on the leader, and keeps all of its progress in the
//! replicated state.
//!
//! ```text
//! renewal    what is due, backoff and renewal times; pure
//! transport  the library's HTTP client
//! account    creates and loads the account
//! order      one host's order, and its renewal information
//! ```
//!
//! An attempt is committed with its backoff before the CA sees it. However many leaders die during an order,
//! the CA therefore gets no more orders than from one leader whose attempts fail.

mod account;
mod error;
mod order;
mod renewal;
mod transport;

use std::sync::Arc;
use std::time::Duration;

use cluster::replica::Replica;
use futures_util::future::join_all;
use gateway_io::outbound::HttpClient;
use state::certificates::{AcmeClient, Backoff, CertificateChange};
use state::proposal::ProposeError;
use state::view::View;
use tracing::warn;
use world::{BootNs, BoxFuture, UnixMs};

use self::error::AcmeError;
pub use self::renewal::Schedule;
use self::renewal::{Task, later};
use crate::clocks::TimeRange;

/// The least time between two rounds, which bounds the rate of requests to the CA.
const ROUND_INTERVAL: Duration = Duration::from_millis(500);
/// Bounds how late a jump of the wall clock is noticed.
const IDLE_MAX: Duration = Duration::from_mins(1);
/// Nothing is ordered while the voters' clocks differ by more.
const CLOCK_UNCERTAINTY_MAX: Duration = Duration::from_mins(5);

/// Orders and renews certificates whenever this node is the leader. Runs until it is dropped.
pub fn run(replica: Replica, http: HttpClient) -> BoxFuture<'static, ()> {
    Box::pin(async move {
        let mut views = replica.views();
        let has_work = |view: &Arc<View>| {
            let is_configured = view.configuration.as_ref().is_some_and(|active| active.acme.is_some());
            view.is_leader && (is_configured || view.certificates.acme_hosts().next().is_some())
        };

        while let Ok(view) = views.wait_for(has_work).await.map(|view| Arc::clone(&view)) {
            // A round is abandoned as soon as this node's leadership ends.
            let idle = tokio::select! {
                biased;
                _ = views.wait_for(|next| !next.is_leader || next.term != view.term) => Duration::ZERO,
                idle = round(&replica, &http, &view) => idle,
            };

            // A view that is held keeps its version of all tenants and keys in memory.
            let inputs = |view: &View| (view.term, view.revision, view.certificates.changed_at());
            let last_inputs = inputs(&view);
            drop(view);
            http.world.clock.sleep(ROUND_INTERVAL).await;

            // Wait until more work is due, or until the inputs of the schedule change.
            tokio::select! {
                biased;
                _ = views.wait_for(|next| inputs(next) != last_inputs) => {}
                () = http.world.clock.sleep(idle.min(IDLE_MAX)) => {}
            }
        }

        // The replica has stopped. Returning would count as a failure of this job.
        std::future::pending().await
    })
}

/// Works on the most urgent hosts. Returns the time until more work is due.
async fn round(replica: &Replica, http: &HttpClient, view: &View) -> Duration {
    let clock = &http.world.clock;
    // A new leader has no reports yet.
    let Some(reported) = replica.voter_clocks().await.as_ref().and_then(TimeRange::reported) else {
        return Duration::ZERO;
    };
    let time = reported.now(clock.wall());
    let started = clock.boot();
    if time.width() > CLOCK_UNCERTAINTY_MAX {
        warn!(
            "ACME is paused, because no majority of the voters agrees on the time; see \
             `quorumgate cluster calendar`"
        );
        return IDLE_MAX;
    }

    for change in renewal::obsolete(view, time.earliest) {
        if replica.change_certificates(change).await.is_err() {
            return Duration::ZERO;
        }
    }

    let Some(schedule) = Schedule::of(view) else { return IDLE_MAX };
    let (tasks, idle) = schedule.due(time.earliest);
    if !tasks.is_empty()
        && let Err(error) = (Round { replica, http, schedule, time, started }).run(tasks).await
    {
        warn!(%error, "cannot record the progress of ACME; the leader will retry");
    }
    idle
}

/// What the concurrent tasks of one round share.
struct Round<'a> {
    replica: &'a Replica,
    http: &'a HttpClient,
    schedule: Schedule<'a>,
    /// The voters' time at `started`.
    time: TimeRange,
    started: BootNs,
}

impl Round<'_> {
    async fn run(&self, tasks: Vec<(&str, Task)>) -> Result<(), ProposeError> {
        let mut client = self.schedule.client.clone();
        let failure = match account::register(self, &mut client).await {
            Ok(account) => {
                let orders = tasks.into_iter().map(|(host, task)| order::run(self, &account, host, task));
                let results = join_all(orders).await;
                let errors: Vec<_> = results.into_iter().filter_map(Result::err).collect();
                if errors.iter().any(AcmeError::is_account_lost) {
                    client.accounts.retain(|known| *known != account);
                }
                errors.into_iter().max_by_key(AcmeError::retry_after)
            }
            Err(error) => Some(error),
        };

        match failure {
            Some(AcmeError::Commit(error)) => return Err(error),
            Some(error) => {
                warn!(
                    directory = client.directory,
                    error = error.summary(),
                    "pausing all requests to the ACME CA"
                );
                // With many new hosts, every round ends at the account's limit. A growing pause would delay
                // renewals.
                let earlier_attempts =
                    if error.is_brief_rate_limit() { 0 } else { self.schedule.client.backoff.attempts };
                client.backoff.attempts = earlier_attempts + 1;
                renewal::fail(&mut client.backoff, &error, renewal::CLIENT_DELAY_MAX, self.now());
            }
            None if client.backoff == Backoff::default() => return Ok(()),
            None => client.backoff = Backoff::default(),
        }
        self.save(&mut client).await
    }

    async fn save(&self, client: &mut AcmeClient) -> Result<(), ProposeError> {
        client.version += 1;
        self.replica
            .change_certificates(CertificateChange::AcmeClient(Arc::new(client.clone())))
            .await
            .map(drop)
    }

    /// Errs on the late side, so that a delay from now is never too short.
    fn now(&self) -> UnixMs {
        later(self.time.latest, Duration::from_nanos(self.http.world.clock.boot().since(self.started)))
    }
}
