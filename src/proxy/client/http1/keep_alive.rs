//! Recognizes the last request of a connection (RFC 9112 section 9.3). hyper closes the connection after its
//! response, but does not report that in advance.

use http::{Request, Version, header};

/// Whether the client has disabled keep-alive. False if `Connection` has several options, even if `close` is
/// one of them.
pub(crate) fn is_disabled_by<B>(request: &Request<B>) -> bool {
    let mut values = request.headers().get_all(header::CONNECTION).iter();
    match values.next() {
        None => request.version() == Version::HTTP_10,
        Some(value) => value.as_bytes().eq_ignore_ascii_case(b"close") && values.next().is_none(),
    }
}
