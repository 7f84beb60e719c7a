//! Reads the usage from a response while it streams to the client.
//!
//! The scanner's memory does not depend on the response. Chunks are forwarded as they arrive and without a
//! copy. The one exception is a usage event that only the meter requested: to remove it, the start of an
//! event is held back until it turns out to be something else.

mod billing;
mod counts;
mod fields;
mod json;
mod probe;
mod sse;
#[cfg(test)]
mod tests;
mod usage;

use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use config::meter::Api;
use http::{HeaderMap, StatusCode, header};
use message::content_coding::is_encoded;
use quota::cost::{Cost, Delivered, Measurement, ResponseMeter};

pub use self::billing::Billing;
use self::billing::{BodyBytes, BodyState};
use self::fields::Fields;
pub use self::json::Paths;
use self::json::{Captures, JsonScanner};
pub use self::probe::ResponseProbe;
use self::sse::{Boundary, EventFramer};
pub use self::usage::Progress;
use self::usage::ReportedUsage;
use super::decimal;

/// A longer event is never held back or removed.
const HELD_BYTES_MAX: usize = 8 << 10;

/// What the response has reported so far.
#[derive(Debug)]
enum Report {
    Tokens {
        api: Api,
        usage: Box<ReportedUsage>,
        billing: Box<Billing>,
    },
    /// The last valid value at a generic meter's pointer.
    Amount {
        cost: Option<Cost>,
        is_malformed: bool,
    },
}

impl Report {
    fn add(&mut self, captures: &Captures) {
        match self {
            Self::Tokens { api, usage, .. } => usage.add(*api, captures),
            Self::Amount { cost, is_malformed } => {
                if let Some(value) = captures.get(0).map(decimal::cost) {
                    *is_malformed = value.is_none();
                    *cost = value.or(*cost);
                }
            }
        }
    }
}

/// The cost of an amount in whichever unit a quota has.
pub fn cost_of_amount(billionths: u128) -> Cost {
    let saturate = |amount: u128| Some(u64::try_from(amount).unwrap_or(u64::MAX));
    Cost { tokens: saturate(billionths.div_ceil(decimal::BILLION)), money: saturate(billionths) }
}

#[derive(Debug)]
enum Framing {
    /// One JSON document, or a sequence of them.
    Json,
    Events(EventFramer),
    /// The upstream compressed the body, although the request ruled that out.
    Unreadable,
}

impl Framing {
    fn of(headers: &HeaderMap) -> Self {
        let media_type = headers.get(header::CONTENT_TYPE).and_then(|value| value.to_str().ok());
        let media_type = media_type.and_then(|value| value.split(';').next()).unwrap_or_default();
        if is_encoded(headers) {
            Self::Unreadable
        } else if media_type.trim().eq_ignore_ascii_case("text/event-stream") {
            Self::Events(EventFramer::default())
        } else {
            Self::Json
        }
    }
}

fn scanner_for(api: Api) -> JsonScanner {
    JsonScanner::new(Arc::clone(&Fields::of(api).paths), api == Api::Gemini)
}

/// The state of removing the usage event from a stream.
#[derive(Debug, Default)]
struct UsageEventFilter {
    /// The start of the current event, from earlier chunks.
    held: Vec<u8>,
    event_bytes: usize,
    has_removed_last_event: bool,
}

/// The [`ResponseMeter`] of both the LLM APIs and the generic meter.
#[derive(Debug)]
pub struct ResponseScanner {
    framing: Framing,
    json: JsonScanner,
    report: Report,
    filter: Option<UsageEventFilter>,
    /// The first byte of a JSON body. `[` begins one of Gemini's streams.
    first_byte: Option<u8>,
    is_success: bool,
    body: BodyState,
    bytes: BodyBytes,
}

impl ResponseScanner {
    pub fn for_api(api: Api, billing: Billing, removes_usage_event: bool) -> Self {
        let report = Report::Tokens { api, usage: Box::default(), billing: Box::new(billing) };
        let filter = removes_usage_event.then(UsageEventFilter::default);
        Self::new(scanner_for(api), report, filter)
    }

    /// `pointer` has one path.
    pub fn for_pointer(pointer: Arc<Paths>) -> Self {
        Self::new(JsonScanner::new(pointer, false), Report::Amount { cost: None, is_malformed: false }, None)
    }

    fn new(json: JsonScanner, report: Report, filter: Option<UsageEventFilter>) -> Self {
        Self {
            framing: Framing::Json,
            json,
            report,
            filter,
            first_byte: None,
            is_success: false,
            body: BodyState::Open,
            bytes: BodyBytes::default(),
        }
    }
}

impl ResponseMeter for ResponseScanner {
    fn on_head(&mut self, status: StatusCode, headers: &mut HeaderMap) {
        self.is_success = status.is_success();
        self.framing = Framing::of(headers);

        // Removing the usage event shortens the body.
        if matches!(self.framing, Framing::Events(_)) && self.filter.is_some() {
            headers.remove(header::CONTENT_LENGTH);
        }
    }

    fn on_data(&mut self, data: Bytes) -> Bytes {
        let Self { framing, json, report, filter, first_byte, bytes, .. } = self;
        // Some providers send whitespace to keep the connection open while the model runs.
        let counted = if bytes.total == 0 { data.trim_ascii_start().len() } else { data.len() };
        bytes.total += counted as u64;
        bytes.unparsed += counted as u64;

        let framer = match framing {
            Framing::Events(framer) => framer,
            Framing::Json => {
                if first_byte.is_none() {
                    *first_byte = data.trim_ascii_start().first().copied();
                }
                json.feed(&data, |captures| report.add(captures));
                return data;
            }
            Framing::Unreadable => return data,
        };

        // A chunk may hold several events, and may start or end in the middle of one.
        let mut output = Output { chunk: &data, prefix: 0, copy: None };
        let mut at = 0;
        while at < data.len() {
            let (length, boundary) =
                framer.advance(&data[at..], |piece| json.feed(piece, |captures| report.add(captures)));
            if let Some(filter) = filter {
                filter.apply(at..at + length, boundary, json.captures(), &mut output);
            }
            if boundary == Boundary::EventEnd {
                json.reset();
            }
            at += length;
            if boundary != Boundary::None {
                bytes.unparsed = bytes.total.min((data.len() - at) as u64);
            }
        }

        // Without a filter, the whole chunk is forwarded.
        match output {
            Output { copy: Some(copy), .. } => copy.into(),
            Output { prefix, .. } if filter.is_some() && prefix < data.len() => data.slice(..prefix),
            _ => data,
        }
    }

    fn on_end(&mut self) -> Bytes {
        self.body = BodyState::Complete;
        self.filter.take().map_or_default(|filter| filter.held.into())
    }

    fn on_break(&mut self) {
        self.body = BodyState::Broken;
    }

    fn measurement(&self) -> Measurement {
        let is_stream = matches!(self.framing, Framing::Events(_)) || self.first_byte == Some(b'[');
        match &self.report {
            Report::Tokens { api, usage, billing } => {
                let mut measurement = billing.measure(*api, usage, is_stream, self.body, self.bytes);
                if !self.is_success {
                    // For an error status, `refund_on` decides whether the reservation is lost.
                    measurement.lost_max = None;
                }
                if !self.is_success || matches!(self.framing, Framing::Unreadable) {
                    measurement.delivered = Delivered::Unknown;
                }
                measurement
            }
            Report::Amount { cost, is_malformed } => Measurement {
                cost: cost.unwrap_or_else(|| cost_of_amount(0)),
                is_complete: cost.is_some() && !is_malformed && self.body == BodyState::Complete,
                ..Measurement::default()
            },
        }
    }
}

impl UsageEventFilter {
    /// Forwards, holds back or drops a piece of an event. `captures` are those of the event so far.
    fn apply(
        &mut self,
        piece: Range<usize>,
        boundary: Boundary,
        captures: &Captures,
        output: &mut Output<'_>,
    ) {
        // This line feed belongs to the previous event, and is removed with it.
        if boundary == Boundary::TrailingLineFeed {
            if !self.has_removed_last_event {
                output.forward(piece);
            }
            return;
        }

        // Hold back an unfinished event for as long as it could be the usage event.
        self.event_bytes = self.event_bytes.saturating_add(piece.len());
        let is_removable = self.event_bytes <= HELD_BYTES_MAX && !fields::has_choice(captures);
        if is_removable && boundary == Boundary::None {
            self.held.extend_from_slice(&output.chunk[piece]);
            return;
        }

        // The event is complete, or cannot be the usage event.
        let held = std::mem::take(&mut self.held);
        self.has_removed_last_event = is_removable && fields::is_usage_chunk(captures);
        if !self.has_removed_last_event {
            output.insert(&held);
            output.forward(piece);
        }
        if boundary == Boundary::EventEnd {
            self.event_bytes = 0;
        }
    }
}

/// The bytes to forward for one chunk. They are copied only if they are not a prefix of the chunk.
struct Output<'c> {
    chunk: &'c [u8],
    /// The length of the forwarded prefix of `chunk`.
    prefix: usize,
    /// If set, it replaces the prefix.
    copy: Option<Vec<u8>>,
}

impl Output<'_> {
    fn forward(&mut self, piece: Range<usize>) {
        if self.copy.is_none() && piece.start == self.prefix {
            self.prefix = piece.end;
        } else {
            let chunk = self.chunk;
            self.insert(&chunk[piece]);
        }
    }

    fn insert(&mut self, bytes: &[u8]) {
        if !bytes.is_empty() {
            self.copy.get_or_insert_with(|| self.chunk[..self.prefix].to_vec()).extend_from_slice(bytes);
        }
    }
}
