//! The messages about draws and approvals.

use serde::{Deserialize, Serialize};
use state::approvals::ApprovalReply;
use state::lease::{LeaseError, LeaseResponse};

use super::quota::LeaseErrorV1;
use super::rate_shares::LeaseResponseV2;

/// Whether the leader has queued a report.
pub(crate) type DrawResponseV1 = Result<(), LeaseErrorV1>;

pub(crate) type ApprovalResponseV1 = Result<ApprovalReply, LeaseErrorV1>;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct LeaseResponseV3 {
    pub reply: LeaseResponseV2,
    /// [`state::lease::Granted::is_undecided`] of each item.
    pub undecided: Vec<bool>,
}

impl From<Result<LeaseResponse, LeaseError>> for LeaseResponseV3 {
    fn from(response: Result<LeaseResponse, LeaseError>) -> Self {
        let undecided =
            response.iter().flat_map(|reply| &reply.items).map(|item| item.is_undecided).collect();
        Self { reply: response.into(), undecided }
    }
}

impl From<LeaseResponseV3> for Result<LeaseResponse, LeaseError> {
    fn from(response: LeaseResponseV3) -> Self {
        let mut reply = Self::from(response.reply)?;
        for (item, is_undecided) in reply.items.iter_mut().zip(response.undecided) {
            item.is_undecided = is_undecided;
        }
        Ok(reply)
    }
}
