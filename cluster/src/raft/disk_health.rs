//! Whether this node's disk works, and the suspension of Raft while it does not
//! (docs/internals/quorum-loss.md).
//!
//! With `quorum_loss`, a disk fault does not terminate the process. The node neither sends nor serves Raft
//! RPCs, as if it were partitioned. openraft never sees the error: to the Raft core, the operation is only
//! slow, so nothing is acknowledged.

use std::collections::BTreeMap;
use std::io::{self, ErrorKind};
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::{Instant, sleep};
use world::fatal::is_unknown_format;
use world::{BootNs, HISTORY, World};

use crate::blocking::Panicked;

const RETRY_MIN: Duration = Duration::from_secs(1);
const RETRY_MAX: Duration = Duration::from_secs(10);
/// An attempt may encode a large snapshot, so the pause after it is this many times as long.
const RETRY_FACTOR: u32 = 4;
const SPACE_CHECK_FILE: &str = "room";
const SPACE_CHECK_BYTES: usize = 1 << 20;

/// Why Raft is suspended.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DiskFault {
    #[error("{operation} has failed: {cause}")]
    Failed { operation: &'static str, cause: String },
    #[error("a write to the log does not complete")]
    Hung,
}

#[derive(Debug, Default)]
pub struct DiskHealth {
    tolerates_faults: AtomicBool,
    is_hung: AtomicBool,
    /// The last error of each operation that has not succeeded yet.
    failures: Mutex<BTreeMap<&'static str, String>>,
    snapshot_damaged_at: Mutex<Option<BootNs>>,
}

impl DiskHealth {
    /// Whether the active configuration has `quorum_loss`.
    pub(crate) fn tolerates_faults(&self) -> bool {
        self.tolerates_faults.load(Ordering::Relaxed)
    }

    pub(crate) fn set_tolerates_faults(&self, tolerates_faults: bool) {
        self.tolerates_faults.store(tolerates_faults, Ordering::Relaxed);
    }

    pub(crate) fn fault(&self) -> Option<DiskFault> {
        match self.failures.lock().first_key_value() {
            Some((&operation, cause)) => Some(DiskFault::Failed { operation, cause: cause.clone() }),
            None => self.is_hung.load(Ordering::Relaxed).then_some(DiskFault::Hung),
        }
    }

    pub(crate) fn is_suspended(&self) -> bool {
        self.is_hung.load(Ordering::Relaxed) || !self.failures.lock().is_empty()
    }

    /// When this process last found its snapshot file damaged. That does not suspend Raft.
    pub(crate) fn snapshot_damaged_at(&self) -> Option<BootNs> {
        *self.snapshot_damaged_at.lock()
    }

    pub(super) fn record_snapshot_damage(&self, now: BootNs) {
        *self.snapshot_damaged_at.lock() = Some(now);
    }

    /// Records whether the log's write in progress hangs.
    pub(crate) fn set_hung(&self, is_hung: bool) {
        if self.is_hung.swap(is_hung, Ordering::Relaxed) != is_hung {
            self.log_state();
        }
    }

    /// Suspends Raft until [`DiskHealth::resume_after`] completes `operation`.
    pub(crate) fn suspend(&self, operation: &'static str, error: &io::Error) {
        self.failures.lock().insert(operation, error.to_string());
    }

    /// Handles the `error` of an operation: suspends Raft until `attempt` succeeds. Each attempt must write a
    /// new file, because the contents of a file are unknown after a failed write.
    ///
    /// # Errors
    /// Faults are not tolerated, or the data is damaged. The process must exit.
    pub(crate) async fn recover<T, F: Future<Output = io::Result<T>>>(
        &self,
        operation: &'static str,
        error: io::Error,
        attempt: impl Fn() -> F,
    ) -> io::Result<T> {
        if !self.tolerates_faults() || is_permanent(&error) {
            return Err(error);
        }
        self.suspend(operation, &error);
        self.log_state();
        self.resume_after(operation, attempt).await
    }

    /// Like [`DiskHealth::recover`], for an operation that has already suspended Raft.
    pub(crate) async fn resume_after<T, F: Future<Output = io::Result<T>>>(
        &self,
        operation: &'static str,
        attempt: impl Fn() -> F,
    ) -> io::Result<T> {
        let mut pause = RETRY_MIN;
        loop {
            sleep(pause).await;
            let began = Instant::now();
            match attempt().await {
                Ok(value) => {
                    self.failures.lock().remove(operation);
                    self.log_state();
                    return Ok(value);
                }
                Err(error) if is_permanent(&error) => return Err(error),
                Err(error) => self.suspend(operation, &error),
            }
            pause = (began.elapsed() * RETRY_FACTOR).clamp(RETRY_MIN, RETRY_MAX);
        }
    }

    pub(crate) fn log_state(&self) {
        let Some(fault) = self.fault() else { return tracing::info!("the disk works again; resuming Raft") };
        tracing::error!(
            %fault,
            "Raft is suspended until the disk works; this node serves as `quorum_loss` allows"
        );
        tracing::debug!(target: HISTORY, "suspensions of Raft after a disk fault");
    }
}

/// Whether a working disk would not help.
fn is_permanent(error: &io::Error) -> bool {
    matches!(error.kind(), ErrorKind::InvalidData | ErrorKind::UnexpectedEof)
        || is_unknown_format(error)
        || error.get_ref().is_some_and(|cause| cause.is::<Panicked>())
}

/// Writes and removes a small file. Blocks.
pub(crate) fn check_writable(world: &World) -> io::Result<()> {
    world.disk.write(Path::new(SPACE_CHECK_FILE), &vec![0; SPACE_CHECK_BYTES])?;
    world.disk.remove(Path::new(SPACE_CHECK_FILE))
}

/// Checks that a new file of `bytes` fits, without taking the last free space from other programs. Blocks.
pub(super) fn check_space(world: &World, bytes: u64) -> io::Result<()> {
    let needed = bytes + SPACE_CHECK_BYTES as u64;
    if world.disk.free_bytes().is_some_and(|free| free < needed) {
        let message = format!("the disk is full, and {} MiB must be free", needed.div_ceil(1 << 20));
        return Err(io::Error::new(ErrorKind::StorageFull, message));
    }
    check_writable(world)
}

#[cfg(test)]
mod tests {
    use std::future::ready;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn raft_stays_suspended_until_an_attempt_succeeds() {
        let health = DiskHealth::default();
        health.set_tolerates_faults(true);
        let repaired_at = Instant::now() + Duration::from_mins(1);
        let attempt = || {
            assert!(health.is_suspended());
            ready(if Instant::now() < repaired_at { Err(io::Error::other("broken")) } else { Ok(()) })
        };

        health.recover("writing", ErrorKind::StorageFull.into(), attempt).await.expect("it recovers");

        assert_eq!(health.fault(), None);
        assert!(repaired_at.elapsed() <= RETRY_MIN);
    }

    #[tokio::test(start_paused = true)]
    async fn damage_and_panics_are_always_fatal_and_a_full_disk_is_fatal_without_the_setting() {
        for (has_setting, error) in [
            (true, io::Error::other(Panicked)),
            (true, ErrorKind::InvalidData.into()),
            (false, ErrorKind::StorageFull.into()),
        ] {
            let health = DiskHealth::default();
            health.set_tolerates_faults(has_setting);
            let kind = error.kind();
            let result = health.recover("writing", error, || ready(Ok(()))).await;
            assert_eq!(result.expect_err("it is fatal").kind(), kind);
        }
    }
}
