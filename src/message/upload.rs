//! Timeouts for request bodies on HTTP/2 upstream connections.
//!
//! hyper sends each body in its own task. While the upstream's window is closed, that task waits for the
//! window only: it neither polls the body nor notices that the response is no longer needed. So it is stopped
//! here, if the response is no longer needed or the upstream does not accept data in time. This resets the
//! stream, unless its response is still being read.

use std::convert::Infallible;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, oneshot};
use tokio::task::JoinSet;
use tokio::time::{Instant, Sleep, sleep_until};

/// The state of one request's body, shared by its sender and its forwarder.
#[derive(Debug)]
pub struct Upload {
    stage: Mutex<Stage>,
    answered: AtomicBool,
    /// Held until hyper has dropped the request, too.
    _permit: OwnedSemaphorePermit,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    /// The upstream has no free stream for the request yet.
    Queued,
    /// hyper waits for data from the client.
    AwaitsData,
    /// hyper has data that the upstream may not have accepted yet.
    HasData { since: Instant },
    /// hyper has dropped the body.
    Over,
    /// The upstream did not accept data in time.
    TimedOut,
}

impl Upload {
    pub fn new(permit: OwnedSemaphorePermit) -> Arc<Self> {
        Arc::new(Self { stage: Mutex::new(Stage::Queued), answered: AtomicBool::new(false), _permit: permit })
    }

    fn stage(&self) -> Stage {
        *self.stage.lock()
    }

    /// Whether the request is still waiting for a free stream.
    pub fn is_queued(&self) -> bool {
        self.stage() == Stage::Queued
    }

    /// Whether the upstream did not accept data in time.
    pub fn is_timed_out(&self) -> bool {
        self.stage() == Stage::TimedOut
    }

    /// The response head was received.
    pub fn answered(&self) {
        self.answered.store(true, Ordering::Relaxed);
    }
}

/// Travels with the body and updates its [`Upload`].
#[derive(Debug)]
pub struct UploadTracker {
    upload: Arc<Upload>,
    tasks: UploadExecutor,
    unwanted: Option<oneshot::Receiver<Infallible>>,
}

impl UploadTracker {
    /// - `unwanted`: closed when the response is no longer needed.
    pub fn new(upload: Arc<Upload>, tasks: UploadExecutor, unwanted: oneshot::Receiver<Infallible>) -> Self {
        Self { upload, tasks, unwanted: Some(unwanted) }
    }

    /// hyper polls the body.
    pub(crate) fn on_poll(&mut self) {
        *self.upload.stage.lock() = Stage::AwaitsData;
        if let Some(unwanted) = self.unwanted.take() {
            *self.tasks.0.begun.lock() = Some(StartedUpload { upload: self.upload.clone(), unwanted });
        }
    }

    /// hyper received data.
    pub(crate) fn on_data(&self) {
        *self.upload.stage.lock() = Stage::HasData { since: Instant::now() };
    }

    /// Whether the response head was received.
    pub(crate) fn is_answered(&self) -> bool {
        self.upload.answered.load(Ordering::Relaxed)
    }
}

impl Drop for UploadTracker {
    fn drop(&mut self) {
        let mut stage = self.upload.stage.lock();
        if *stage != Stage::TimedOut {
            *stage = Stage::Over;
        }
    }
}

/// Runs hyper's tasks for one connection.
#[derive(Clone, Debug)]
pub struct UploadExecutor(Arc<Running>);

#[derive(Debug)]
struct Running {
    idle_timeout: Duration,
    /// hyper polls a body once before it spawns the task for the rest. This connects the two.
    begun: Mutex<Option<StartedUpload>>,
    running: Mutex<JoinSet<()>>,
}

#[derive(Debug)]
struct StartedUpload {
    upload: Arc<Upload>,
    unwanted: oneshot::Receiver<Infallible>,
}

impl UploadExecutor {
    /// `idle_timeout`: how long the upstream may take to accept data.
    pub fn new(idle_timeout: Duration) -> Self {
        Self(Arc::new(Running { idle_timeout, begun: Mutex::default(), running: Mutex::default() }))
    }

    pub fn abort(&self) {
        self.0.running.lock().abort_all();
    }
}

impl<F: Future<Output = ()> + Send + 'static> hyper::rt::Executor<F> for UploadExecutor {
    fn execute(&self, work: F) {
        let begun = self.0.begun.lock().take().filter(|begun| begun.upload.stage() != Stage::Over);

        let mut running = self.0.running.lock();
        // Panics were already reported.
        while running.try_join_next().is_some() {}

        match begun {
            Some(StartedUpload { upload, unwanted }) => running.spawn(Sending {
                work: Box::pin(work),
                upload,
                unwanted,
                idle_timeout: self.0.idle_timeout,
                timer: None,
            }),
            None => running.spawn(work),
        };
    }
}

/// hyper's task for one body, with its deadline.
struct Sending<F> {
    work: Pin<Box<F>>,
    upload: Arc<Upload>,
    unwanted: oneshot::Receiver<Infallible>,
    idle_timeout: Duration,
    timer: Option<Pin<Box<Sleep>>>,
}

impl<F: Future<Output = ()>> Future for Sending<F> {
    type Output = ();

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<()> {
        if Pin::new(&mut self.unwanted).poll(cx).is_ready() || self.work.as_mut().poll(cx).is_ready() {
            return Poll::Ready(());
        }

        // The timeout runs only while hyper has data that the upstream may not have accepted.
        let Stage::HasData { since } = self.upload.stage() else { return Poll::Pending };
        let due = since + self.idle_timeout;
        let timer = self.timer.get_or_insert_with(|| Box::pin(sleep_until(due)));
        if timer.deadline() != due {
            timer.as_mut().reset(due);
        }

        ready!(timer.as_mut().poll(cx));
        *self.upload.stage.lock() = Stage::TimedOut;
        Poll::Ready(())
    }
}
