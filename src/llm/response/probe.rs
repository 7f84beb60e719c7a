//! Finds out whether a response with status 200 begins with content or with an error.

use config::meter::Api;
use http::HeaderMap;

use super::json::JsonScanner;
use super::sse::Boundary;
use super::usage::{Progress, ReportedUsage};
use super::{Framing, scanner_for};

/// Reads the start of a response. It neither buffers nor changes the bytes.
#[derive(Debug)]
pub struct ResponseProbe {
    api: Api,
    framing: Framing,
    json: JsonScanner,
    usage: Box<ReportedUsage>,
}

impl ResponseProbe {
    pub fn new(api: Api, headers: &HeaderMap) -> Self {
        Self { api, framing: Framing::of(headers), json: scanner_for(api), usage: Box::default() }
    }

    /// Reads the next bytes. The first result other than [`Progress::Pending`] is final.
    pub fn feed(&mut self, mut data: &[u8]) -> Progress {
        let Self { api, framing, json, usage } = self;
        match framing {
            Framing::Unreadable => return Progress::Content,
            Framing::Json => json.feed(data, |captures| usage.add(*api, captures)),
            Framing::Events(framer) => {
                while !data.is_empty() && usage.progress == Progress::Pending {
                    let (length, boundary) =
                        framer.advance(data, |piece| json.feed(piece, |captures| usage.add(*api, captures)));
                    if boundary == Boundary::EventEnd {
                        json.reset();
                    }
                    data = &data[length..];
                }
            }
        }
        usage.progress
    }
}
