//! A job queue on the operator's host, which reports the cost of each [`Job`] to the quota service.

use std::sync::atomic::Ordering;
use std::time::Duration;

use http_body_util::{BodyExt, Full};
use hyper::{Request, header};
use serde_json::json;
use tokio::time::{sleep, timeout};

use super::http::{connect, exchange};
use super::operator::{Operator, RETRY_INTERVAL};
use crate::history::event::Event;
use crate::history::request::Protocol;
use crate::machine::addresses::{HostNumber, OPERATOR, QUOTA_SERVICE_PORT};
use crate::revision::reported_quotas::{BUDGET, Job, TOTAL};

const JOB_INTERVAL: Duration = Duration::from_millis(300);
/// Shorter than a node's own timeouts, so that callers also disconnect in the middle of a commit.
const REPORT_TIMEOUT: Duration = Duration::from_secs(2);
/// An acknowledged report is sent again after this time, as by a queue that has lost the response.
const REPEAT_AFTER: Duration = Duration::from_millis(1_500);
/// Keeps the retries of a long outage to a few per second and job.
const RETRY_INTERVAL_MAX: Duration = Duration::from_secs(3);

impl Operator {
    /// Starts jobs until the faults have ended.
    pub(super) async fn report_jobs(self) {
        for number in 0.. {
            if self.calm.load(Ordering::Relaxed) {
                return;
            }
            tokio::spawn(self.clone().report_job(Job(number)));
            sleep(JOB_INTERVAL).await;
        }
    }

    /// Sends a report with a key to two nodes at once, until it has been acknowledged twice.
    async fn report_job(self, job: Job) {
        // Every node gets jobs with and without a key, whatever the number of nodes.
        let mut turn = (job.0 / 3 + job.0 % 3) as usize;
        if !job.has_key() {
            self.send_report(job, self.member(turn)).await;
            return;
        }

        let mut acknowledgements = 0;
        let mut retry_after = RETRY_INTERVAL;
        while acknowledgements < 2 && !self.audit_due.load(Ordering::Relaxed) {
            let attempts = tokio::join!(
                self.send_report(job, self.member(turn)),
                self.send_report(job, self.member(turn + 1))
            );
            turn += 2;

            if attempts.0 || attempts.1 {
                acknowledgements += 1;
                sleep(REPEAT_AFTER).await;
            } else {
                sleep(retry_after).await;
                retry_after = RETRY_INTERVAL_MAX.min(2 * retry_after);
            }
        }
    }

    /// Whether the node has acknowledged the report.
    async fn send_report(&self, job: Job, node: HostNumber) -> bool {
        let cost = |name| json!({"name": name, "key": {"tenant": job.tenant()}, "cost": job.cost()});
        let body = json!({"quotas": [cost(TOTAL), cost(BUDGET)]}).to_string();
        let mut request = Request::post("/v1/report")
            .header(header::HOST, "localhost")
            .header(header::CONTENT_TYPE, "application/json");
        if job.has_key() {
            request = request.header("idempotency-key", job.0);
        }
        let request = request.body(Full::new(body.into()).boxed()).expect("a valid request");

        self.recorder.record(Event::ReportSent { job: job.0 });
        let exchanged = async {
            let mut connection =
                connect(&self.network, OPERATOR, node, QUOTA_SERVICE_PORT, Protocol::Http1).await?;
            exchange(&mut connection, request).await
        };
        let Ok(Ok(response)) = timeout(REPORT_TIMEOUT, exchanged).await else { return false };

        let status = response.status().as_u16();
        let is_replay = response.headers().contains_key("idempotency-replayed");
        self.recorder.record(Event::ReportAnswered { job: job.0, node, status, is_replay });
        status == 200
    }
}
