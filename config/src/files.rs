//! The two kinds of file, and the checks that span their sections.

pub(crate) mod check;
pub mod foreign_syntax;
pub mod gateway;
pub(crate) mod lint;
mod misplaced_keys;
pub mod node;
mod since_protocol;
pub mod suppression;
pub(crate) mod variables;
