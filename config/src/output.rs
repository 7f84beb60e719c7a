//! What is generated from a configuration or from its declarations: diffs, YAML, schemas and reference
//! tables. Also the layout of tables for the terminal.

pub mod columns;
pub mod diff;
pub mod edit;
pub mod export;
pub mod generated;
pub mod redaction;
pub mod reference;
pub mod schema;
