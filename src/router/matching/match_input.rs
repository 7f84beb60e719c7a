//! The parts of a request that routes match on. Pure.
//!
//! A name may have several values: repeated headers, parameters or cookies. One matching value is enough. An
//! undecodable value (invalid UTF-8 or percent-encoding) counts as present, but matches nothing.

use std::borrow::Cow;
use std::net::IpAddr;

use config::action::Scheme;
use config::route::Condition;
use http::header::HeaderMap;
use message::header_names::lookalike_of;
use message::named_values;
use message::readings::FormMethods;
use message::received::Received;

/// The parts of a request that routes match on.
#[derive(Clone, Copy, Debug)]
pub struct MatchInput<'a> {
    /// For a CORS preflight, the method of the actual request.
    pub method: &'a str,
    /// Normalized.
    pub host: &'a str,
    /// Normalized.
    pub path: &'a str,
    /// The text after `?`, as it was sent.
    pub query: Option<&'a str>,
    pub headers: &'a HeaderMap,
    /// The method overrides in the body.
    pub form_methods: FormMethods,
    /// The client's address.
    pub address: IpAddr,
    pub scheme: Scheme,
    /// The name of the listener that accepted the connection.
    pub listener: &'a str,
}

impl<'a> MatchInput<'a> {
    pub fn of(received: &'a Received) -> Self {
        Self {
            method: received.preflight().unwrap_or(received.method().as_str()),
            host: received.host(),
            path: received.path(),
            query: received.query(),
            headers: received.headers(),
            form_methods: received.form_methods(),
            address: received.address(),
            scheme: received.scheme(),
            listener: received.arrival().caller.listener(),
        }
    }

    /// A plaintext GET from `address`, without a query.
    pub fn get(host: &'a str, path: &'a str, headers: &'a HeaderMap, address: IpAddr) -> Self {
        Self {
            method: "GET",
            host,
            path,
            query: None,
            headers,
            form_methods: FormMethods::default(),
            address,
            scheme: Scheme::Http,
            listener: "http",
        }
    }

    /// The values of a header, and of its `-` spelling if the name has `_`. `None`: not UTF-8.
    pub(crate) fn header(self, name: &str) -> impl Iterator<Item = Option<Cow<'a, str>>> {
        let other = lookalike_of(name).into_iter().flat_map(move |other| self.headers.get_all(other));
        let values = self.headers.get_all(name).into_iter().chain(other);
        values.map(|value| std::str::from_utf8(value.as_bytes()).ok().map(Cow::Borrowed))
    }

    /// The decoded values of a query parameter. `None`: undecodable. A parameter without `=` has the empty
    /// value.
    pub(crate) fn parameter(self, name: &'a str) -> impl Iterator<Item = Option<Cow<'a, str>>> {
        named_values::parameters(self.query, name)
    }

    /// The raw values of a cookie (RFC 6265 section 4.2.1). `None`: not UTF-8.
    pub(crate) fn cookie(self, name: &'a str) -> impl Iterator<Item = Option<Cow<'a, str>>> {
        named_values::cookies(self.headers, name)
    }
}

/// Whether the values of a name satisfy a condition.
pub(crate) fn fits<'v>(
    condition: &Condition,
    mut values: impl Iterator<Item = Option<Cow<'v, str>>>,
) -> bool {
    match condition {
        Condition::Present(present) => values.next().is_some() == *present,
        Condition::Equal(text) => values.flatten().any(|value| value == text.as_str()),
        Condition::Regex(pattern) => values.flatten().any(|value| pattern.is_match(&value)),
    }
}
