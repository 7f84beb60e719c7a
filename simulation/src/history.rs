//! The history of a run: its events, in order.

pub mod bills;
pub mod cache;
pub mod certificates;
pub mod endpoint_sets;
pub mod event;
pub mod observations;
pub mod outcomes;
pub mod recorder;
pub mod request;
pub mod script;
