//! Costs that are measured from the request and the response, such as the tokens of a language model.
//!
//! A meter states the worst case before admission, and reads the real cost while the response passes. The
//! pipeline reserves the first and settles the second, without knowing the API's format.

use std::fmt;
use std::sync::Arc;

use bytes::Bytes;
use config::amount::Unit;
use http::{HeaderMap, StatusCode};

/// The cost of one request in each unit. `None`: the meter does not measure that unit.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Cost {
    pub tokens: Option<u64>,
    /// In billionths of the currency.
    pub money: Option<u64>,
}

impl Cost {
    /// Scaled as by [`Unit::scale`].
    pub fn in_unit(&self, unit: Unit) -> Option<u64> {
        match unit {
            Unit::Requests => None,
            Unit::Tokens => self.tokens,
            Unit::Money(_) => self.money,
        }
    }
}

/// The output in an incomplete response.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Delivered {
    Nothing,
    /// Output of this value, in addition to the reported usage.
    Worth(Cost),
    #[default]
    Unknown,
}

/// The usage that a response has reported so far.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Measurement {
    pub cost: Cost,
    /// Whether this is the final usage. If not, the rest of the reservation is lost, up to `lost_max`.
    pub is_complete: bool,
    /// The cost of what has not been reported, if the meter can bound it.
    pub lost_max: Option<Cost>,
    /// What the client has received. It pays only for that if the upstream or the gateway cuts the response.
    pub delivered: Delivered,
    /// The upstream has reported an error in a successful response, or has ended it prematurely.
    pub has_failed: bool,
    /// Includes `cached_tokens`.
    pub input_tokens: u64,
    pub cached_tokens: u64,
    pub output_tokens: u64,
    /// The tokens that `cost` leaves out, because the provider has processed them without billing them.
    pub free_tokens: u64,
    /// The calls that `cost` leaves out, by the key that the model lacks in `per_tool_call`.
    pub unpriced_tool_calls: Vec<(&'static str, u64)>,
    /// What those calls deduct from a budget. Their real cost is unknown, so it is lost and not billed.
    pub assumed_cost: Cost,
}

/// Reads the usage from an upstream's response, before compression. It is not called for the gateway's own
/// responses.
pub trait ResponseMeter: Send + Sync {
    /// Called once, before any data. A meter that may change the body's length must remove `Content-Length`.
    fn on_head(&mut self, status: StatusCode, headers: &mut HeaderMap);

    /// Returns the bytes to forward now, which may be none.
    fn on_data(&mut self, data: Bytes) -> Bytes;

    /// Called once if the body completes. Returns the bytes that were held back.
    fn on_end(&mut self) -> Bytes;

    /// Called if the upstream fails before the body is complete.
    fn on_break(&mut self) {}

    /// Called once, when the response has completed or failed.
    fn measurement(&self) -> Measurement;
}

/// A request that a meter has accepted.
pub struct Metered {
    /// The worst case.
    pub reservation: Cost,
    /// The model by which usage is broken down.
    pub model: Option<Arc<str>>,
    pub meter: Box<dyn ResponseMeter>,
}

impl fmt::Debug for Metered {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Metered").field(&self.reservation).field(&self.model).finish()
    }
}
