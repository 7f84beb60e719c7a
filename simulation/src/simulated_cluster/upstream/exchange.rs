//! Records how an upstream's exchanges end, and aborts response bodies.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use hyper::Response;
use hyper::body::{Frame, SizeHint};

use crate::history::event::Event;
use crate::history::recorder::Recorder;
use crate::history::request::RequestNumber;
use crate::machine::addresses::HostNumber;
use crate::simulated_cluster::bodies::Body;

/// An exchange in progress. It ends when the server drops it: after the response, or with the connection.
pub struct Exchange {
    /// `None` if no invariant needs the event.
    recorder: Option<Recorder>,
    number: RequestNumber,
    node: HostNumber,
    status: Option<u16>,
    is_complete: bool,
}

impl Exchange {
    pub fn new(recorder: Option<Recorder>, number: RequestNumber, node: HostNumber) -> Self {
        Self { recorder, number, node, status: None, is_complete: false }
    }

    /// Continues until the response has been sent. With `aborts`, its body fails instead of ending.
    pub fn respond(mut self, response: Response<Body>, aborts: bool) -> Response<ExchangeBody> {
        self.status = Some(response.status().as_u16());
        response.map(|body| ExchangeBody { body, aborts, exchange: self })
    }
}

impl Drop for Exchange {
    fn drop(&mut self) {
        let Self { number, node, status, is_complete, .. } = *self;
        if let Some(recorder) = &self.recorder {
            recorder.record(Event::ExchangeEnded { number, node, status, is_complete });
        }
    }
}

pub struct ExchangeBody {
    body: Body,
    aborts: bool,
    exchange: Exchange,
}

impl hyper::body::Body for ExchangeBody {
    type Data = Bytes;
    type Error = io::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<io::Result<Frame<Bytes>>>> {
        let frame = ready!(Pin::new(&mut self.body).poll_frame(context));
        if frame.is_none() && self.aborts {
            return Poll::Ready(Some(Err(io::Error::other("the script aborts the response"))));
        }
        self.exchange.is_complete = frame.is_none() || self.is_end_stream();
        Poll::Ready(frame.map(|frame| frame.map_err(|never| match never {})))
    }

    fn is_end_stream(&self) -> bool {
        !self.aborts && self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}
