//! LLM meters: the worst-case cost of a request to an LLM API, and the actual cost that its response reports.
//!
//! Everything here is synchronous. The pipeline reads the request body, reserves the worst case, passes the response
//! through the meter, and settles. See docs/reference/llm-metering.md.

pub mod buffer;
mod decimal;
mod defaults;
pub mod endpoint;
mod error;
mod fields;
#[cfg(any(test, fuzzing))]
pub mod fuzz;
mod head;
mod model_list;
mod price;
mod provider_error;
mod request;
mod response;
mod routing;
mod rule;
#[cfg(test)]
mod tests;

pub use self::defaults::with_defaults;
pub use self::error::MeterError;
pub use self::head::check_head;
pub use self::provider_error::ProviderError;
pub use self::request::{Edit, Quote, Request, Target};
pub use self::response::{Progress, ResponseProbe};
pub use self::routing::{Candidate, LlmMeter, ModelRequest};
pub use self::rule::{MeterRule, PointerMeter, free};

/// Whether a message has a content coding, which a meter cannot read.
pub fn is_encoded(headers: &http::HeaderMap) -> bool {
    let codings = headers.get_all(http::header::CONTENT_ENCODING);
    codings.iter().any(|coding| !coding.as_bytes().eq_ignore_ascii_case(b"identity"))
}
