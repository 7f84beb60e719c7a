//! The actor that runs one background job: a future that is not expected to complete.
//!
//! The actor polls the future itself. A panic is therefore a failure of the actor, and killing the actor
//! cancels the job.

use std::sync::Arc;

use ractor::{Actor, ActorCell, ActorProcessingErr, ActorRef};
use tokio::sync::Mutex;
use world::BoxFuture;
use world::hooks::panic_point;

use super::supervisor::Child;

type Run<S> = for<'s> fn(&'s mut S) -> BoxFuture<'s, ()>;

/// A supervised job. `state` outlives restarts, and `run` is called again for each.
pub fn job<S: Send + 'static>(name: &'static str, state: S, run: Run<S>) -> Child {
    let state = Arc::new(Mutex::new(state));
    Child::new(name, move |supervisor: ActorCell| {
        let job = BackgroundJob { name, state: state.clone(), run };
        async move { Ok(Actor::spawn_linked(None, job, (), supervisor).await?.0.get_cell()) }
    })
}

/// A supervised job that cannot be restarted, because it consumes its state. Its failure stops the node.
pub fn critical_job(name: &'static str, future: impl Future<Output = ()> + Send + 'static) -> Child {
    let future: BoxFuture<'static, ()> = Box::pin(future);
    job(name, future, |future| Box::pin(future)).without_restarts()
}

#[derive(Debug, thiserror::Error)]
#[error("it exited unexpectedly")]
struct Exited;

struct BackgroundJob<S> {
    name: &'static str,
    state: Arc<Mutex<S>>,
    run: Run<S>,
}

impl<S: Send + 'static> Actor for BackgroundJob<S> {
    /// The only message starts the job.
    type Msg = ();
    type State = ();
    type Arguments = ();

    async fn pre_start(&self, me: ActorRef<()>, (): ()) -> Result<(), ActorProcessingErr> {
        Ok(me.send_message(())?)
    }

    async fn handle(&self, _: ActorRef<()>, (): (), (): &mut ()) -> Result<(), ActorProcessingErr> {
        let mut state = self.state.lock().await;
        let mut job = (self.run)(&mut state);
        std::future::poll_fn(|cx| {
            panic_point(self.name);
            job.as_mut().poll(cx)
        })
        .await;
        Err(Exited.into())
    }
}
