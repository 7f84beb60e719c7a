//! Runs blocking work on the blocking thread pool.

use std::any::Any;
use std::io;
use std::time::Duration;

use tokio::sync::oneshot;

use world::World;

/// Longer than the readers of the published state need to notice a new one.
const READERS_DONE_AFTER: Duration = Duration::from_secs(3);

#[derive(Debug, thiserror::Error)]
#[error("blocking work panicked")]
pub(crate) struct Panicked;

/// Runs `work` on the blocking pool and waits for its result.
pub(crate) async fn blocking<T: Send + 'static>(
    world: &World,
    work: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> io::Result<T> {
    blocking_cancellable(world, |_| work()).await
}

/// Like [`blocking`], but cancellable: the callback passed to `work` fails once the caller has stopped
/// waiting.
pub(crate) async fn blocking_cancellable<T: Send + 'static>(
    world: &World,
    work: impl FnOnce(&dyn Fn() -> io::Result<()>) -> io::Result<T> + Send + 'static,
) -> io::Result<T> {
    let result = run(world, Box::new(|expected| Ok(Box::new(work(expected)?)))).await?;
    Ok(*result.downcast().expect("`work` returns a `T`"))
}

type AnyResult = io::Result<Box<dyn Any + Send>>;
type Work = Box<dyn FnOnce(&dyn Fn() -> io::Result<()>) -> AnyResult + Send>;

/// Not generic, so that the channel is compiled once instead of once per result type.
async fn run(world: &World, work: Work) -> AnyResult {
    let (tx, rx) = oneshot::channel();
    let run = world.domains.blocking(Box::new(move || {
        let expected = || if tx.is_closed() { Err(io::ErrorKind::Interrupted.into()) } else { Ok(()) };
        let result = work(&expected);
        // The caller may have been cancelled.
        let _ = tx.send(result);
    }));
    run.await;
    rx.await.unwrap_or_else(|_| Err(io::Error::other(Panicked)))
}

/// Drops a large value on the blocking pool, so that it does not stall the runtime.
pub(crate) fn drop_in_background<T: Send + 'static>(world: &World, large: T) {
    if tokio::runtime::Handle::try_current().is_ok() {
        tokio::spawn(world.domains.blocking(Box::new(move || drop(large))));
    }
}

/// Like [`drop_in_background`], for a value whose parts are still published. The last owner of a part frees
/// it, and that must not be the Raft thread or a worker.
pub(crate) fn drop_after_readers<T: Send + 'static>(world: &World, large: T) {
    let world = world.clone();
    tokio::spawn(async move {
        tokio::time::sleep(READERS_DONE_AFTER).await;
        drop_in_background(&world, large);
    });
}
