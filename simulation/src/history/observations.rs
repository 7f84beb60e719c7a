//! What the summary of a run needs beyond its events. No invariant reads it, so it is not in the history.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::machine::clock::TrueNs;

#[derive(Default)]
pub struct Observations {
    /// When a request used each service.
    pub uses: BTreeMap<Service, Vec<TrueNs>>,
    /// For each problem type, the quotas that its responses named.
    pub quotas: BTreeMap<String, BTreeSet<String>>,
}

/// Something outside the cluster that can have a fault.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Service {
    Upstream {
        name: String,
        endpoint: u16,
    },
    /// Each request with one of its tokens uses it, although nodes cache its keys.
    IdentityProvider,
    Ca,
}
