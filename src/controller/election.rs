//! Leader election with a Lease.
//!
//! The leader stops writing 5 s after it began its last successful renewal. The standby takes over when it
//! has seen no renewal for 7 s. Each replica measures that on its own monotonic clock, so the wall clocks
//! need not agree.

use std::future::poll_fn;
use std::task::Poll;
use std::time::Duration;

use futures_util::future::LocalBoxFuture;
use http::Method;
use k8s_openapi::api::coordination::v1::{Lease, LeaseSpec};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::MicroTime;
use k8s_openapi::jiff::Timestamp;
use kubernetes::NamespaceUsage;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};

use crate::api_server::{JSON, KubeError};
use crate::run::Context;
use crate::system;

const LEASE_DURATION: Duration = Duration::from_secs(7);
const RENEW_DEADLINE: Duration = Duration::from_secs(5);
const RENEW_INTERVAL: Duration = Duration::from_secs(1);
const POLL_INTERVAL: Duration = Duration::from_millis(500);
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(3);
const RELEASE_TIMEOUT: Duration = Duration::from_secs(2);
const USAGE_ANNOTATION: &str = "quorumgate.dev/namespace-usage";

pub struct Election<'a> {
    context: &'a Context,
    /// Until when this replica may write.
    deadline: watch::Sender<Option<Instant>>,
}

impl<'a> Election<'a> {
    pub fn new(context: &'a Context) -> Self {
        Self { context, deadline: watch::Sender::new(None) }
    }

    /// Waits until this replica is the leader, and runs `work` for as long as it is.
    pub async fn during_term(&self, work: LocalBoxFuture<'_, ()>) {
        let health = &self.context.health;
        drop(self.deadline.subscribe().wait_for(is_ahead).await);
        tracing::info!("this replica is the leader");
        health.metrics.lock().is_leader = true;
        fenced(&self.deadline, work).await;
        tracing::warn!("this replica has lost the Lease, and has stopped writing");
        health.leader.clear();
        let mut metrics = health.metrics.lock();
        metrics.is_leader = false;
        metrics.objects_with_errors = 0;
    }

    pub async fn run(&self) {
        let mut observer = Observer::default();
        loop {
            let result = match timeout(ATTEMPT_TIMEOUT, self.attempt(&mut observer)).await {
                // The other replica was faster.
                Ok(Err(KubeError::Status { code: 409, .. })) => Ok(()),
                result => result.unwrap_or(Err(KubeError::TimedOut)),
            };
            let is_ok = self.context.health.replica.record("read or renew the Lease", result).is_some();
            let is_renewed = is_ok && is_ahead(&self.deadline.borrow());
            sleep(if is_renewed { RENEW_INTERVAL } else { POLL_INTERVAL }).await;
        }
    }

    /// Reads the Lease, and acquires or renews it if this replica may.
    async fn attempt(&self, observer: &mut Observer) -> Result<(), KubeError> {
        let Context { options, cache, .. } = self.context;
        let mut lease = self.read().await?;
        let now = Instant::now();

        if observer.observe(lease.spec.as_ref(), now) > LEASE_DURATION {
            // This replica was paused or cut off, so its watches may be behind without having failed.
            cache.invalidate();
        }
        if cache.is_synced() {
            observer.synced_at = Some(now);
        }

        if !observer.is_available_to(&options.identity, now) {
            self.deadline.send_replace(None);
            return Ok(());
        }
        if !observer.is_eligible(&options.identity, now) {
            return Ok(());
        }

        let time = Timestamp::from_millisecond(system::now().0.cast_signed()).ok().map(MicroTime);
        let spec = lease.spec.get_or_insert_default();
        if spec.holder_identity.as_ref() != Some(&options.identity) {
            spec.holder_identity = Some(options.identity.clone());
            spec.acquire_time.clone_from(&time);
            spec.lease_transitions = Some(spec.lease_transitions.map_or(0, |count| count.saturating_add(1)));
        }
        spec.renew_time = time;
        spec.lease_duration_seconds = LEASE_DURATION.as_secs().try_into().ok();
        exchange_usage(&mut lease, &mut self.context.usage.lock(), is_ahead(&self.deadline.borrow()))?;

        self.write(lease).await?;
        self.deadline.send_replace(Some(now + RENEW_DEADLINE));
        Ok(())
    }

    /// Lets the standby take over at once. The work of the term must have been dropped.
    pub async fn release(&self) {
        let release = async {
            loop {
                let mut lease = self.read().await?;
                let holder = &mut lease.spec.get_or_insert_default().holder_identity;
                if holder.take_if(|holder| *holder == self.context.options.identity).is_none() {
                    return Ok(());
                }
                match self.write(lease).await {
                    // The last renewal was still in flight.
                    Err(KubeError::Status { code: 409, .. }) => {}
                    result => return result.inspect(|()| tracing::info!("released the Lease")),
                }
            }
        };
        let result = timeout(RELEASE_TIMEOUT, release).await.unwrap_or(Err(KubeError::TimedOut));
        self.context.health.replica.record("release the Lease", result);
    }

    fn collection(&self) -> String {
        format!("/apis/coordination.k8s.io/v1/namespaces/{}/leases", self.context.options.namespace)
    }

    /// A missing Lease is empty.
    async fn read(&self) -> Result<Lease, KubeError> {
        match self
            .context
            .api_server
            .get(&format!("{}/{}", self.collection(), self.context.options.name))
            .await
        {
            Err(KubeError::Status { code: 404, .. }) => Ok(Lease::default()),
            result => result,
        }
    }

    /// Fails with 409 if the Lease has changed since it was read.
    async fn write(&self, mut lease: Lease) -> Result<(), KubeError> {
        let Context { options, api_server, .. } = self.context;
        let (method, path) = if lease.metadata.resource_version.is_some() {
            (Method::PUT, format!("{}/{}", self.collection(), options.name))
        } else {
            lease.metadata.name = Some(options.name.clone());
            lease.metadata.owner_references =
                Some(vec![api_server.owner(&options.namespace, &options.name).await?]);
            (Method::POST, self.collection())
        };
        api_server.send(method, &path, JSON, serde_json::to_vec(&lease)?).await.map(drop)
    }
}

/// The leader stores its usage in the Lease, and a replica that begins a term loads it.
fn exchange_usage(lease: &mut Lease, usage: &mut NamespaceUsage, is_leader: bool) -> serde_json::Result<()> {
    let stored =
        lease.metadata.annotations.get_or_insert_default().entry(USAGE_ANNOTATION.to_owned()).or_default();
    if !is_leader && let Ok(inherited) = serde_json::from_str(stored) {
        *usage = inherited;
    }
    *stored = serde_json::to_string(usage)?;
    Ok(())
}

fn is_ahead(deadline: &Option<Instant>) -> bool {
    deadline.is_some_and(|deadline| Instant::now() < deadline)
}

/// Reads the clock before each step of `work`, so a process that resumes after a pause takes no further step.
async fn fenced(deadline: &watch::Sender<Option<Instant>>, mut work: LocalBoxFuture<'_, ()>) {
    poll_fn(|waker| if is_ahead(&deadline.borrow()) { work.as_mut().poll(waker) } else { Poll::Ready(()) })
        .await;
}

/// What this replica has seen of the Lease.
#[derive(Default)]
struct Observer {
    spec: LeaseSpec,
    changed_at: Option<Instant>,
    read_at: Option<Instant>,
    /// The last read at which the caches were synced.
    synced_at: Option<Instant>,
}

impl Observer {
    /// Returns the time since the previous read. A deleted Lease keeps its holder, which may still be
    /// writing.
    fn observe(&mut self, spec: Option<&LeaseSpec>, now: Instant) -> Duration {
        if let Some(spec) = spec.filter(|spec| **spec != self.spec) {
            self.spec = spec.clone();
            self.changed_at = Some(now);
        }
        self.read_at.replace(now).map_or(Duration::ZERO, |previous| now - previous)
    }

    fn holder(&self) -> &str {
        self.spec.holder_identity.as_deref().unwrap_or_default()
    }

    fn is_available_to(&self, identity: &str, now: Instant) -> bool {
        let duration = match self.spec.lease_duration_seconds {
            Some(seconds) => Duration::from_secs(seconds.unsigned_abs().into()),
            None => LEASE_DURATION,
        };
        ["", identity].contains(&self.holder()) || self.changed_at.is_some_and(|at| now - at >= duration)
    }

    /// Only a replica with synced caches takes the Lease. It keeps the Lease while one kind fails, because it
    /// still updates endpoints.
    fn is_eligible(&self, identity: &str, now: Instant) -> bool {
        self.synced_at.is_some_and(|at| at == now || self.holder() == identity)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn held_by(holder: &str, renewed_s: i64) -> LeaseSpec {
        let renew_time = Timestamp::from_second(renewed_s).ok().map(MicroTime);
        LeaseSpec { holder_identity: Some(holder.to_owned()), renew_time, ..LeaseSpec::default() }
    }

    #[test]
    fn a_lease_expires_by_the_clock_of_the_standby_even_if_it_is_deleted() {
        let start = Instant::now();
        let mut observer = Observer::default();
        let mut is_available = |spec: Option<LeaseSpec>, seconds| {
            let now = start + Duration::from_secs(seconds);
            observer.observe(spec.as_ref(), now);
            observer.is_available_to("standby", now)
        };
        assert!(is_available(None, 0));
        assert!(!is_available(Some(held_by("leader", 1)), 1));
        assert!(!is_available(Some(held_by("leader", 2)), 10));
        assert!(!is_available(None, 16));
        assert!(is_available(Some(held_by("leader", 2)), 17));
        assert!(is_available(Some(held_by("", 3)), 18));
        assert!(is_available(Some(held_by("standby", 4)), 19));
    }

    #[test]
    fn a_replica_that_has_never_synced_does_not_renew_the_lease_of_its_previous_run() {
        let now = Instant::now();
        let mut observer = Observer::default();
        observer.observe(Some(&held_by("a", 1)), now);
        assert!(!observer.is_eligible("a", now));
        observer.synced_at = Some(now);
        assert!(observer.is_eligible("a", now + LEASE_DURATION));
        assert!(!observer.is_eligible("b", now + LEASE_DURATION));
    }

    #[test]
    fn a_new_leader_inherits_the_usage_of_namespaces() {
        let mut lease = Lease::default();
        let mut usage = NamespaceUsage::default();
        exchange_usage(&mut lease, &mut usage, false).expect("plain data");
        let grown: NamespaceUsage = serde_json::from_str(r#"{"Routes": [["shop", 7]]}"#).expect("valid");
        exchange_usage(&mut lease, &mut grown.clone(), true).expect("plain data");
        exchange_usage(&mut lease, &mut usage, false).expect("plain data");
        assert_eq!(usage, grown);
    }

    #[tokio::test(start_paused = true)]
    async fn a_leader_takes_no_step_after_a_pause() {
        let deadline = watch::Sender::new(Some(Instant::now() + RENEW_DEADLINE));
        let mut writes = 0;
        let work = async {
            for pause in [RENEW_INTERVAL, LEASE_DURATION] {
                sleep(pause).await;
                writes += 1;
            }
        };
        fenced(&deadline, Box::pin(work)).await;
        assert_eq!(writes, 1);
    }
}
