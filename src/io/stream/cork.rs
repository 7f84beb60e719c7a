//! Sends the last bytes of a connection in the same TCP segment as its FIN.
//!
//! A short response, the TLS `close_notify` alert and the FIN would otherwise each pass through the network
//! stack on their own. Only the HTTP server knows which writes are the last, and only the socket can tell the
//! kernel. `AsyncWrite` has no flags that TLS and the other layers between them would pass on, so the hint is
//! a task-local for the duration of one call.

tokio::task_local! {
    static CORKED: ();
}

/// Calls `write`, and lets a TCP socket hold back the last partial segment of what it writes. Other streams
/// ignore this.
///
/// The caller must shut the stream down next. Otherwise the kernel sends that segment only after about
/// 200 ms.
pub fn corked<T>(write: impl FnOnce() -> T) -> T {
    CORKED.sync_scope((), write)
}

/// Whether the caller runs inside [`corked`].
#[inline]
pub fn is_corked() -> bool {
    CORKED.try_with(|_| ()).is_ok()
}
