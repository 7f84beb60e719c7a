//! The events of the response cache.
//!
//! The requests of a simulated cache have an input that names an item. An upstream puts the response to a
//! read into the item's cache group, and purges that group in its response to a write.

use crate::history::request::RequestNumber;
use crate::machine::addresses::HostNumber;

/// The name of that input.
pub const ITEM: &str = "item";
/// The header of that input. A route's cache is simulated only if its key has this header.
pub const ITEM_HEADER: &str = "x-simulated-input-item";

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CacheEvent {
    /// The operator begins to purge a route whole.
    PurgeSent { route: String },
    /// That purge has returned. `still_serving` are the nodes that may fail open.
    Purged { still_serving: Vec<HostNumber> },
    /// The response to a write has purged the write's item, and did not report that as pending.
    WriteConfirmed { number: RequestNumber },
}
