//! Converts the files of Kong, envoyproxy/ratelimit and LiteLLM into a gateway configuration. Pure.
//!
//! Input that cannot be read with certainty is an error. A setting without an equivalent is a warning, and
//! closes its routes if it may have protected them.

pub mod envoy;
pub mod kong;
pub mod litellm;
mod names;
mod output;
mod source;
#[cfg(test)]
mod tests;
mod warning_groups;

pub use self::source::{Note, SourceFile};

/// The result of an import.
#[derive(Debug)]
pub struct Imported {
    /// A valid gateway configuration, as YAML.
    pub text: String,
    /// What was not converted exactly, by kind and then in file order.
    pub warnings: Vec<Note>,
}
