//! Keeps a grant out of a quota that the automatic rollback of a trial would remove.

use axum::http::StatusCode;
use control::revisions;
use state::ids::LimitId;
use state::key::limit_id;

use crate::AdminState;
use crate::offload::Lane;
use crate::rejection::AdminRejection;

/// The status is 503, so that a billing system repeats the grant, and the payment is not lost.
pub(super) async fn check(admin: &AdminState, quota: LimitId) -> Result<(), AdminRejection> {
    let view = admin.replica.view();
    let Some(trial) = view.trial else { return Ok(()) };

    let check = move || {
        let previous = revisions::find(&view, Some(trial.back_to.0)).and_then(revisions::parse);
        if previous.is_ok_and(|previous| previous.document.quotas.iter().any(|old| limit_id(old) == quota)) {
            return Ok(());
        }
        Err(AdminRejection::new(
            StatusCode::SERVICE_UNAVAILABLE,
            format!(
                "Nothing was granted, because revision {} is on trial, and its rollback would remove this quota \
                 with the grant. Repeat the request after `quorumgate confirm`.",
                trial.since.0
            ),
        ))
    };
    admin.offload.run(Lane::Configuration, check).await
}
