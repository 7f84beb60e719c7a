//! The root supervisor of a node's control plane. It restarts a failed child without touching the others
//! (one-for-one).
//!
//! Each child has its own restart budget. When that is exhausted, the supervisor fails and the node exits.

use std::collections::BTreeMap;
use std::sync::Arc;

use ractor::{Actor, ActorCell, ActorId, ActorProcessingErr, ActorRef, SpawnErr, SupervisionEvent};
use tokio::sync::oneshot;
use tracing::{error, warn};
use world::{BoxFuture, Clock};

use gateway_io::restart_budget::{RestartBudget, RestartDecision};

/// Stops the supervisor and kills its children when it is dropped.
pub struct Supervisor {
    actor: ActorRef<()>,
    failure: oneshot::Receiver<SupervisorError>,
}

#[derive(Debug, thiserror::Error)]
pub enum SupervisorError {
    #[error("actor `{child}` could not be started: {error}")]
    Spawn { child: &'static str, error: SpawnErr },
    #[error("actor `{child}` failed: {reason}")]
    NotRestartable { child: &'static str, reason: String },
    #[error("actor `{child}` failed too often; last failure: {reason}")]
    TooManyRestarts { child: &'static str, reason: String },
    #[error("the supervisor exited unexpectedly")]
    Exited,
}

impl Supervisor {
    /// Starts the children in order.
    pub async fn start(clock: Arc<dyn Clock>, children: Vec<Child>) -> Result<Self, SupervisorError> {
        let (report, failure) = oneshot::channel();
        let state = State { clock, running: BTreeMap::new(), report: Some(report) };
        let spawned = Actor::spawn(None, SupervisorActor, (state, children)).await;
        let (actor, _) = spawned.map_err(|error| SupervisorError::Spawn { child: "supervisor", error })?;
        Ok(Self { actor, failure })
    }

    /// Waits until the supervisor gives up. Cancel safe.
    pub async fn failure(&mut self) -> SupervisorError {
        (&mut self.failure).await.unwrap_or(SupervisorError::Exited)
    }
}

impl Drop for Supervisor {
    fn drop(&mut self) {
        self.actor.stop(None);
    }
}

type Spawn = Box<dyn FnMut(ActorCell) -> BoxFuture<'static, Result<ActorCell, SpawnErr>> + Send>;

/// How to start one supervised actor.
pub struct Child {
    name: &'static str,
    spawn: Spawn,
    /// `None`: a failure stops the node.
    restarts: Option<RestartBudget>,
}

impl Child {
    /// - `spawn`: spawns the actor, linked to the given supervisor. Called again for each restart.
    pub fn new<F>(name: &'static str, mut spawn: impl FnMut(ActorCell) -> F + Send + 'static) -> Self
    where
        F: Future<Output = Result<ActorCell, SpawnErr>> + Send + 'static,
    {
        let spawn: Spawn = Box::new(move |supervisor| Box::pin(spawn(supervisor)));
        Self { name, spawn, restarts: Some(RestartBudget::default()) }
    }

    /// Makes the first failure of this child stop the node.
    pub fn without_restarts(self) -> Self {
        Self { restarts: None, ..self }
    }
}

struct State {
    clock: Arc<dyn Clock>,
    running: BTreeMap<ActorId, Child>,
    report: Option<oneshot::Sender<SupervisorError>>,
}

impl State {
    async fn spawn(&mut self, mut child: Child, me: ActorCell) -> Result<(), SupervisorError> {
        let spawned = (child.spawn)(me).await;
        let cell = spawned.map_err(|error| SupervisorError::Spawn { child: child.name, error })?;
        self.running.insert(cell.get_id(), child);
        Ok(())
    }

    async fn restart(&mut self, id: ActorId, reason: String, me: ActorCell) -> Result<(), SupervisorError> {
        let Some(mut child) = self.running.remove(&id) else { return Ok(()) };
        match child.restarts.as_mut().map(|restarts| restarts.try_restart(self.clock.boot())) {
            Some(RestartDecision::Allowed) => {
                warn!(actor = child.name, reason, "actor failed; restarting it");
                self.spawn(child, me).await
            }
            Some(RestartDecision::Exhausted) => {
                Err(SupervisorError::TooManyRestarts { child: child.name, reason })
            }
            None => Err(SupervisorError::NotRestartable { child: child.name, reason }),
        }
    }
}

struct SupervisorActor;

impl Actor for SupervisorActor {
    type Msg = ();
    type State = State;
    type Arguments = (State, Vec<Child>);

    async fn pre_start(
        &self,
        me: ActorRef<()>,
        (mut state, children): Self::Arguments,
    ) -> Result<State, ActorProcessingErr> {
        for child in children {
            state.spawn(child, me.get_cell()).await?;
        }
        Ok(state)
    }

    async fn handle_supervisor_evt(
        &self,
        me: ActorRef<()>,
        event: SupervisionEvent,
        state: &mut State,
    ) -> Result<(), ActorProcessingErr> {
        let (child, reason) = match event {
            SupervisionEvent::ActorFailed(child, reason) => (child, reason.to_string()),
            // Children run until the supervisor stops, so any earlier exit is a failure.
            SupervisionEvent::ActorTerminated(child, _, reason) => {
                (child, reason.unwrap_or_else(|| "it exited unexpectedly".to_owned()))
            }
            SupervisionEvent::ActorStarted(_) | SupervisionEvent::ProcessGroupChanged(_) => return Ok(()),
        };
        if let Err(error) = state.restart(child.get_id(), reason, me.get_cell()).await {
            error!(%error, "the supervisor is giving up");
            if let Some(report) = state.report.take() {
                // The receiver is gone if the node has already stopped.
                let _ = report.send(error);
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use tokio::sync::mpsc;
    use world::testing::TestWorld;

    use super::*;
    use crate::background_job::job;

    /// A job that reports each start, and panics on request.
    struct Probe {
        starts: mpsc::UnboundedReceiver<()>,
        panics: mpsc::UnboundedSender<()>,
    }

    fn probe(name: &'static str) -> (Child, Probe) {
        let (started, starts) = mpsc::unbounded_channel();
        let (panics, orders) = mpsc::unbounded_channel();
        let child = job(name, (started, orders), |(started, orders)| {
            Box::pin(async move {
                started.send(()).expect("the test is running");
                orders.recv().await;
                panic!("on request");
            })
        });
        (child, Probe { starts, panics })
    }

    impl Probe {
        async fn crash(&mut self) {
            self.starts.recv().await.expect("the job starts");
            self.panics.send(()).expect("the job's state outlives it");
        }
    }

    async fn start(children: Vec<Child>) -> Supervisor {
        Supervisor::start(TestWorld::new().world().clock, children).await.expect("the supervisor starts")
    }

    #[tokio::test(start_paused = true)]
    async fn each_child_has_its_own_restart_budget() {
        let (first_child, mut first) = probe("first");
        let (second_child, mut second) = probe("second");
        let mut supervisor = start(vec![first_child, second_child]).await;
        for _ in 0..RestartBudget::MAX {
            first.crash().await;
            second.crash().await;
        }
        first.starts.recv().await.expect("the first job is restarted");
        second.crash().await;
        let error = supervisor.failure().await.to_string();
        assert_eq!(error, "actor `second` failed too often; last failure: on request");
    }

    #[tokio::test(start_paused = true)]
    async fn a_child_without_restarts_fails_the_supervisor() {
        let (child, mut job) = probe("job");
        let mut supervisor = start(vec![child.without_restarts()]).await;
        job.crash().await;
        assert_eq!(supervisor.failure().await.to_string(), "actor `job` failed: on request");
    }

    #[tokio::test(start_paused = true)]
    async fn dropping_the_supervisor_cancels_its_jobs() {
        let (child, mut job) = probe("job");
        let supervisor = start(vec![child]).await;
        job.starts.recv().await.expect("the job starts");
        drop(supervisor);
        assert_eq!(job.starts.recv().await, None);
    }
}
