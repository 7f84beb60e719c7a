//! The probes and metrics of a replica, and the log of the tasks that fail.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::sync::Arc;
use std::time::Duration;

use http::{Request, Response, StatusCode, header};
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use tokio::net::TcpListener;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};

const CONNECTIONS_MAX: usize = 256;
const CONNECTION_TIMEOUT: Duration = Duration::from_secs(2);
const ACCEPT_BACKOFF: Duration = Duration::from_millis(100);
/// A task that keeps failing with different errors is logged at most this often.
const LOG_INTERVAL: Duration = Duration::from_secs(10);

#[derive(Clone, Copy, Default)]
pub struct Metrics {
    /// Whether the caches have synced once. An outage of the API server does not reset it.
    pub is_ready: bool,
    pub is_leader: bool,
    pub objects_with_errors: u64,
    pub translations: u64,
    pub revisions: u64,
    pub record_writes: u64,
    pub kubernetes_writes: u64,
}

#[derive(Default)]
pub struct Health {
    pub metrics: Mutex<Metrics>,
    /// Of the tasks that every replica runs.
    pub replica: Failures,
    /// Of the leader's tasks.
    pub leader: Failures,
}

/// The last logged error of each task that is failing.
#[derive(Default)]
pub struct Failures(Mutex<BTreeMap<String, (String, Instant)>>);

impl Failures {
    /// `task` completes the sentence "cannot …".
    pub fn fail(&self, task: &str, error: &dyn Display) {
        let error = error.to_string();
        let mut failures = self.0.lock();
        if failures.get(task).is_none_or(|(last, at)| *last != error && at.elapsed() >= LOG_INTERVAL) {
            tracing::warn!("cannot {task}: {}", error.trim_end());
            failures.insert(task.to_owned(), (error, Instant::now()));
        }
    }

    pub fn succeed(&self, task: &str) {
        if self.0.lock().remove(task).is_some() {
            tracing::info!(task, "recovered");
        }
    }

    pub fn record<T>(&self, task: &str, result: Result<T, impl Display>) -> Option<T> {
        result.inspect(|_| self.succeed(task)).inspect_err(|error| self.fail(task, error)).ok()
    }

    pub fn clear(&self) {
        self.0.lock().clear();
    }

    pub fn is_empty(&self) -> bool {
        self.0.lock().is_empty()
    }
}

impl Health {
    fn respond(&self, path: &str) -> (StatusCode, String) {
        let metrics = *self.metrics.lock();
        match path {
            "/readyz" if !metrics.is_ready => {
                (StatusCode::SERVICE_UNAVAILABLE, "the caches have not synced\n".to_owned())
            }
            "/livez" | "/readyz" => (StatusCode::OK, "ok\n".to_owned()),
            "/metrics" => (StatusCode::OK, self.render(metrics)),
            _ => (StatusCode::NOT_FOUND, "not found\n".to_owned()),
        }
    }

    fn render(&self, metrics: Metrics) -> String {
        let is_synced = metrics.is_ready && self.replica.is_empty() && self.leader.is_empty();
        let families = [
            ("leader", "Whether this replica holds the Lease.", u64::from(metrics.is_leader)),
            ("synced", "Whether the caches have synced and no task is failing.", is_synced.into()),
            ("objects_with_errors", "Objects that are not served as written.", metrics.objects_with_errors),
            ("translations_total", "Translations of all objects.", metrics.translations),
            ("revisions_total", "Configurations that were applied.", metrics.revisions),
            ("record_writes_total", "Writes of endpoint sets and certificates.", metrics.record_writes),
            (
                "kubernetes_writes_total",
                "Writes of statuses, Services and events.",
                metrics.kubernetes_writes,
            ),
        ];
        let render = |(name, help, value): (&str, &str, u64)| {
            let kind = if name.ends_with("_total") { "counter" } else { "gauge" };
            let name = format!("quorumgate_controller_{name}");
            format!("# HELP {name} {help}\n# TYPE {name} {kind}\n{name} {value}\n")
        };
        families.map(render).concat()
    }
}

pub async fn serve(listener: TcpListener, health: &Arc<Health>) {
    let mut connections = JoinSet::new();
    loop {
        if connections.len() >= CONNECTIONS_MAX {
            connections.join_next().await;
        }
        let Ok((stream, _)) = listener.accept().await else {
            sleep(ACCEPT_BACKOFF).await;
            continue;
        };
        let health = Arc::clone(health);
        let service = hyper::service::service_fn(move |request: Request<Incoming>| {
            let (status, body) = health.respond(request.uri().path());
            let mut response = Response::new(body);
            *response.status_mut() = status;
            let content_type = header::HeaderValue::from_static("text/plain; version=0.0.4");
            response.headers_mut().insert(header::CONTENT_TYPE, content_type);
            std::future::ready(Ok::<_, !>(response))
        });
        let connection =
            http1::Builder::new().keep_alive(false).serve_connection(TokioIo::new(stream), service);
        connections.spawn(timeout(CONNECTION_TIMEOUT, connection));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failing_task_shows_in_the_metrics_but_not_in_the_probes() {
        let health = Health::default();
        assert_eq!(health.respond("/readyz").0, StatusCode::SERVICE_UNAVAILABLE);
        health.metrics.lock().is_ready = true;
        health.replica.fail("watch", &"refused");
        assert_eq!(health.respond("/readyz").0, StatusCode::OK);
        assert!(health.respond("/metrics").1.contains("\nquorumgate_controller_synced 0\n"));
        health.replica.succeed("watch");
        assert!(health.respond("/metrics").1.contains("\nquorumgate_controller_synced 1\n"));
    }
}
