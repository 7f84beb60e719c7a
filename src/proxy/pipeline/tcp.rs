//! The pipeline of a TCP route: admits a connection as one request, dials the upstream, and relays.
//!
//! Both sockets are set to reset when they close, until both sides have finished. Whatever else ends the
//! connection, even the death of the process, therefore never looks like a complete transfer.

use std::future::pending;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::Arc;

use config::upstream::{Balance, Upstream};
use futures_util::future::OptionFuture;
use gateway_io::proxy_protocol;
use http::{HeaderMap, Method, StatusCode};
use message::body::ClientBody;
use message::caller::Caller;
use message::header_set::HeaderSet;
use message::received::{Arrival, Received};
use message::rejection::Rejection;
use quota::QuotaStatuses;
use router::charging::settlement::Delivery;
use router::manager::ListenerId;
use router::{Cohort, RouteRule, TcpRoutes};
use telemetry::exchange::{Exchange, ResponseEnd};
use tokio::time::{Instant, timeout};
use world::{Net, Stream};

use super::Gateway;
use crate::steps::{Admitted, Destination, Receipt};
use crate::upstream::endpoints;
use crate::upstream::pool::TcpConnection;
use crate::upstream::tunnel::relay::{Closing, Side, relay};

/// What a client has connected to.
pub struct TcpTarget {
    pub listener: Box<str>,
    /// `None`: the listener belongs to the node file.
    pub configured: Option<ListenerId>,
    /// Normalized. The client chooses it, so it selects a route and proves nothing.
    pub server_name: Option<Box<str>>,
}

impl TcpTarget {
    pub fn needs_server_name(&self, routes: &TcpRoutes) -> bool {
        routes.table.on(&self.listener, self.configured.as_ref()).is_some_and(|it| it.needs_server_name())
    }

    pub fn find<'r>(&self, routes: &'r TcpRoutes) -> Option<&'r Arc<RouteRule>> {
        routes.table.on(&self.listener, self.configured.as_ref())?.find(self.server_name.as_deref())
    }
}

/// A connection that is not served as HTTP.
pub struct TcpClient {
    /// As it was accepted, so that the network recognizes it.
    pub stream: Box<dyn Stream>,
    /// What was read to find the route.
    pub early: Vec<u8>,
    pub caller: Arc<Caller>,
    pub target: TcpTarget,
    /// `None`: no route matches.
    pub rule: Option<Arc<RouteRule>>,
    pub cohort: Option<Cohort>,
}

/// Serves a connection until it closes, or `evicted` completes. If the future is dropped, the connection is
/// recorded as closed by a drain.
pub async fn serve(gateway: &Gateway, client: Box<TcpClient>, evicted: impl Future<Output = ()>) {
    let arrival = Arrival { id: gateway.ids.next(), caller: client.caller.clone(), at: Instant::now() };
    let TcpTarget { listener, server_name, .. } = &client.target;
    let mut exchange = Exchange::begin_tcp(gateway.observers.clone(), arrival, listener, server_name.clone());
    exchange.rule.clone_from(&client.rule);
    exchange.cohort = client.cohort;

    // `forward` closes the sockets before the exchange releases its concurrency slots.
    let outcome = tokio::select! {
        biased;
        outcome = forward(gateway, client, &mut exchange) => outcome,
        () = evicted => Ok(ResponseEnd::Evicted),
    };
    match outcome {
        Ok(end) => exchange.end = end,
        Err(rejection) => {
            settle(&mut exchange, Delivery::NotSent);
            exchange.status = rejection.status().as_u16();
            exchange.head_after = exchange.arrival.at.elapsed();
            exchange.rejection = Some(rejection);
            exchange.end = ResponseEnd::Complete;
        }
    }
}

async fn forward(
    gateway: &Gateway,
    mut client: Box<TcpClient>,
    exchange: &mut Exchange,
) -> Result<ResponseEnd, Rejection> {
    let net = &*gateway.services.world.net;
    set_reset_on_close(net, &*client.stream, true);
    let Some(rule) = client.rule.clone() else {
        return Err(Rejection::NoRoute { method: Method::CONNECT, path: String::new() });
    };

    // Boxed, because an open connection needs none of its memory.
    let (upstream, mut connection) = Box::pin(connect(gateway, &rule, exchange)).await?;
    set_reset_on_close(net, &*connection.stream, true);
    if let Some(socket) = net.socket(&*client.stream) {
        // It fails only if the connection has, which the relay then notices.
        let _ = socket.keep_alive();
    }
    settle(exchange, Delivery::Responded { status: StatusCode::OK, headers: &HeaderMap::new() });
    exchange.report_tcp_opened();

    let mut early = std::mem::take(&mut client.early);
    if upstream.proxy_protocol {
        early.splice(..0, proxy_header(net, &client));
    }
    let TcpClient { stream, caller, target, .. } = &mut *client;
    let client_side = Side { stream: &mut *stream, early: early.into() };
    let upstream_side = Side { stream: &mut connection.stream, early: Default::default() };
    let route = OpenRoute { gateway, rule: &rule, upstream: &upstream, target, address: caller.peer.ip() };
    let (end, closing) = tokio::select! {
        biased;
        ended = relay(exchange, client_side, upstream_side, upstream.tunnel_idle_timeout) => ended,
        () = route.drained() => (ResponseEnd::Drained, Closing::Abort),
    };

    if closing == Closing::Orderly {
        set_reset_on_close(net, &**stream, false);
        set_reset_on_close(net, &*connection.stream, false);
    }
    Ok(end)
}

/// Applies the IP lists, charges the quotas, and then dials the upstream.
async fn connect(
    gateway: &Gateway,
    rule: &Arc<RouteRule>,
    exchange: &mut Exchange,
) -> Result<(Arc<Upstream>, TcpConnection), Rejection> {
    let (parts, ()) = http::Request::new(()).into_parts();
    let received =
        Received::unrouted(HeaderSet::default(), parts, ClientBody::empty(), exchange.arrival.clone());
    let address = received.address();
    let mut statuses = QuotaStatuses::new();
    let mut receipt =
        Receipt { statuses: &mut statuses, settlement: &mut exchange.settlement, is_stamped: false };
    let admitted = Admitted::connection(&gateway.services, rule.clone(), received, &mut receipt).await?;
    exchange.admitted_after = Some(exchange.arrival.at.elapsed());

    let owner = admitted.owner();
    let Destination::Upstream(bound) = admitted.destination() else { return Err(Rejection::NoBackend) };
    exchange.upstream_index = Some(bound.upstream_index());
    let upstream = rule.upstreams[bound.upstream_index()].clone();
    let is_hashed = matches!(upstream.balance, Balance::Hash(_));
    let key = is_hashed.then(|| endpoints::hash(address.to_string().as_bytes()));

    let slot_expiry = exchange.settlement.as_ref().and_then(|settlement| settlement.slot_expiry());
    let begun = Instant::now();
    let dialed = tokio::select! {
        biased;
        Some(()) = OptionFuture::from(slot_expiry) => Err(Rejection::SlotExpired),
        dialed = gateway.pool.dial(&upstream, &owner, key, &mut exchange.attempts) => dialed,
    };
    exchange.attempts.waited = Some(begun.elapsed());
    Ok((upstream, dialed?))
}

/// A calendar quota counts a connection once its upstream has accepted it.
fn settle(exchange: &mut Exchange, delivery: Delivery<'_>) {
    if let Some(settlement) = &mut exchange.settlement {
        settlement.on_head(delivery, &[]);
    }
}

fn set_reset_on_close(net: &dyn Net, stream: &dyn Stream, resets: bool) {
    if let Some(socket) = net.socket(stream) {
        // It fails only if the connection is already gone.
        let _ = socket.set_reset_on_close(resets);
    }
}

fn proxy_header(net: &dyn Net, client: &TcpClient) -> Vec<u8> {
    let local = net.socket(&*client.stream).and_then(|socket| socket.local_addr().ok());
    let unknown = SocketAddr::from((Ipv4Addr::UNSPECIFIED, 0));
    proxy_protocol::header(client.caller.peer, local.unwrap_or(unknown))
}

/// The route of an open connection, which later revisions may remove.
struct OpenRoute<'c> {
    gateway: &'c Gateway,
    rule: &'c RouteRule,
    upstream: &'c Upstream,
    target: &'c TcpTarget,
    address: IpAddr,
}

impl OpenRoute<'_> {
    /// Completes once the active revisions have not allowed the connection for `limits.drain_timeout`. A
    /// rollback within that time saves it.
    async fn drained(&self) {
        let Some(mut switches) = self.gateway.services.routes.switches() else { return pending().await };
        loop {
            if switches.wait_for(|()| !self.is_allowed()).await.is_err() {
                return pending().await;
            }
            let restored = async { switches.wait_for(|()| self.is_allowed()).await.is_ok() };
            if timeout(self.gateway.limits.drain_timeout, restored).await.is_err() {
                return;
            }
        }
    }

    /// Whether the route still exists and admits the client. A route that has only been renamed still exists.
    fn is_allowed(&self) -> bool {
        let Some(routes) = self.gateway.services.routes.tcp_routes(self.address) else { return false };
        let has_upstream =
            |rule: &&Arc<RouteRule>| rule.upstreams.iter().any(|it| it.name == self.upstream.name);
        let rule = routes
            .table
            .get(&self.rule.route.name)
            .or_else(|| self.target.find(&routes).filter(has_upstream));
        rule.is_some_and(|rule| rule.ip_restrictions.iter().all(|lists| lists.check(self.address).is_ok()))
    }
}
