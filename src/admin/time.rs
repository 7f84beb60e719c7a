//! The time that revocations and credentials are dated with. Every node acts on these dates, so they do not
//! depend on the clock of the node that happens to handle the request.

use std::time::Duration;

use axum::http::StatusCode;
use control::clocks::TimeRange;
use state::times::FAILOVER_MAX;
use tokio::time::timeout;
use world::UnixMs;

use super::AdminState;
use super::rejection::AdminRejection;

const RETRY_INTERVAL: Duration = Duration::from_millis(100);
/// How much sooner than requested a credential may expire.
const UNCERTAINTY_MAX: Duration = Duration::from_mins(1);

/// The time according to a majority of the voters.
pub async fn now(admin: &AdminState) -> Result<TimeRange, AdminRejection> {
    admin.require_cluster()?;

    let clock = &admin.world.clock;
    // A new leader has no reports yet.
    let query = async {
        loop {
            if let Some(reported) = admin.replica.voter_clocks().await.as_ref().and_then(TimeRange::reported)
            {
                return reported.now(clock.wall());
            }
            clock.sleep(RETRY_INTERVAL).await;
        }
    };
    timeout(2 * FAILOVER_MAX, query).await.map_err(|_| unavailable())
}

/// The time at which a credential is issued. It errs on the early side, so that a later revocation covers the
/// credential.
///
/// - `expires`: whether an expiry is computed from it.
pub async fn of_issue(admin: &AdminState, expires: bool) -> Result<UnixMs, AdminRejection> {
    let time = now(admin).await?;
    if expires && time.width() > UNCERTAINTY_MAX { Err(unavailable()) } else { Ok(time.earliest) }
}

fn unavailable() -> AdminRejection {
    let detail = "Nothing was changed, because no majority of the voters agrees on the time. `quorumgate \
                  cluster calendar` shows their clocks. Correct them, or start the missing nodes.";
    AdminRejection::new(StatusCode::SERVICE_UNAVAILABLE, detail)
}
