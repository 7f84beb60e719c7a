//! The steps that decide whether a routed request may proceed: rate limits, authentication, validation and
//! quotas.

use std::sync::Arc;

use message::rejection::Rejection;
use quota::QuotaStatuses;
use router::policy::challenge::Challenge;
use telemetry::exchange::Exchange;

use super::{Gateway, login};
use crate::steps::{
    Admitted, Authenticated, Estimated, Evaluated, PendingAuthentication, PreAuthLimited, Receipt, Routed,
    SeenCredentials, Validated,
};

/// Applies the IP lists and the body limit, and charges the quotas that need no identity.
pub(super) async fn limit(
    gateway: &Gateway,
    routed: Routed,
    exchange: &mut Exchange,
    quotas: &mut QuotaStatuses,
) -> Result<PreAuthLimited, Rejection> {
    let mut receipt = receipt(gateway, exchange, quotas);
    let limited =
        PreAuthLimited::check(&gateway.services, routed, gateway.limits.body_bytes_max, &mut receipt).await?;
    exchange.step("limit");
    Ok(limited)
}

/// Verifies the credential and calls forward auth. A browser without a valid session is redirected to its
/// login.
pub(super) async fn authenticate(
    gateway: &Gateway,
    limited: PreAuthLimited,
    exchange: &mut Exchange,
) -> Result<Authenticated, Rejection> {
    let authenticated = match Authenticated::locally(&gateway.services, limited) {
        Ok(authenticated) => authenticated,
        Err(pending) => return Box::pin(complete_authentication(gateway, pending, exchange)).await,
    };

    exchange.identity = authenticated.identity().cloned();
    exchange.step("authenticate");
    Ok(authenticated)
}

async fn complete_authentication(
    gateway: &Gateway,
    pending: Box<PendingAuthentication>,
    exchange: &mut Exchange,
) -> Result<Authenticated, Rejection> {
    let login = login::LoginRedirect::of(pending.routed());
    exchange.challenge = Challenge::of(pending.routed().rule(), pending.routed().received());

    // The identity of a known credential is recorded even if the request is rejected.
    let mut seen = SeenCredentials::default();
    let result =
        pending.complete(&gateway.services, &gateway.metered_bodies, &mut exchange.cookies, &mut seen).await;
    exchange.is_identity_rejected = result.is_err();
    exchange.identity = seen.holder;
    if seen.ignored > 0
        && let Some(route) = exchange.route()
    {
        gateway.recorder.credentials_ignored(route, seen.ignored);
    }

    let authenticated = match (result, login) {
        (Ok(authenticated), _) => authenticated,
        (Err(rejection), Some(login)) => {
            return Err(login.redirect_if_unauthenticated(rejection, &gateway.services));
        }
        (Err(rejection), None) => return Err(rejection),
    };

    exchange.step("authenticate");
    Ok(authenticated)
}

/// Applies the route's contract, its expressions, its meter, which computes the worst-case cost, and its
/// `request_buffering`. Each may read the body.
pub(super) async fn inspect(
    gateway: &Gateway,
    authenticated: Authenticated,
    exchange: &mut Exchange,
) -> Result<Estimated, Rejection> {
    prepare_challenge(authenticated.routed(), exchange);

    let validated =
        Validated::check(&gateway.services, authenticated, &gateway.metered_bodies, &mut exchange.validation)
            .await?;
    if exchange.validation.is_some() {
        exchange.identity = validated.identity().cloned();
        exchange.step("validate");
    }

    let evaluated = Evaluated::check(&gateway.services, validated, &gateway.metered_bodies).await?;
    if evaluated.has_expressions() {
        record_evaluation(evaluated.routed(), exchange);
    }

    let estimated = Estimated::meter(&gateway.services, evaluated, &gateway.metered_bodies).await?;
    if estimated.is_metered() {
        exchange.step("meter");
    }
    estimated.buffer(&gateway.services, &gateway.metered_bodies).await
}

/// [`inspect`] for a route with expressions that read no body. That function's future would cost a simple
/// rule half as many instructions again.
#[inline(never)]
pub(super) fn inspect_head(
    gateway: &Gateway,
    authenticated: Authenticated,
    exchange: &mut Exchange,
) -> Result<Estimated, Rejection> {
    prepare_challenge(authenticated.routed(), exchange);

    let estimated = Estimated::from_head(&gateway.services, authenticated)?;
    record_evaluation(estimated.routed(), exchange);
    Ok(estimated)
}

/// Keeps what the route's response headers need. The variables now include the route's `values`.
#[inline]
fn record_evaluation(routed: &Routed, exchange: &mut Exchange) {
    exchange.variables = routed.received().variables().cloned();
    exchange.retained_request = routed.retained_request().cloned();
    exchange.step("evaluate");
}

/// An authenticated request can still be rejected, as when a contract's operation requires further scopes.
fn prepare_challenge(routed: &Routed, exchange: &mut Exchange) {
    if routed.rule().resource_metadata.is_some() {
        exchange.challenge = Challenge::of(routed.rule(), routed.received());
    }
}

/// Selects the upstream and charges the remaining quotas.
pub(super) async fn admit(
    gateway: &Gateway,
    estimated: Estimated,
    exchange: &mut Exchange,
    quotas: &mut QuotaStatuses,
) -> Result<Admitted, Rejection> {
    let mut receipt = receipt(gateway, exchange, quotas);
    let admitted = Admitted::admit(&gateway.services, estimated, &mut receipt).await?;
    exchange.step("quotas");

    // A request that waited for a JWKS refresh may have been routed again, by a newer revision.
    if !exchange.rule.as_ref().is_some_and(|rule| Arc::ptr_eq(rule, admitted.rule())) {
        exchange.rule = Some(admitted.rule().clone());
    }

    exchange.admitted_after = Some(exchange.arrival.at.elapsed());
    // Counted now, not when the response ends, so that a long response does not hide its admission.
    gateway.recorder.admitted();

    let rule = admitted.rule();
    if let Some(lifecycle) = &rule.lifecycle {
        let now = gateway.services.world.clock.wall();
        gateway.recorder.version_called(&rule.route.name, &lifecycle.version, exchange.tenant(), now);
    }
    Ok(admitted)
}

fn receipt<'r>(
    gateway: &Gateway,
    exchange: &'r mut Exchange,
    statuses: &'r mut QuotaStatuses,
) -> Receipt<'r> {
    Receipt { statuses, settlement: &mut exchange.settlement, is_stamped: gateway.stamp_admissions }
}
