//! The Raft machinery that maintains the replicated state of a quorumgate cluster. Each module uses only those above it.
//!
//! ```text
//! tls, peer       mTLS, frames, messages                                         node <-> node
//! raft            the only module that imports openraft                          log, state machine, network
//! context         state shared by the tasks of a replica
//! membership      bootstrap, join, leave, replace
//! replica         starts the tasks; the handle that a gateway uses
//! recover         a new cluster from one surviving data directory
//! backup          online backups, and a new cluster from one
//! last_reports    usage that a stopping node could not report
//! ```

mod blocking;
pub mod refusals;

pub mod peer;
pub mod raft;
pub mod tls;

pub mod backup;
mod context;
pub mod credentials;
pub mod last_reports;
mod membership;
pub mod recover;
pub mod replica;

#[cfg(any(test, fuzzing))]
pub mod fuzz;
