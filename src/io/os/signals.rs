//! The signals that stop a program.

use std::io;

use tokio::signal::unix::{SignalKind, signal};

/// Waits for `SIGTERM` or Ctrl-C, and returns which one it was.
pub async fn terminated() -> io::Result<SignalKind> {
    let mut terminate = signal(SignalKind::terminate())?;
    let mut interrupt = signal(SignalKind::interrupt())?;
    tokio::select! {
        _ = terminate.recv() => Ok(SignalKind::terminate()),
        _ = interrupt.recv() => Ok(SignalKind::interrupt()),
    }
}
