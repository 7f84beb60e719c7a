//! The receive window of each stream on which the peer may still send. Pure.

use std::collections::{BTreeMap, BTreeSet};
use std::task::{Context, Poll, Waker};

use h2::Reason;

use super::{WINDOW_BYTES_MAX, WindowSizes};

/// The window that a peer assumes until our SETTINGS arrive.
const DEFAULT_WINDOW_BYTES: u32 = 65_535;
/// A stream that h2 refuses stays in the table until its reset is written. This many may be waiting for that.
const REFUSED_MAX: usize = 4096;

#[derive(Debug)]
pub(super) struct Table {
    sizes: WindowSizes,
    windows: BTreeMap<u32, Window>,
    /// The streams that need a WINDOW_UPDATE.
    due: BTreeSet<u32>,
    /// By how much all windows together have grown.
    grown_bytes: u64,
    /// The most steps by which a window of this connection has grown so far.
    pub proven_steps: u32,
    is_resized: bool,
    violation: Option<Reason>,
    /// The task that drives the connection.
    task: Option<Waker>,
}

#[derive(Debug)]
struct Window {
    /// What the peer may still send. Negative if it has assumed the default window, and ours is smaller.
    left_bytes: i64,
    /// What the next WINDOW_UPDATE adds to that.
    released_bytes: u32,
}

impl Table {
    pub fn new(sizes: WindowSizes) -> Self {
        Self {
            sizes,
            windows: BTreeMap::new(),
            due: BTreeSet::new(),
            grown_bytes: 0,
            proven_steps: 0,
            is_resized: false,
            violation: None,
            task: None,
        }
    }

    /// Does nothing if the stream is open already.
    pub fn open(&mut self, stream: u32) {
        if self.windows.len() >= self.sizes.streams_max as usize + REFUSED_MAX {
            self.violation = Some(Reason::ENHANCE_YOUR_CALM);
            return;
        }

        let window = Window { left_bytes: self.sizes.stream_bytes.into(), released_bytes: 0 };
        self.windows.entry(stream).or_insert(window);
    }

    /// The peer has sent all of its data, or either side has reset the stream.
    pub fn close(&mut self, stream: u32) {
        self.windows.remove(&stream);
        self.due.remove(&stream);
    }

    pub fn is_open(&self, stream: u32) -> bool {
        self.windows.contains_key(&stream)
    }

    /// Counts a DATA frame. h2 discards those of closed streams.
    pub fn receive(&mut self, stream: u32, bytes: u32) {
        let Some(window) = self.windows.get_mut(&stream) else { return };
        window.left_bytes -= i64::from(bytes);

        let tolerated_bytes = DEFAULT_WINDOW_BYTES.saturating_sub(self.sizes.stream_bytes);
        if window.left_bytes < -i64::from(tolerated_bytes) {
            self.violation = Some(Reason::FLOW_CONTROL_ERROR);
        }
    }

    /// Lets the peer send `bytes` more. As in h2, updates are merged until they add half of what is left.
    pub fn release(&mut self, stream: u32, bytes: u32) {
        let Some(window) = self.windows.get_mut(&stream) else { return };
        window.released_bytes = window.released_bytes.saturating_add(bytes);

        let is_due = bytes > 0 && i64::from(window.released_bytes) >= window.left_bytes / 2;
        if is_due && self.due.insert(stream) {
            self.wake();
        }
    }

    /// The stream and the increment of the next WINDOW_UPDATE, which the caller must write.
    pub fn next_update(&mut self) -> Option<(u32, u32)> {
        let stream = self.due.pop_first()?;
        let window = self.windows.get_mut(&stream)?;
        let increment = std::mem::take(&mut window.released_bytes);
        window.left_bytes += i64::from(increment);
        Some((stream, increment))
    }

    pub fn grow(&mut self, stream: u32, bytes: u32) {
        self.release(stream, bytes);
        self.resize(self.grown_bytes + u64::from(bytes));
    }

    /// A stream whose window had grown by `bytes` holds no more data.
    pub fn shrink(&mut self, bytes: u32) {
        self.resize(self.grown_bytes - u64::from(bytes));
    }

    fn resize(&mut self, grown_bytes: u64) {
        self.grown_bytes = grown_bytes;
        self.is_resized = true;
        self.wake();
    }

    fn wake(&self) {
        if let Some(task) = &self.task {
            task.wake_by_ref();
        }
    }

    /// See [`super::Windows::poll_resize`].
    pub fn poll_resize(&mut self, cx: &Context<'_>) -> Poll<Result<u32, Reason>> {
        if !self.task.as_ref().is_some_and(|task| task.will_wake(cx.waker())) {
            self.task = Some(cx.waker().clone());
            if !self.due.is_empty() {
                self.wake();
            }
        }

        if let Some(reason) = self.violation.take() {
            return Poll::Ready(Err(reason));
        }
        if !std::mem::take(&mut self.is_resized) {
            return Poll::Pending;
        }
        let bytes = u64::from(self.sizes.connection_bytes) + self.grown_bytes;
        Poll::Ready(Ok(bytes.min(WINDOW_BYTES_MAX.into()) as u32))
    }
}
