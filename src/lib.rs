//! The `quorumgate` command line. The gateway itself is in the crates below `src` and `cluster`; see
//! docs/internals/architecture.md.

pub mod command;
