//! Configuration trials and canaries that the operator never confirms. Several hosts probe every node to see
//! which configuration serves them.

use std::sync::atomic::Ordering;
use std::time::Duration;

use api::config::ChangeOptions;
use hyper::Request;

use super::bodies;
use super::http::{connect, exchange};
use super::operator::{Operator, POLL_TIMEOUT};
use crate::history::event::Event;
use crate::history::request::Protocol;
use crate::machine::addresses::{HTTP_PORT, HostNumber, PROBERS};
use crate::revision::runnable::{TRIAL_HOST, Trial};

const CANARY_SHARE: &str = "25%";
const PROBE_INTERVAL: Duration = Duration::from_millis(300);

impl Operator {
    /// Applies a revision in which one route has a different response, and leaves it unconfirmed.
    pub(super) async fn start_trial(&self, revision: usize, within_ms: u64, is_canary: bool) {
        let number = self.trials.fetch_add(1, Ordering::Relaxed) + 1;
        if number == 1 {
            PROBERS.for_each(|prober| drop(tokio::spawn(self.clone().probe_all(prober))));
        }
        self.recorder.record(Event::TrialSent { trial: number, within_ms, is_canary });
        let options = ChangeOptions {
            confirm_within: Some(format!("{within_ms}ms")),
            canary: is_canary.then(|| CANARY_SHARE.to_owned()),
            ..ChangeOptions::default()
        };
        self.propose(options, revision, Trial { number, fails: is_canary }).await;
        self.recorder.record(Event::TrialActivated { trial: number });
    }

    async fn probe_all(self, prober: HostNumber) {
        loop {
            for node in self.members.all() {
                self.probe(prober, node).await;
            }
            tokio::time::sleep(PROBE_INTERVAL).await;
        }
    }

    /// The trial that a node serves to the host `from`, or `None` if it does not respond.
    async fn probe(&self, from: HostNumber, node: HostNumber) -> Option<u64> {
        let response = async {
            let mut connection = connect(&self.network, from, node, HTTP_PORT, Protocol::Http1).await.ok()?;
            let request = Request::builder().uri("/").header("host", TRIAL_HOST).body(bodies::empty());
            let response = exchange(&mut connection, request.expect("a well-formed request")).await.ok()?;
            std::str::from_utf8(response.body()).ok()?.parse().ok()
        };
        let trial = tokio::time::timeout(POLL_TIMEOUT, response).await.ok()??;
        self.recorder.record(Event::TrialServed { trial, node, from });
        Some(trial)
    }

    /// Whether a node serves no trial to any probing host.
    pub(super) async fn serves_no_trial(&self, node: HostNumber) -> bool {
        if self.trials.load(Ordering::Relaxed) == 0 {
            return true;
        }
        for prober in PROBERS {
            if self.probe(prober, node).await != Some(0) {
                return false;
            }
        }
        true
    }
}
