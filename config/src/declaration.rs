//! The `section!` macro and the kinds of value with which a section declares its keys.

pub(crate) mod declare;
pub(crate) mod findings;
pub(crate) mod kind;
pub(crate) mod section;
pub(crate) mod shape;
