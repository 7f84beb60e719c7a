//! Deterministic simulation testing of whole quorumgate clusters. The nodes run the same `node::run` as the
//! binary, together with simulated upstreams, clients and an operator, while faults generated from a seed are
//! injected. The same binary and seed produce the same history, byte for byte. See
//! `docs/simulator/finding-bugs.md`.
//!
//! ```text
//! plan               the input of a run: setup, faults and expectations, from a file or a seed
//! setup              nodes, network, disks, gateway configurations and clients of a plan
//! faults             fault kinds, their syntax and their generation
//! revision           a gateway configuration, and the access, charges and costs that it implies
//! machine            simulated processes, clocks, disks and network
//! simulated_cluster  nodes, upstreams, clients and an operator, stepped by the millisecond
//! history            the events of a run
//! invariant          the checks, one file per invariant
//! run                runs a plan; sweeps, shrinking and the determinism check
//! page               the HTML report
//! mutants            mutation testing of the invariants
//! simulation         the entry point for Rust tests
//! simulate           `quorumgate simulate`: an operator's configuration and access log under faults
//! command            the command line
//! ```
//!
//! # Determinism
//! * Hash keys and library RNGs: `libc_overrides` serves `getrandom` and `syscall(SYS_getrandom)` from the
//!   seed. Each run has a new thread, because both are cached per thread. A library that makes system calls
//!   in its own assembly, as rustix does, is not intercepted; in the product only the real `World` uses it.
//! * `std::time` (a token's `exp`, hyper's `Date`, connection timeouts): `libc_overrides` serves
//!   `clock_gettime` from the clocks of the running host. tokio's clock is paused, and `host` advances it in
//!   whole milliseconds.
//! * Task order: there is one thread, and each process's runtime has its own seed, which requires
//!   `tokio_unstable`. An uncaught panic aborts the run.
//! * The order of hosts within a millisecond comes from the seed.
//! * Threads: `world` runs each of a node's threads as a task, and blocking work inline; the caller resumes
//!   after the time that the disk took. A node therefore has several data-plane threads, which interleave at
//!   await points. Concurrent memory access is covered by the product's loom tests instead.
//! * A node's random numbers, network, disk and clocks come from `world`.
//! * Task IDs and actor IDs are process-global, and determine the order in which a crash drops tasks, so each
//!   run has its own process.
//! * Cryptography (aws-lc) has its own entropy, but nothing observable depends on it: simulated nodes use
//!   plaintext, and token signatures (HMAC and Ed25519) are deterministic.
//! * Logging: the history consists of events, and does not depend on whether a log is written.
//!
//! # What is not simulated
//! Time advances in steps of a millisecond. All timers of a process follow its machine's clock, including
//! those of hyper and ractor. TCP acknowledgements are not modelled, and packet loss appears only as delay
//! (see `network`). There is no TLS. Issuer keys are replaced with a secret on the simulated disk (see
//! `revision`).

#![cfg(target_os = "linux")]
#![warn(missing_docs)]

#[cfg(not(tokio_unstable))]
compile_error!("build with --cfg tokio_unstable: a set RUSTFLAGS hides the one in .cargo/config.toml");

pub mod command;
mod error;
mod faults;
mod history;
mod invariant;
mod machine;
mod mutants;
mod page;
mod plan;
mod revision;
mod run;
mod setup;
mod simulate;
mod simulated_cluster;
mod simulation;
mod text;

pub use invariant::expectations::Outcome;
pub use run::report::{Report, Violation};
pub use simulation::Simulation;
