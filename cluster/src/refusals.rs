//! Counts rejected peer RPCs, and logs them at most once per second for each reason.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;

use world::BootNs;
use world::warnings::WarningLimiter;

/// Why a request or response was rejected.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Reason {
    /// No member has the caller's name and Raft ID.
    NoMember,
    /// The term is implausibly high.
    Term,
    /// The message impersonates another node, or is inconsistent.
    Message,
}

impl Reason {
    pub const ALL: [Self; 3] = [Self::NoMember, Self::Term, Self::Message];

    /// The label in logs and metrics.
    pub const fn name(self) -> &'static str {
        match self {
            Self::NoMember => "no-member",
            Self::Term => "term",
            Self::Message => "message",
        }
    }
}

/// One node's counters. Cheap to clone.
#[derive(Clone, Debug, Default)]
pub struct Refusals(Arc<Mutex<Inner>>);

#[derive(Debug, Default)]
struct Inner {
    warnings: WarningLimiter,
    counts: BTreeMap<Reason, u64>,
}

impl Refusals {
    /// Counts a rejected RPC of `node`, and logs it unless `reason` was logged within the last second.
    pub fn record(&self, now: BootNs, node: &str, reason: Reason, error: &dyn std::fmt::Display) {
        let others = {
            let mut inner = self.0.lock();
            *inner.counts.entry(reason).or_default() += 1;
            inner.warnings.line(reason.name(), now)
        };
        if let Some(others) = others {
            tracing::warn!(%node, reason = %error, others, "rejected an RPC from a peer");
        }
    }

    /// Rejections for `reason` since startup.
    pub fn count(&self, reason: Reason) -> u64 {
        self.0.lock().counts.get(&reason).copied().unwrap_or(0)
    }
}
