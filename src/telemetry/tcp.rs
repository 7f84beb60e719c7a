//! The counters of TCP routes. Connections last for hours, so none of them counts as a request or as latency.

use std::collections::BTreeMap;

use config::ids::RouteName;

use crate::exchange::Exchange;

/// By route.
#[derive(Debug, Default)]
pub struct TcpTally(pub BTreeMap<RouteName, TcpCounts>);

#[derive(Debug, Default)]
pub struct TcpCounts {
    /// Connections that have an upstream connection now.
    pub open: u64,
    /// Closed and rejected connections, by [`Exchange::reason`].
    pub closed: BTreeMap<Option<&'static str>, u64>,
    /// Bytes from clients, in closed connections.
    pub up_bytes: u64,
    /// Bytes from upstreams, in closed connections.
    pub down_bytes: u64,
}

impl TcpTally {
    pub(crate) fn record_open(&mut self, route: &RouteName) {
        self.0.entry(route.clone()).or_default().open += 1;
    }

    pub(crate) fn record_close(&mut self, route: &RouteName, exchange: &Exchange) {
        let counts = self.0.entry(route.clone()).or_default();
        counts.open -= u64::from(exchange.is_tcp_opened());
        *counts.closed.entry(exchange.reason()).or_default() += 1;
        counts.up_bytes += exchange.tunnel_request_bytes;
        counts.down_bytes += exchange.response_bytes;
    }

    pub(crate) fn add(&mut self, other: &Self) {
        for (route, counts) in &other.0 {
            let sum = self.0.entry(route.clone()).or_default();
            sum.open += counts.open;
            sum.up_bytes += counts.up_bytes;
            sum.down_bytes += counts.down_bytes;
            for (reason, count) in &counts.closed {
                *sum.closed.entry(*reason).or_default() += count;
            }
        }
    }
}
