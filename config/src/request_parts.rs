//! Hosts, paths, patterns and the other parts of a request that a configuration names.

pub mod host;
pub(crate) mod http;
pub mod path;
pub mod path_normalization;
pub mod pattern;
pub mod template;
pub mod web_url;
