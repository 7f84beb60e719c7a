//! Compares the header edits of a route with those of `route_defaults`, for the grants of teams and
//! namespaces.

use config::headers::{EditValue, Edits, HeaderValues, Headers, ResponseEdits};

use crate::header_names::lookalike_of;

/// What a route's edits do to one header.
#[derive(Debug, PartialEq)]
pub struct HeaderEffect<'a> {
    pub is_removed: bool,
    /// The operation, name and value of each edit that writes the header in any spelling.
    pub values: Vec<(&'static str, &'a String, &'a EditValue)>,
}

impl<'a> HeaderEffect<'a> {
    pub fn on_request(headers: &'a Headers, name: &str) -> Self {
        let Edits { remove, set, add } = &headers.request;
        Self::new(name, remove, &[("set", set), ("add", add)])
    }

    pub fn on_response(headers: &'a Headers, name: &str) -> Self {
        let ResponseEdits { remove, set, add, always } = &headers.response;
        Self::new(name, remove, &[("set", set), ("add", add), ("always", always)])
    }

    fn new(name: &str, removed: &[String], operations: &[(&'static str, &'a HeaderValues)]) -> Self {
        let mut values = Vec::new();
        for &(operation, edits) in operations {
            let matching = edits.iter().filter(|(other, _)| is_same_header(other, name));
            values.extend(matching.map(|(other, value)| (operation, other, value)));
        }
        Self { is_removed: removed.iter().any(|other| other == name), values }
    }
}

/// Many services read `x_user` as `x-user`.
pub fn is_same_header(a: &str, b: &str) -> bool {
    lookalike_of(a).as_deref().unwrap_or(a) == lookalike_of(b).as_deref().unwrap_or(b)
}
