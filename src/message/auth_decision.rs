//! What an auth service has decided, whatever its protocol. Pure.

use bytes::Bytes;
use http::{HeaderMap, HeaderName, Response};

#[derive(Debug)]
pub enum AuthDecision {
    Approved(Approval),
    /// With the response for the client.
    Denied(Box<Response<Bytes>>),
}

#[derive(Clone, Debug, Default)]
pub struct Approval {
    /// The source of claims and of `copy_headers`. Its `Set-Cookie` is for the client.
    pub headers: HeaderMap,
    /// The client's headers that the upstream must not receive.
    pub removed: Vec<HeaderName>,
}
