//! Meters: the worst-case cost of a request to an LLM API, and the actual cost that its response reports.
//!
//! Everything here is synchronous. The pipeline reads the request body, reserves the worst case, passes the response
//! through the meter, and settles. See docs/guides/llm-budgets.md.

pub mod buffer;
mod decimal;
mod defaults;
pub mod endpoint;
mod error;
#[cfg(any(test, fuzzing))]
pub mod fuzz;
mod price;
mod request;
mod response;
mod rule;

pub use self::defaults::with_defaults;
pub use self::error::MeterError;
pub use self::request::Edit;
pub use self::rule::{LlmMeter, MeterRule, PointerMeter, free};

/// Whether a message has a content coding, which a meter cannot read.
pub fn is_encoded(headers: &http::HeaderMap) -> bool {
    let codings = headers.get_all(http::header::CONTENT_ENCODING);
    codings.iter().any(|coding| !coding.as_bytes().eq_ignore_ascii_case(b"identity"))
}
