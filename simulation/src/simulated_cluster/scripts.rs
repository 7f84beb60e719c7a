//! Passes the scripts of requests from clients to upstreams, outside of the simulated network.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use crate::history::request::RequestNumber;
use crate::history::script::Script;

/// Clones share the scripts.
#[derive(Clone, Default)]
pub struct Scripts(Arc<Mutex<BTreeMap<RequestNumber, Arc<Script>>>>);

impl Scripts {
    pub fn insert(&self, number: RequestNumber, script: Arc<Script>) {
        self.0.lock().expect("the lock is not poisoned").insert(number, script);
    }

    pub fn get(&self, number: RequestNumber) -> Option<Arc<Script>> {
        self.0.lock().expect("the lock is not poisoned").get(&number).cloned()
    }
}
