//! What the approvals of a route's auth services change in the request for its upstream. Pure.

use http::{HeaderMap, HeaderName};
use message::auth_decision::Approval;
use message::header_names::lookalike_of;

/// The combined edits of the issuer's service and of forward auth. The later approval takes precedence.
#[derive(Clone, Debug, Default)]
pub struct ApprovedEdits {
    /// The names in `copy_headers`, whether or not the service has returned them.
    replaced: Vec<HeaderName>,
    copied: HeaderMap,
    removed: Vec<HeaderName>,
}

impl ApprovedEdits {
    /// Adds the approval by a service with these `copy_headers`.
    pub fn add(&mut self, copy_headers: &[HeaderName], approval: Approval) {
        for name in copy_headers {
            self.copied.remove(name);
            for value in approval.headers.get_all(name) {
                self.copied.append(name, value.clone());
            }
        }
        self.replaced.extend_from_slice(copy_headers);
        self.removed.extend(approval.removed);
    }

    /// The values that the services have returned for their `copy_headers`.
    pub fn copied(&self) -> &HeaderMap {
        &self.copied
    }

    /// Removes the client's headers that a service has named. Call it before the route's own edits, which a
    /// service must not undo.
    pub fn remove_from(&self, headers: &mut HeaderMap) {
        remove_all(headers, &self.removed);
    }

    /// Whether [`Self::remove_from`] would remove one of these headers that gets no new value.
    pub fn removes_any_of(&self, headers: &HeaderMap) -> bool {
        self.removed.iter().any(|name| headers.contains_key(name) && !self.copied.contains_key(name))
    }

    /// Replaces the headers in `copy_headers`.
    pub fn copy_to(&self, headers: &mut HeaderMap) {
        remove_all(headers, &self.replaced);
        for (name, value) in &self.copied {
            headers.append(name, value.clone());
        }
    }
}

fn remove_all(headers: &mut HeaderMap, names: &[HeaderName]) {
    for name in names {
        headers.remove(name);
        if let Some(lookalike) = lookalike_of(name.as_str()) {
            headers.remove(lookalike);
        }
    }
}
