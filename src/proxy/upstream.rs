//! Proxies an admitted request to its upstream. Bodies are streamed in both directions, and every wait has a
//! timeout.

mod attempt;
pub mod cache;
pub(crate) mod cache_control;
pub mod capacity;
mod credential;
pub mod endpoints;
pub mod forward_auth;
mod give_up;
mod health_check;
pub mod http1;
pub mod idempotency;
pub(crate) mod idempotency_key;
mod location;
pub mod mirror;
mod outgoing;
pub mod pool;
pub mod provider_headers;
pub mod reports;
pub mod response_body;
mod response_head;
mod retry;
mod stamp;
pub(crate) mod streaming;
mod subrequest;
pub mod tunnel;

use config::action::Scheme;
use http::{HeaderMap, HeaderValue, Response, StatusCode};
use http_body::Body;
use message::body::RequestEnd;
use message::head;
use message::header_set::HeaderSet;
use message::rejection::{Rejection, UpstreamLimit};
use message::replay::ReplayableBody;
use telemetry::exchange::Attempts;
use tokio::time::Instant;

use self::attempt::AttemptContext;
use self::endpoints::{Address, EndpointConstraints};
pub use self::give_up::{ClientTerms, FollowUp};
use self::location::EndpointUrl;
pub use self::outgoing::Outgoing;
use self::pool::{Pool, PooledConnection};
use self::response_body::{BodyKind, UpstreamBody};
use self::response_head::ResponseHead;
use self::retry::RetryCopy;
use self::tunnel::SwitchedConnection;

/// An upstream's response.
#[derive(Debug)]
pub struct Reply {
    /// Without hop-by-hop headers.
    pub response: Box<Response<Content>>,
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
pub async fn forward(
    pool: &Pool,
    mut outgoing: Box<Outgoing>,
    attempts: &mut Attempts,
) -> Result<Reply, Rejection> {
    let begun = Instant::now();
    let replied = send(pool, &mut outgoing, begun, attempts).await;

    attempts.waited = Some(begun.elapsed());
    if let Some(trace) = &mut attempts.trace {
        trace.attempt_ended(replied.as_ref().ok().map(|reply| reply.response.status().as_u16()));
    }
    replied
}

/// Prepares for retries, gets a connection, makes the first attempt, and retries if that fails.
///
/// Rare paths are boxed, so that they do not enlarge the future of every request. They may wait, so `now` is
/// read again after each of them.
async fn send(
    pool: &Pool,
    outgoing: &mut Outgoing,
    mut now: Instant,
    attempts: &mut Attempts,
) -> Result<Reply, Rejection> {
    let Outgoing { ref rule, ref upstream, ref owner, traffic, key, .. } = *outgoing;
    if upstream.credential.is_some() {
        Box::pin(pool.authorize(upstream, traffic, outgoing.api, outgoing.request.headers_mut())).await?;
        now = Instant::now();
    }

    // Sending consumes the body, so a retry needs a copy.
    let may_repeat = outgoing.may_repeat();
    let mut body = std::mem::take(&mut outgoing.body);
    let mut body_copy = None;
    if body.is_empty() {
        // Even without retries, an idempotent request is resent if a reused connection turns out closed.
        if may_repeat || outgoing.is_idempotent() {
            body_copy = Some(ReplayableBody::default());
        }
    } else if may_repeat && retry::is_worth_buffering(&body) {
        body_copy = Some(Box::pin(ReplayableBody::buffer(&mut body, retry::BODY_BYTES_MAX)).await?);
        now = Instant::now();
    }
    let retry_copy = RetryCopy { may_repeat: may_repeat && body_copy.is_some(), body: body_copy };

    let end = body.request_end();
    let hedge_after = if retry_copy.may_repeat { rule.route.hedge_after } else { None };
    let context = AttemptContext::new(pool, outgoing, &end);
    let constraints = EndpointConstraints {
        key,
        is_unrepeatable: retry_copy.body.is_none(),
        is_from_http1: outgoing.is_from_http1,
        ..EndpointConstraints::default()
    };

    if upstream.adaptive_concurrency && !pool.endpoints(upstream, traffic).admits(rule.route.importance) {
        return Err(Rejection::UpstreamFull {
            what: "the upstream's adaptive concurrency limit is reached",
            limit: UpstreamLimit::AdaptiveConcurrency,
        });
    }
    let (connection, now) = match pool.try_checkout_idle(upstream, traffic, owner, &constraints, now) {
        Some(connection) => (connection, now),
        None => (Box::pin(context.checkout(false, &constraints)).await?, Instant::now()),
    };
    // Every new request adds to the upstream's retry budget.
    connection.earn_retry();

    let first = match hedge_after {
        None => context.attempt(connection, body, now, attempts).await,
        Some(after) => {
            let tried =
                EndpointConstraints { tried: [connection.address().id].into_iter().collect(), ..constraints };
            let mut hedge_attempts = attempts.for_hedge();
            let first = context.attempt(connection, body, now, attempts);
            let winner = Box::pin(context.hedge(first, after, &retry_copy, tried, &mut hedge_attempts)).await;
            if hedge_attempts.count > 0 {
                let endpoint = winner.as_ref().ok().map(|(_, connection)| &connection.address().text);
                attempts.join(hedge_attempts, endpoint);
            }
            winner
        }
    };

    let (head, connection) = match first {
        Ok((head, connection)) if !(may_repeat && connection.has_failed()) => (head, connection),
        failed => Box::pin(context.retry(failed, retry_copy, constraints, attempts)).await?,
    };

    if head.parts.status == StatusCode::SWITCHING_PROTOCOLS {
        return switch_protocols(outgoing, head, connection);
    }
    reply(outgoing, head, connection, end)
}

/// Converts the response head for the client, and attaches the streaming body.
fn reply(
    outgoing: &Outgoing,
    mut head: ResponseHead,
    mut connection: Box<PooledConnection>,
    end: RequestEnd,
) -> Result<Reply, Rejection> {
    let Outgoing { rule, upstream, .. } = outgoing;
    let is_extended_connect = outgoing.upgrade.as_ref().is_some_and(|upgrade| upgrade.is_extended_connect());
    if is_extended_connect && head.parts.status.is_success() {
        // An HTTP/2 client would take any 2xx as the start of the tunnel.
        return Err(broken(outgoing, "responded with 2xx instead of switching protocols"));
    }
    head.normalize_length().map_err(|why| broken(outgoing, why))?;

    // A forward-auth service redirects to its own login page.
    if head.present.has(HeaderSet::LOCATION) && outgoing.auth_service.is_none() {
        rewrite_location(outgoing, connection.address(), &mut head.parts.headers);
    }
    connection.allow_large_reads(&outgoing.owner);
    if outgoing.client.deadline.is_some() {
        connection.reader.get_or_insert_default().deadline = outgoing.client.deadline;
    }
    let kind = classify_body(outgoing, &head, &mut connection)?;
    head.prepare_for_client();
    outgoing.set_sticky_cookie(connection.address(), &mut head.parts.headers);

    // A mirror or forward-auth request has its own timeout, so those of the route do not apply.
    let is_subrequest = outgoing.is_subrequest();
    let idle_timeout = match rule.route.stream_idle_timeout {
        Some(timeout) if !is_subrequest => timeout,
        _ => outgoing.traffic.profile().body_idle_timeout(upstream),
    };
    let mut body = UpstreamBody::new(connection, idle_timeout, end, kind);
    if !is_subrequest && let Some(timeout) = rule.route.total_timeout {
        body.set_deadline(outgoing.arrival.at + timeout);
    }

    Ok(Reply { response: Box::new(Response::from_parts(*head.parts, Content::Body(body))) })
}

/// Rewrites the URLs in `headers` by which the upstream refers to itself, so that they lead to the route.
fn rewrite_location(outgoing: &Outgoing, address: &Address, headers: &mut HeaderMap) {
    let endpoint_scheme = if outgoing.upstream.tls.is_some() { Scheme::Https } else { Scheme::Http };
    let endpoint = EndpointUrl {
        authorities: [
            Some(address.text.as_bytes()),
            address.host_header.as_ref().map(HeaderValue::as_bytes),
            outgoing.rule.host.as_ref().map(HeaderValue::as_bytes),
        ],
        port: address.location.port,
        schemes: [endpoint_scheme, outgoing.client_scheme],
    };
    location::rewrite(headers, &endpoint, outgoing.request.headers(), &outgoing.rule.route);
}

/// Decides whether a response is a stream, and if so counts its connection against `long_lived_max`.
#[inline]
fn classify_body(
    outgoing: &Outgoing,
    head: &ResponseHead,
    connection: &mut PooledConnection,
) -> Result<BodyKind, Rejection> {
    if outgoing.is_subrequest() || connection.size_hint().exact().is_some() {
        return Ok(BodyKind::Finite);
    }

    let is_stream =
        outgoing.rule.route.stream_idle_timeout.is_some() || streaming::has_stream_type(&head.parts.headers);
    if !is_stream {
        return Ok(BodyKind::undecided(&outgoing.owner));
    }

    // The upstream has already processed the request. If that may have had an effect, the client gets the
    // response even beyond the limit.
    let may_drop_response = !outgoing.is_at_most_once && head::is_safe(outgoing.request.method());
    match connection.make_long_lived(&outgoing.owner) {
        Err(overloaded) if may_drop_response => Err(overloaded),
        _ => Ok(BodyKind::Stream),
    }
}

/// Completes a protocol switch after a 101 response. The connection leaves the pool.
#[cold]
fn switch_protocols(
    outgoing: &Outgoing,
    mut head: ResponseHead,
    mut connection: Box<PooledConnection>,
) -> Result<Reply, Rejection> {
    let Some((upgrade, (stream, early))) = outgoing.upgrade.as_ref().zip(connection.take_upgraded()) else {
        return Err(broken(outgoing, "switched protocols without an upgrade request"));
    };
    upgrade.check(&head.parts.headers).map_err(|why| broken(outgoing, why))?;

    connection.make_long_lived(&outgoing.owner)?;
    head.prepare_for_client();
    outgoing.set_sticky_cookie(connection.address(), &mut head.parts.headers);
    head.parts.status = upgrade.write_response(&mut head.parts.headers);

    let tunnel_idle_timeout = outgoing.traffic.profile().tunnel_idle_timeout(&outgoing.upstream);
    let idle_timeout = outgoing.rule.route.stream_idle_timeout.unwrap_or(tunnel_idle_timeout);
    let tunnel = SwitchedConnection { stream, early, connection, idle_timeout };
    Ok(Reply { response: Box::new(Response::from_parts(*head.parts, Content::Tunnel(Box::new(tunnel)))) })
}

fn broken(outgoing: &Outgoing, why: &str) -> Rejection {
    Rejection::UpstreamBroken { upstream: outgoing.upstream.name.clone(), why: why.to_owned(), limit: None }
}
