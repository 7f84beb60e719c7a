//! Threads, each with its own runtime.

use std::panic::AssertUnwindSafe;
use std::time::Duration;

use tokio::sync::oneshot;
use world::{BoxFuture, Domains, ProcessMemory, ThreadError};

/// How long blocking work may continue after its domain has exited.
const BLOCKING_SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(5);

/// The maximum number of blocking threads per domain.
const BLOCKING_MAX: usize = 16;

pub(crate) struct Threads;

impl Domains for Threads {
    fn spawn(&self, name: &str, main: BoxFuture<'static, ()>) -> BoxFuture<'static, Result<(), ThreadError>> {
        let (sender, receiver) = oneshot::channel();
        let thread = std::thread::Builder::new().name(name.to_owned()).spawn(move || {
            let result = std::panic::catch_unwind(AssertUnwindSafe(|| run(main)));
            // The receiver may have been dropped.
            let _ = sender.send(result.unwrap_or_else(|panic| Err(ThreadError::from_panic(panic))));
        });
        Box::pin(async move {
            thread.map_err(ThreadError::Start)?;
            receiver.await.unwrap_or(Err(ThreadError::Aborted))
        })
    }

    fn blocking(&self, work: Box<dyn FnOnce() + Send>) -> BoxFuture<'static, ()> {
        #[expect(clippy::disallowed_methods, reason = "this is what World.domains.blocking is")]
        let task = tokio::task::spawn_blocking(work);
        Box::pin(async move {
            if let Err(error) = task.await
                && let Ok(panic) = error.try_into_panic()
            {
                std::panic::resume_unwind(panic);
            }
        })
    }

    fn parallelism(&self) -> u16 {
        std::thread::available_parallelism().map_or(1, |n| u16::try_from(n.get()).unwrap_or(u16::MAX))
    }

    fn memory(&self) -> Option<ProcessMemory> {
        super::process::memory()
    }
}

fn run(main: BoxFuture<'static, ()>) -> Result<(), ThreadError> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .max_blocking_threads(BLOCKING_MAX)
        .build()
        .map_err(ThreadError::Start)?;
    let result = std::panic::catch_unwind(AssertUnwindSafe(|| runtime.block_on(main)));
    runtime.shutdown_timeout(BLOCKING_SHUTDOWN_TIMEOUT);
    result.map_err(ThreadError::from_panic)
}
