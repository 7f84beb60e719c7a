//! LLM meters: the worst-case cost of a request to an LLM API, and the actual cost that its response reports.
//!
//! Everything here is synchronous. The pipeline reads the request body, reserves the worst case, passes the
//! response through the meter, and settles. See docs/reference/llm-metering.md.

mod decimal;
mod defaults;
pub mod endpoint;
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
pub use self::head::check_head;
pub use self::provider_error::ProviderError;
pub use self::request::{Quote, Request, Target};
pub use self::response::{Progress, ResponseProbe};
pub use self::routing::{Candidate, LlmMeter, ModelRequest};
pub use self::rule::{MeterRule, PointerMeter, free};
