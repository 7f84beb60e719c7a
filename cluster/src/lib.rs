//! The replicated state of a quorumgate cluster, and the Raft machinery that maintains it. Each module uses
//! only those above it.
//!
//! ```text
//! world           the I/O abstraction: sockets, clocks, disk, threads
//! capacity        (pure) per-tenant shares of bounded resources
//! state           (pure) the replicated state: configuration, ledger, sessions   apply(entry) -> outcome
//! clock           (pure) the cluster clock                                       timestamps that never run fast
//! calendar        (pure) the time by a majority of the wall clocks               the periods of quotas
//! leader          (pure) how the leader divides tokens                           lease requests -> log items
//! holder          (pure) how a gateway admits from accounts                      requests -> reports
//! tls, peer       mTLS, frames, messages                                         node <-> node
//! raft            the only module that imports openraft                          log, state machine, network
//! context         state shared by the tasks of a replica
//! membership      bootstrap, join, leave, replace
//! replica         starts the tasks; the handle that a gateway uses
//! recover         a new cluster from one surviving data directory
//! backup          online backups, and a new cluster from one
//! perfect_bucket  an exact reference token bucket, for checking what a cluster admitted
//! ```

mod blocking;
pub mod refusals;

pub mod peer;
pub mod raft;
pub mod tls;

pub mod backup;
mod context;
pub mod credentials;
mod membership;
pub mod recover;
pub mod replica;

#[cfg(any(test, fuzzing))]
pub mod fuzz;
