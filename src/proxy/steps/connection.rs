//! Admits the connection of a TCP route as one request. It passes the same steps, except those that read HTTP.

use std::sync::Arc;

use message::received::Received;
use message::rejection::Rejection;
use router::RouteRule;

use super::{Admitted, Authenticated, Estimated, PreAuthLimited, Receipt, Routed, StepServices};

impl Admitted {
    /// Applies the IP lists of a TCP route, chooses its upstream, and charges its quotas.
    ///
    /// # Errors
    /// No leader has confirmed the configuration yet, the client's address is denied, or a quota is exhausted
    /// or undecided.
    pub async fn connection(
        services: &StepServices,
        rule: Arc<RouteRule>,
        received: Received,
        receipt: &mut Receipt<'_>,
    ) -> Result<Self, Rejection> {
        if !services.freshness.serves() {
            return Err(Rejection::StaleView);
        }

        let limited = PreAuthLimited::check(services, Routed::new(rule, received, None), 0, receipt).await?;

        // A TCP route is public and inspects nothing, unless it has not compiled and fails closed.
        let authenticated = Authenticated::locally(services, limited).ok();
        let estimated = authenticated.and_then(|it| Estimated::without_inspection(it).ok());
        let estimated = estimated.ok_or(Rejection::IncompleteConfiguration { what: "this TCP route" })?;
        Self::admit(services, estimated, receipt).await
    }
}
