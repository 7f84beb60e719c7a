//! A gateway's batch and its reply with the keys that are over their limit.

use serde::{Deserialize, Serialize};
use state::codec::CodecError;
use state::lease::{ItemHints, LeaseError, LeaseRequest, LeaseResponse};

use super::draws::LeaseResponseV3;
use super::rate_shares::LeaseRequestV2;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct LeaseRequestV3 {
    pub batch: LeaseRequestV2,
    /// One per item.
    pub hints: Vec<ItemHints>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct LeaseResponseV4 {
    pub reply: LeaseResponseV3,
    /// [`state::lease::Granted::rejected_ago_ns`] of each item.
    pub rejected_ago_ns: Vec<Option<u64>>,
}

impl From<LeaseRequest> for LeaseRequestV3 {
    fn from(request: LeaseRequest) -> Self {
        let hints = request.items.iter().map(|item| item.hints).collect();
        Self { batch: request.into(), hints }
    }
}

impl TryFrom<LeaseRequestV3> for LeaseRequest {
    type Error = CodecError;

    fn try_from(request: LeaseRequestV3) -> Result<Self, CodecError> {
        let mut batch = Self::try_from(request.batch)?;
        for (item, hints) in batch.items.iter_mut().zip(request.hints) {
            item.hints = hints;
        }
        Ok(batch)
    }
}

impl From<Result<LeaseResponse, LeaseError>> for LeaseResponseV4 {
    fn from(response: Result<LeaseResponse, LeaseError>) -> Self {
        let items = response.iter().flat_map(|reply| &reply.items);
        let rejected_ago_ns = items.map(|item| item.rejected_ago_ns).collect();
        Self { reply: response.into(), rejected_ago_ns }
    }
}

impl From<LeaseResponseV4> for Result<LeaseResponse, LeaseError> {
    fn from(response: LeaseResponseV4) -> Self {
        let mut reply = Self::from(response.reply)?;
        for (item, rejected_ago_ns) in reply.items.iter_mut().zip(response.rejected_ago_ns) {
            item.rejected_ago_ns = rejected_ago_ns;
        }
        Ok(reply)
    }
}
