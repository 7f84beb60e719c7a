//! Signals to a node's process. They mean what they mean to nginx, except that every shutdown drains.
//!
//! | signal | effect |
//! |---|---|
//! | `SIGTERM`, `SIGINT`, `SIGQUIT` | drain and exit; a second one skips `limits.drain_delay` |
//! | `SIGHUP`, `SIGUSR1` | reopen the access log and reload all certificates |
//! | `SIGUSR2`, `SIGXFSZ` | ignored |
//!
//! A node's handlers are installed before these functions return, so that a signal during startup does not
//! kill the process.

use std::io;

use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::watch;

use gateway_io::os::signals::terminated;
use gateway_io::stream::tls_client;
use telemetry::access_log;

/// Counts the requests to shut down.
pub fn shutdowns() -> io::Result<watch::Receiver<u32>> {
    let (sender, count) = watch::channel(0);
    for kind in [SignalKind::terminate(), SignalKind::interrupt(), SignalKind::quit()] {
        let sender = sender.clone();
        on_signal(kind, move || sender.send_modify(|count| *count += 1))?;
    }
    Ok(count)
}

/// Changes on each reload signal.
pub fn reloads() -> io::Result<watch::Receiver<()>> {
    let (sender, reloads) = watch::channel(());
    for kind in [SignalKind::hangup(), SignalKind::user_defined1()] {
        let sender = sender.clone();
        on_signal(kind, move || {
            access_log::reopen();
            tls_client::reload();
            sender.send_replace(());
            tracing::info!(
                "reopening the access log and reloading certificates; the node configuration is only read at \
                 startup"
            );
        })?;
    }
    Ok(reloads)
}

/// Without `SIGXFSZ`, a write beyond `ulimit -f` is an error that names the file, like a full disk.
pub fn ignore_others() -> io::Result<()> {
    let file_size = SignalKind::from_raw(rustix::process::Signal::XFSZ.as_raw());
    // A handler stays installed when its stream is dropped.
    [file_size, SignalKind::user_defined2()].into_iter().try_for_each(|kind| signal(kind).map(drop))
}

/// Lets `SIGTERM` and Ctrl-C end a command that has no handlers, even as PID 1 of a container, to which the
/// kernel delivers no signal without one. The handler has a thread of its own, because the command may be
/// blocked on its input.
pub fn exit_as_pid_1() -> io::Result<()> {
    if std::process::id() != 1 {
        return Ok(());
    }
    let runtime = tokio::runtime::Builder::new_current_thread().enable_io().build()?;
    let exit = move || {
        if let Ok(kind) = runtime.block_on(terminated()) {
            std::process::exit(128 + kind.as_raw_value());
        }
    };
    std::thread::Builder::new().name("signals".to_owned()).spawn(exit).map(drop)
}

/// Like [`terminated`], but also returns when the terminal closes. For a command that must stop the nodes
/// that it started, which survive `SIGHUP`.
pub async fn interrupted() -> io::Result<()> {
    let mut hangup = signal(SignalKind::hangup())?;
    tokio::select! {
        stop = terminated() => stop.map(drop),
        _ = hangup.recv() => Ok(()),
    }
}

fn on_signal(kind: SignalKind, action: impl Fn() + Send + 'static) -> io::Result<()> {
    let mut signals = signal(kind)?;
    tokio::spawn(async move {
        while signals.recv().await.is_some() {
            action();
        }
    });
    Ok(())
}
