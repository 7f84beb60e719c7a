//! The cache of forward-auth approvals (`cache_for`). Pure.
//!
//! An approval with `Vary` takes two entries. The key of the request leads to the names in `Vary`, and the
//! key that also covers those headers leads to the approval. `Vary` matters only for headers that the
//! key of the request leaves out, such as `User-Agent`.

use http::{HeaderMap, HeaderName, header};
use message::auth_decision::Approval;
use message::header_values;
use router::policy::forward_auth::{CacheKey, NewApproval};
use tokio::time::Instant;
use world::capacity::{Owner, Usage};

use super::store::FairStore;

pub struct ApprovalCache(FairStore<Entry>);

enum Entry {
    Approval(Approval),
    Vary(Vec<HeaderName>),
}

impl ApprovalCache {
    pub fn new(entries_max: usize) -> Self {
        Self(FairStore::new(entries_max))
    }

    /// An approval that has not expired.
    pub fn get(&self, key: &CacheKey, request: &HeaderMap, now: Instant) -> Option<Approval> {
        let mut entry = self.0.get(&key.0, now)?;
        if let Entry::Vary(names) = entry {
            entry = self.0.get(&key.varied_by(names, request).0, now)?;
        }
        match entry {
            Entry::Approval(approval) => Some(approval.clone()),
            Entry::Vary(_) => None,
        }
    }

    pub fn insert(&mut self, new: &NewApproval<'_>, vary: &[HeaderName], owner: Owner, now: Instant) {
        let lifetime = new.service.settings.cache_for;
        if !vary.is_empty() {
            self.0.insert(new.key.0, owner.clone(), Entry::Vary(vary.to_vec()), lifetime, now);
        }

        let mut headers = header_values::stored(&new.approval.headers);
        // Cookies are only for the browser whose request the service saw.
        headers.remove(header::SET_COOKIE);
        let approval = Approval { headers, removed: new.approval.removed.clone() };
        let key = new.key.varied_by(vary, new.request);
        self.0.insert(key.0, owner, Entry::Approval(approval), lifetime, now);
    }

    pub fn usage(&self) -> Usage {
        self.0.usage()
    }
}
