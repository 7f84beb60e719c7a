//! The synchronization types of the cell: the standard ones, or loom's when `tests/loom` explores
//! interleavings.

#[cfg(loom)]
pub use loom::sync::{
    Mutex,
    atomic::{AtomicU64, Ordering},
};
#[cfg(not(loom))]
pub use std::sync::{
    Mutex,
    atomic::{AtomicU64, Ordering},
};
