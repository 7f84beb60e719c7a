//! Fuzz targets for the request parser and the response scanner. See tests/fuzz.

pub mod request;
pub mod response;
