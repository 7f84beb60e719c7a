//! Finds the route of a request.
//!
//! ```text
//! match_input      the parts of a request that routes match on
//! entry            one route: whether it matches, and its precedence
//! table            the route table
//! ambiguous_paths  rejects ambiguous paths that an upstream could read as another route's
//! explain          why one route wins and the others do not
//! lint             finds routes that never win or can be bypassed
//! ```

pub mod ambiguous_paths;
pub mod entry;
pub mod explain;
pub mod lint;
pub mod match_input;
pub mod table;
pub mod tcp_table;
