//! Simulated machines, and the network between them.

pub mod addresses;
pub mod clock;
pub mod disk;
pub mod host;
pub mod libc_overrides;
pub mod network;
mod panic_watch;
pub mod random;
pub mod world;
