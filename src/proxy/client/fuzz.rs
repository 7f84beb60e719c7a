//! Fuzz targets for the parsers of client input. `tests/fuzz` runs them under libFuzzer.

pub mod http1;
pub mod path;
