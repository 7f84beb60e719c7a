//! Proxies an admitted request to its upstream. Bodies are streamed in both directions, and every wait has a timeout.

mod attempt;
pub mod capacity;
mod credential;
pub mod endpoints;
pub mod forward_auth;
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
pub mod stale_cache;
mod stamp;
pub(crate) mod streaming;
mod subrequest;
pub mod tunnel;

use config::action::Scheme;
use http::{HeaderValue, Response, StatusCode};
use http_body::Body;
use message::body::RequestEnd;
use message::head;
use message::header_set::HeaderSet;
use message::rejection::Rejection;
use message::replay::ReplayableBody;
use telemetry::exchange::Attempts;
use tokio::time::Instant;

use self::attempt::AttemptContext;
use self::endpoints::EndpointConstraints;
use self::http1::RequestHead;
use self::location::EndpointUrl;
pub use self::outgoing::Outgoing;
use self::pool::{Pool, PooledConnection, Traffic};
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

/// Rare paths are boxed, so that they do not enlarge the future of every request. `now` is read again after each of them.
async fn send(
    pool: &Pool,
    outgoing: &mut Outgoing,
    mut now: Instant,
    attempts: &mut Attempts,
) -> Result<Reply, Rejection> {
    let Outgoing {
        ref rule, ref upstream, ref owner, traffic, key, is_at_most_once, is_forward_auth, ..
    } = *outgoing;
    if upstream.credential.is_some() {
        Box::pin(pool.authorize(upstream, traffic, outgoing.api, outgoing.request.headers_mut())).await?;
        now = Instant::now();
    }
    let method = outgoing.request.method();
    let may_repeat = !is_at_most_once
        && upstream.retries_max > 0
        && outgoing.upgrade.is_none()
        && !(key.is_some() && upstream.has_affinity())
        && (is_forward_auth || rule.route.idempotent || head::is_safe(method));
    let mut body = std::mem::take(&mut outgoing.body);
    let mut copy = None;
    if body.is_empty() {
        copy = (may_repeat || !is_at_most_once && head::is_idempotent(method)).then(ReplayableBody::default);
    } else if may_repeat && retry::is_worth_buffering(&body) {
        copy = Some(Box::pin(ReplayableBody::buffer(&mut body, retry::BODY_BYTES_MAX)).await?);
        now = Instant::now();
    }
    let spare = RetryCopy { may_repeat: may_repeat && copy.is_some(), body: copy };
    let end = body.request_end();
    let hedge_after = rule.route.hedge_after.filter(|_| spare.may_repeat);
    let proxy_headers = outgoing.proxy_headers.as_ref().map(|headers| (headers, &outgoing.arrival));
    let context = AttemptContext {
        pool,
        rule,
        upstream,
        traffic,
        owner,
        head: RequestHead {
            request: &outgoing.request,
            host: rule.host.as_ref().filter(|_| !is_forward_auth && !outgoing.is_other_provider),
            proxy_headers,
        },
        end: &end,
        deadline: outgoing.deadline,
        interim: outgoing.interim.as_deref(),
        is_hedged: hedge_after.is_some(),
    };
    let wish =
        EndpointConstraints { key, is_unrepeatable: spare.body.is_none(), ..EndpointConstraints::default() };
    if upstream.adaptive_concurrency && !pool.endpoints(upstream, traffic).admits(rule.route.importance) {
        return Err(Rejection::Overloaded { what: "the upstream's adaptive concurrency limit is reached" });
    }
    let (lease, now) = match pool.idle(upstream, traffic, owner, &wish, now) {
        Some(lease) => (lease, now),
        None => (Box::pin(context.lease(false, &wish)).await?, Instant::now()),
    };
    lease.earn_retry();
    let first = match hedge_after {
        None => context.attempt(lease, body, now, attempts).await,
        Some(after) => {
            let tried = EndpointConstraints { tried: [lease.address().id].into_iter().collect(), ..wish };
            let mut hedged = attempts.for_hedge();
            let first = context.attempt(lease, body, now, attempts);
            let first = Box::pin(context.hedge(first, after, &spare, tried, &mut hedged)).await;
            if hedged.count > 0 {
                attempts.join(hedged, first.as_ref().ok().map(|(_, lease)| &lease.address().text));
            }
            first
        }
    };
    let (head, lease) = match first {
        Ok((head, lease)) if !(may_repeat && lease.has_failed()) => (head, lease),
        first => Box::pin(context.retry(first, spare, wish, attempts)).await?,
    };
    if head.parts.status == StatusCode::SWITCHING_PROTOCOLS {
        return switch(outgoing, head, lease);
    }
    reply(outgoing, head, lease, end)
}

/// Converts the response head for the client, and attaches the streaming body.
fn reply(
    outgoing: &Outgoing,
    mut head: ResponseHead,
    mut lease: Box<PooledConnection>,
    end: RequestEnd,
) -> Result<Reply, Rejection> {
    let Outgoing { rule, upstream, owner, .. } = outgoing;
    if outgoing.upgrade.as_ref().is_some_and(|upgrade| upgrade.is_extended_connect())
        && head.parts.status.is_success()
    {
        // An HTTP/2 client would take any 2xx as the start of the tunnel.
        return Err(broken(outgoing, "responded with 2xx instead of switching protocols"));
    }
    head.normalize_length().map_err(|why| broken(outgoing, why))?;
    // A forward-auth service redirects to its own login page.
    if head.present.has(HeaderSet::LOCATION) && rule.route.rewrite_location && !outgoing.is_forward_auth {
        let address = lease.address();
        let names =
            [address.host_header.as_ref(), rule.host.as_ref()].map(|name| name.map(HeaderValue::as_bytes));
        let endpoint = EndpointUrl {
            authorities: [Some(address.text.as_bytes()), names[0], names[1]],
            port: address.location.port,
            schemes: [
                if upstream.tls.is_some() { Scheme::Https } else { Scheme::Http },
                outgoing.client_scheme,
            ],
        };
        location::rewrite(&mut head.parts.headers, &endpoint, &rule.route);
    }
    let is_subrequest = outgoing.is_forward_auth || outgoing.traffic == Traffic::Mirrored;
    let stream_idle_timeout = rule.route.stream_idle_timeout.filter(|_| !is_subrequest);
    let kind = if is_subrequest || lease.size_hint().exact().is_some() {
        BodyKind::Finite
    } else if stream_idle_timeout.is_some() || streaming::has_stream_type(&head.parts.headers) {
        let may_drop_response = !outgoing.is_at_most_once && head::is_safe(outgoing.request.method());
        match lease.make_long_lived(owner) {
            Err(overloaded) if may_drop_response => return Err(overloaded),
            _ => BodyKind::Stream,
        }
    } else {
        BodyKind::undecided(owner)
    };
    head.prepare_for_client();
    let mut body =
        UpstreamBody::new(lease, stream_idle_timeout.unwrap_or(upstream.body_idle_timeout), end, kind);
    if let Some(timeout) = rule.route.total_timeout.filter(|_| !is_subrequest) {
        body.set_deadline(outgoing.arrival.at + timeout);
    }
    Ok(Reply { response: Box::new(Response::from_parts(*head.parts, Content::Body(body))) })
}

/// Completes a protocol switch after a 101 response. The connection leaves the pool.
#[cold]
fn switch(
    outgoing: &Outgoing,
    mut head: ResponseHead,
    mut lease: Box<PooledConnection>,
) -> Result<Reply, Rejection> {
    let Some((upgrade, (stream, early))) = outgoing.upgrade.as_ref().zip(lease.take_upgraded()) else {
        return Err(broken(outgoing, "switched protocols without an upgrade request"));
    };
    upgrade.check(&head.parts.headers).map_err(|why| broken(outgoing, why))?;
    lease.make_long_lived(&outgoing.owner)?;
    head.prepare_for_client();
    head.parts.status = upgrade.write_response(&mut head.parts.headers);
    let idle_timeout =
        outgoing.rule.route.stream_idle_timeout.unwrap_or(outgoing.upstream.tunnel_idle_timeout);
    let tunnel = SwitchedConnection { stream, early, lease, idle_timeout };
    Ok(Reply { response: Box::new(Response::from_parts(*head.parts, Content::Tunnel(Box::new(tunnel)))) })
}

fn broken(outgoing: &Outgoing, why: &str) -> Rejection {
    Rejection::UpstreamBroken { upstream: outgoing.upstream.name.clone(), why: why.to_owned() }
}
