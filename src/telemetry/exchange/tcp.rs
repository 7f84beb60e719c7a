//! The exchange of a TCP route's connection. It ends when the connection closes.
//!
//! Its `status` is never sent. As in nginx's stream log, it is 200 once the upstream has accepted the
//! connection, and otherwise that of the rejection.

use std::sync::Arc;

use http::{HeaderMap, Method, StatusCode};
use message::body::ClientBody;
use message::header_set::HeaderSet;
use message::received::Arrival;

use super::{Exchange, Observers, ResponseEnd};

/// What the client of a TCP route has connected to.
#[derive(Debug)]
pub struct TcpDetails {
    pub listener: Box<str>,
    pub server_name: Option<Box<str>>,
}

impl Exchange {
    /// It has no trace. Unless its owner sets another `end`, a drain has dropped it.
    pub fn begin_tcp(
        observers: Arc<Observers>,
        arrival: Arrival,
        listener: &str,
        server_name: Option<Box<str>>,
    ) -> Box<Self> {
        let address = arrival.caller.peer.ip();
        let method = Method::from_bytes(b"TCP").expect("a valid token");
        let request_end = ClientBody::empty().request_end();
        let mut exchange =
            Self::begin(observers, arrival, method, &HeaderMap::new(), HeaderSet::default(), request_end);

        exchange.tcp = Some(Box::new(TcpDetails { listener: listener.into(), server_name }));
        exchange.address = Some(address);
        exchange.attempts.trace = None;
        exchange.end = ResponseEnd::Drained;
        exchange
    }

    /// Reports that the upstream has accepted the connection.
    pub fn report_tcp_opened(&mut self) {
        self.status = StatusCode::OK.as_u16();
        self.head_after = self.arrival.at.elapsed();
        self.observers.listeners.iter().for_each(|listener| listener.tcp_opened(self));
    }

    /// Whether [`Self::report_tcp_opened`] was called.
    pub fn is_tcp_opened(&self) -> bool {
        self.status == StatusCode::OK
    }
}
