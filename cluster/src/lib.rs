//! The Raft machinery that maintains the replicated state of a quorumgate cluster. Each module uses only
//! those above it.
//!
//! ```text
//! tls, peer       mTLS, frames, messages                                         node <-> node
//! raft            the only module that imports openraft                          log, state machine, network
//! record_file     what a process leaves to the node's next process
//! journal_file    usage from local shares, until it is booked
//! context         state shared by the tasks of a replica
//! membership      bootstrap, join, leave, replace
//! replica         starts the tasks; the handle that a gateway uses
//! recover         a new cluster from one surviving data directory
//! backup          online backups, and a new cluster from one
//! ```

mod blocking;
pub mod pauses;
pub mod refusals;

pub mod peer;
pub mod raft;
pub mod tls;

pub mod backup;
mod context;
pub mod credentials;
pub mod journal_file;
mod membership;
pub mod record_file;
pub mod recover;
pub mod replica;

pub use membership::identity::{IdentityError, identity_conflict};

#[cfg(any(test, fuzzing))]
pub mod fuzz;
