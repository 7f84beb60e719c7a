//! Proxies an admitted request to its upstream. Bodies are streamed in both directions, and every wait has a timeout.

pub mod capacity;
mod credential;
pub mod endpoints;
pub mod forward_auth;
mod health_check;
pub mod idempotency;
mod idempotency_key;
mod location;
pub mod mirror;
mod outgoing;
pub mod pool;
pub mod reports;
pub mod response_body;
mod retry;
pub mod stale_cache;
mod stamp;
mod streaming;
mod subrequest;
pub mod tunnel;

use std::time::Duration;

use config::action::Scheme;
use config::route::Route;
use config::upstream::{Protocol, Upstream};
use http::{HeaderValue, Response, StatusCode, Version};
use http_body::Body;
use hyper::body::Incoming;
use router::message::body::RequestEnd;
use router::message::head;
use router::message::replay::ReplayableBody;
use router::message::upgrade::Upgrade;
use router::rejection::Rejection;
use telemetry::exchange::Attempts;
use tokio::time::{Instant, timeout};
use world::capacity::Owner;

use self::endpoints::EndpointConstraints;
use self::location::EndpointUrl;
pub use self::outgoing::Outgoing;
use self::pool::{Pool, PooledConnection, Traffic};
use self::response_body::{BodyKind, UpstreamBody};
use self::retry::{AttemptContext, RetryCopy};
use self::tunnel::SwitchedConnection;

/// An upstream's response.
#[derive(Debug)]
pub struct Reply {
    /// Without hop-by-hop headers.
    pub response: Response<Content>,
}

/// What follows the head of an upstream's response.
#[derive(Debug)]
pub enum Content {
    Body(UpstreamBody),
    Tunnel(Box<SwitchedConnection>),
}

/// Sends a request to its upstream, with retries and hedging (see `retry.rs`), and returns once the response
/// head has arrived. `attempts` is filled in whatever the outcome.
///
/// # Errors
/// The upstream failed or timed out, the request body failed, or a concurrency limit is reached.
pub async fn forward(pool: &Pool, outgoing: Outgoing, attempts: &mut Attempts) -> Result<Reply, Rejection> {
    let begin = Instant::now();
    let replied = send(pool, outgoing, attempts).await;
    attempts.waited = Some(begin.elapsed());
    if let Some(trace) = &mut attempts.trace {
        trace.attempt_ended(replied.as_ref().ok().map(|reply| reply.response.status().as_u16()));
    }
    replied
}

async fn send(pool: &Pool, outgoing: Outgoing, attempts: &mut Attempts) -> Result<Reply, Rejection> {
    let Outgoing {
        rule,
        upstream,
        traffic,
        owner,
        mut request,
        deadline,
        upgrade,
        interim,
        is_forward_auth: is_question,
        key,
        is_at_most_once: is_once,
        client_scheme,
        ..
    } = outgoing;
    let upstream = &upstream;
    if upstream.credential.is_some() {
        let api = rule.route.meter.as_ref().and_then(|meter| meter.api).filter(|_| !is_question);
        Box::pin(pool.authorize(upstream, traffic, api, request.headers_mut())).await?;
    }
    let host = rule.host.as_ref().filter(|_| !is_question);
    let interim = interim.as_ref().filter(|_| upstream.protocol == Protocol::Http1);
    let may_repeat = !is_once
        && upstream.retries_max > 0
        && upgrade.is_none()
        && !(key.is_some() && upstream.has_affinity())
        && (is_question || rule.route.idempotent || head::is_safe(request.method()));
    let body = if request.body().is_empty() {
        Some(ReplayableBody::default())
    } else if may_repeat && retry::is_worth_buffering(request.body()) {
        Some(Box::pin(ReplayableBody::buffer(request.body_mut(), retry::BODY_BYTES_MAX)).await?)
    } else {
        None
    };
    let end = request.body().request_end();
    let is_replayable = may_repeat && body.is_some();
    let hedge_after = rule.route.hedge_after.filter(|_| is_replayable);
    let trip = AttemptContext {
        pool,
        rule: &rule,
        upstream,
        traffic,
        owner: &owner,
        host,
        deadline,
        interim,
        hedge_after,
    };
    let is_idempotent = request.body().is_empty() && head::is_idempotent(request.method());
    let may_drop_response = !is_once && head::is_safe(request.method());
    let is_unrepeatable = is_once || !(is_replayable || is_idempotent);
    let wish = EndpointConstraints { key, is_unrepeatable, ..EndpointConstraints::default() };
    if upstream.adaptive_concurrency && !pool.endpoints(upstream, traffic).admits(rule.route.importance) {
        return Err(Rejection::Overloaded { what: "the upstream's adaptive concurrency limit is reached" });
    }
    // Rare paths are boxed, so that they do not enlarge the future of every request.
    let lease = match pool.idle(upstream, traffic, &owner, &wish) {
        Some(lease) => lease,
        None => Box::pin(trip.lease(false, &wish)).await?,
    };
    lease.earn_retry();
    let spare = RetryCopy::of(&request, body, lease.reused, may_repeat, is_once);
    let address = lease.address().id;
    let mut hedged = hedge_after.map(|_| attempts.for_hedge()).unwrap_or_default();
    let first = trip.attempt(lease, request, &end, attempts);
    let first = match hedge_after {
        None => first.await,
        Some(after) => {
            let tried = EndpointConstraints { key, tried: [address].into_iter().collect(), is_unrepeatable };
            Box::pin(trip.hedge(first, after, &spare, tried, &end, &mut hedged)).await
        }
    };
    if hedged.count > 0 {
        let answered_by = first.as_ref().ok().map(|(_, lease)| &lease.address().text);
        attempts.join(hedged, answered_by);
    }
    let (mut response, mut lease) = match first {
        Ok((response, lease)) if !(may_repeat && lease.has_failed()) => (response, lease),
        first => Box::pin(trip.retry(first, spare, wish, &end, attempts)).await?,
    };
    if response.status() == StatusCode::SWITCHING_PROTOCOLS {
        return Box::pin(switch(&rule.route, upstream, &owner, response, lease, upgrade)).await;
    }
    let broken =
        |why: &str| Rejection::UpstreamBroken { upstream: upstream.name.clone(), why: why.to_owned() };
    if upgrade.is_some_and(|upgrade| upgrade.is_extended_connect()) && response.status().is_success() {
        // An HTTP/2 client would take any 2xx as the start of the tunnel.
        return Err(broken("responded with 2xx instead of switching protocols"));
    }
    head::normalize_length(response.status(), response.headers_mut()).map_err(broken)?;
    // A forward-auth service redirects to its own login page.
    if rule.route.rewrite_location && !is_question {
        let address = lease.address();
        let names = [address.host_header.as_ref(), host].map(|name| name.map(HeaderValue::as_bytes));
        let endpoint = EndpointUrl {
            authorities: [Some(address.text.as_bytes()), names[0], names[1]],
            port: address.location.port,
            schemes: [if upstream.tls.is_some() { Scheme::Https } else { Scheme::Http }, client_scheme],
        };
        location::rewrite(response.headers_mut(), &endpoint, &rule.route);
    }
    if is_question || traffic == Traffic::Mirrored {
        return Ok(reply(response, upstream.body_idle_timeout, BodyKind::Finite, lease, end));
    }
    let stream_idle_timeout = rule.route.stream_idle_timeout;
    let kind = if response.body().size_hint().exact().is_some() {
        BodyKind::Finite
    } else if stream_idle_timeout.is_some() || streaming::has_stream_type(response.headers()) {
        match lease.make_long_lived(&owner) {
            Err(overloaded) if may_drop_response => return Err(overloaded),
            _ => BodyKind::Stream,
        }
    } else {
        BodyKind::undecided(&owner)
    };
    Ok(reply(response, stream_idle_timeout.unwrap_or(upstream.body_idle_timeout), kind, lease, end))
}

/// Converts the response head for the client, and attaches the streaming body.
fn reply(
    response: Response<Incoming>,
    idle_timeout: Duration,
    kind: BodyKind,
    lease: Box<PooledConnection>,
    end: RequestEnd,
) -> Reply {
    let (mut parts, incoming) = response.into_parts();
    head::strip_hop_by_hop(&mut parts.headers);
    head::remove_forged_sessions(&mut parts.headers);
    head::add_via(&mut parts.headers, parts.version);
    parts.version = Version::HTTP_11;
    let body = UpstreamBody::new(incoming, idle_timeout, lease, end, kind);
    Reply { response: Response::from_parts(parts, Content::Body(body)) }
}

/// Completes a protocol switch after a 101 response. The connection leaves the pool.
async fn switch(
    route: &Route,
    upstream: &Upstream,
    owner: &Owner,
    mut response: Response<Incoming>,
    mut lease: Box<PooledConnection>,
    asked: Option<Box<Upgrade>>,
) -> Result<Reply, Rejection> {
    let broken = |why: String| Rejection::UpstreamBroken { upstream: upstream.name.clone(), why };
    let Some(upgrade) = asked else {
        return Err(broken("switched protocols without an upgrade request".to_owned()));
    };
    upgrade.check(response.headers()).map_err(|why| broken(why.to_owned()))?;
    lease.make_long_lived(owner)?;
    let stream = match timeout(upstream.connect_timeout, hyper::upgrade::on(&mut response)).await {
        Ok(Ok(stream)) => stream,
        Ok(Err(error)) => return Err(broken(error.to_string())),
        Err(_) => return Err(broken("timed out switching protocols".to_owned())),
    };
    let (mut parts, _) = response.into_parts();
    head::strip_hop_by_hop(&mut parts.headers);
    head::remove_forged_sessions(&mut parts.headers);
    head::add_via(&mut parts.headers, parts.version);
    parts.status = upgrade.write_response(&mut parts.headers);
    let idle_timeout = route.stream_idle_timeout.unwrap_or(upstream.tunnel_idle_timeout);
    let tunnel = SwitchedConnection::new(stream, lease, idle_timeout);
    let response = Response::from_parts(parts, Content::Tunnel(Box::new(tunnel)));
    Ok(Reply { response })
}
