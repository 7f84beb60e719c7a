//! Errors that terminate the node's process. Only the first one is reported.
//!
//! After a failed write the contents of the disk are unknown, so nothing is retried: the process exits, its
//! supervisor restarts it, and it recovers from the disk. With `quorum_loss`, the node suspends Raft instead.

use std::any::Any;
use std::future::Future;
use std::io::{self, ErrorKind};
use std::net::SocketAddr;
use std::panic::AssertUnwindSafe;
use std::path::PathBuf;

use futures_util::FutureExt;
use tokio::sync::watch;

/// Why a node cannot start or continue. Each variant holds the final message for the operator.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Fatal {
    /// A setting, file or address is wrong. Restarting without a change does not help.
    #[error("{0}")]
    Setup(String),
    /// The disk failed, is full, or holds corrupt data.
    #[error("{0}")]
    Storage(String),
    /// The next process repairs the fault by itself, or the fault may pass.
    #[error("{0}")]
    Restart(String),
    /// A bug.
    #[error("{0}")]
    Internal(String),
}

impl Fatal {
    /// Describes a failure to listen on `address`, which the key `setting` of the node file names.
    pub fn listen(setting: &str, address: SocketAddr, error: &io::Error) -> Self {
        // At boot, DHCP or a VPN can assign an address after the node has started.
        if error.kind() == ErrorKind::AddrNotAvailable {
            return Self::Restart(format!(
                "{setting} {address}: {error}; this machine does not have that address. Start the node again \
                 once it is assigned, or choose another address"
            ));
        }
        Self::Setup(format!(
            "{setting} {address}: {error}; choose another address, or stop the process that uses this one"
        ))
    }
}

/// Signals that the process must exit. Cheap to clone.
#[derive(Clone, Debug)]
pub struct FatalSignal {
    why: watch::Sender<Option<Fatal>>,
    data: PathBuf,
}

impl FatalSignal {
    /// `data` is the node's data directory, which messages name.
    pub fn new(data: PathBuf) -> (Self, watch::Receiver<Option<Fatal>>) {
        let (why, raised) = watch::channel(None);
        (Self { why, data }, raised)
    }

    /// Terminates the node. Only the first error is kept, because later ones are consequences of it.
    pub fn raise(&self, fatal: Fatal) {
        self.why.send_if_modified(|why| {
            let first = why.is_none();
            if first {
                tracing::error!(why = %fatal, "fatal error; the node is shutting down");
                *why = Some(fatal);
            }
            first
        });
    }

    /// The error that was raised, if any.
    pub fn raised(&self) -> Option<Fatal> {
        self.why.borrow().clone()
    }

    /// Describes a disk failure during the operation `what`, with advice for the operator.
    pub fn storage(&self, what: &str, error: &io::Error) -> Fatal {
        let data = self.data.display();
        if is_unknown_format(error) {
            return Fatal::Setup(format!(
                "data directory {data}: {what}: {error}. Another version of quorumgate, probably a newer \
                 one, wrote this data. Keep the directory as it is, and start the node with that version or \
                 a later one"
            ));
        }
        if error.kind() == ErrorKind::PermissionDenied {
            return Fatal::Storage(format!(
                "data directory {data}: {what}: {error}; the node's user must own the directory and its \
                 files. For the systemd unit, run `sudo chown -R quorumgate: {data}`"
            ));
        }
        Fatal::Storage(format!("data directory {data}: {what}: {error}; {}", advice(error.kind())))
    }

    /// Wraps an essential task, so that a panic in it terminates the node.
    pub fn guard<F: Future<Output = ()> + Send>(
        &self,
        what: &'static str,
        task: F,
    ) -> impl Future<Output = ()> + Send + use<F> {
        let signal = self.clone();
        async move {
            if let Err(panic) = AssertUnwindSafe(task).catch_unwind().await {
                signal.raise(Fatal::Internal(format!("{what} panicked: {}", panic_message(&*panic))));
            }
        }
    }

    /// Turns a panic in `work` into an error and terminates the node. The caller would otherwise wait
    /// forever.
    pub async fn catch_panic<T>(
        &self,
        what: &'static str,
        work: impl Future<Output = io::Result<T>> + Send,
    ) -> io::Result<T> {
        AssertUnwindSafe(work).catch_unwind().await.unwrap_or_else(|panic| {
            let text = format!("{what} panicked: {}", panic_message(&*panic));
            self.raise(Fatal::Internal(text.clone()));
            Err(io::Error::other(text))
        })
    }
}

/// Whether stored data is intact but in a format that this version cannot read.
pub fn is_unknown_format(error: &io::Error) -> bool {
    error.kind() == ErrorKind::Unsupported && error.raw_os_error().is_none()
}

fn advice(kind: ErrorKind) -> &'static str {
    match kind {
        ErrorKind::StorageFull | ErrorKind::QuotaExceeded | ErrorKind::FileTooLarge => {
            "free up disk space, then restart this node; it resumes from its stored state"
        }
        ErrorKind::ReadOnlyFilesystem => {
            "make the directory writable for this process (under systemd, list it in `ReadWritePaths`), \
             then restart this node; it resumes from its stored state"
        }
        ErrorKind::InvalidData | ErrorKind::UnexpectedEof => {
            "the data is damaged. If a majority of the other nodes is running, move the directory aside and \
             start this node with an empty one, and it rejoins. If not, keep every node's directory: \
             `quorumgate cluster recover` needs an intact one"
        }
        _ => {
            "check the kernel log. If the disk is healthy, restart this node; it resumes from its stored \
             state. If not, start it with an empty directory on another disk; it rejoins if a majority of \
             the other nodes is running"
        }
    }
}

/// A panic's message.
pub fn panic_message(panic: &(dyn Any + Send)) -> String {
    let text = panic.downcast_ref::<&str>().map(|text| (*text).to_owned());
    let text = text.or_else(|| panic.downcast_ref::<String>().cloned());
    text.unwrap_or_else(|| "panic without a message".to_owned())
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;

    #[test]
    fn the_first_error_is_kept_and_includes_advice() {
        // given a node on a full disk
        let (signal, raised) = FatalSignal::new("/var/lib/gate".into());
        // when its log cannot be written, and the Raft core stops as a result
        signal.raise(signal.storage("writing the log", &ErrorKind::StorageFull.into()));
        signal.raise(Fatal::Internal("the Raft core stopped".to_owned()));
        // then the disk error is reported
        let why = raised.borrow().clone().expect("it was raised");
        assert_matches!(why, Fatal::Storage(_));
        for part in ["/var/lib/gate", "writing the log", "no storage space", "free up disk space"] {
            assert!(why.to_string().contains(part), "{part} in {why}");
        }
    }

    #[test]
    fn a_missing_address_is_worth_a_restart_and_a_taken_port_is_not() {
        let fatal = |kind: ErrorKind| Fatal::listen("http.listen", ([192, 0, 2, 1], 80).into(), &kind.into());
        assert_matches!(fatal(ErrorKind::AddrNotAvailable), Fatal::Restart(_));
        assert_matches!(fatal(ErrorKind::AddrInUse), Fatal::Setup(_));
    }

    #[test]
    fn an_unknown_format_is_not_reported_as_damage() {
        let (signal, _) = FatalSignal::new("/data".into());
        let error = io::Error::new(io::ErrorKind::Unsupported, "unknown format 2");
        let Fatal::Setup(message) = signal.storage("reading the log", &error) else {
            panic!("not a setup error")
        };
        assert!(message.contains("Keep the directory") && !message.contains("damage"), "{message}");
    }

    #[tokio::test]
    async fn a_panic_in_a_guarded_task_is_fatal() {
        // given a detached task
        let (signal, mut raised) = FatalSignal::new("/data".into());
        // when it panics
        tokio::spawn(signal.guard("the slot", async { panic!("at the disco") }));
        // then a fatal error is raised
        let why = raised.wait_for(Option::is_some).await.expect("the signal is kept").clone();
        assert_eq!(why, Some(Fatal::Internal("the slot panicked: at the disco".to_owned())));
    }
}
