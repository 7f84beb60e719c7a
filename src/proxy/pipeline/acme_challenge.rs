//! Responds to the HTTP-01 challenges of the cluster's ACME orders. This precedes routes and IP lists,
//! because a CA has no credential and does not publish its addresses.

use bytes::Bytes;
use http::header::{CONTENT_TYPE, HeaderValue};
use http::{Method, Response};
use message::received::Received;

use crate::steps::StepServices;

/// `None` for any other token, which may belong to an upstream's own ACME client.
pub fn response(services: &StepServices, received: &Received) -> Option<Box<Response<Bytes>>> {
    let token = received.path().strip_prefix("/.well-known/acme-challenge/")?;
    if received.method() != Method::GET {
        return None;
    }

    let certificates = services.views.borrow().certificates.clone();
    let body = certificates.key_authorization(received.host(), token)?;

    let mut response = Response::new(Bytes::from(body.to_owned()));
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("application/octet-stream"));
    Some(Box::new(response))
}
