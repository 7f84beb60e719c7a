//! A gateway's batch and its reply with their rate shares.

use config::quota::Limit;
use serde::{Deserialize, Serialize};
use state::codec::CodecError;
use state::lease::{LeaseError, LeaseRequest, LeaseResponse, ShareRequest};
use state::rate_shares::{ShareGrant, ShareGroup, ShareOutcome};

use super::quota::{LeaseRequestV1, LeaseResponseV1, LimitV1};

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct LeaseRequestV2 {
    pub leases: LeaseRequestV1,
    pub shares: Option<Vec<ShareRequest>>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct LeaseResponseV2 {
    pub leases: LeaseResponseV1,
    /// [`state::lease::Granted::in_shares`] of each item.
    pub in_shares: Vec<u64>,
    pub shares: Option<ShareOutcomeV1>,
}

/// [`ShareOutcome`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ShareOutcomeV1 {
    pub group: ShareGroup,
    pub ttl_ns: u64,
    /// The parts, and the key's limit.
    pub grants: Vec<Option<(u8, LimitV1)>>,
}

impl From<LeaseRequest> for LeaseRequestV2 {
    fn from(request: LeaseRequest) -> Self {
        Self { leases: (&request).into(), shares: request.shares }
    }
}

impl TryFrom<LeaseRequestV2> for LeaseRequest {
    type Error = CodecError;

    fn try_from(request: LeaseRequestV2) -> Result<Self, CodecError> {
        Ok(Self { shares: request.shares, ..request.leases.try_into()? })
    }
}

impl From<Result<LeaseResponse, LeaseError>> for LeaseResponseV2 {
    fn from(response: Result<LeaseResponse, LeaseError>) -> Self {
        let leases = (&response).into();
        let in_shares = response.iter().flat_map(|reply| &reply.items).map(|item| item.in_shares).collect();
        let grant = |ShareGrant { parts, of: Limit { tokens, per_ns, burst } }| {
            (parts, LimitV1 { tokens, per_ns, burst })
        };
        let shares =
            response.ok().and_then(|reply| reply.shares).map(|ShareOutcome { group, ttl_ns, grants }| {
                ShareOutcomeV1 { group, ttl_ns, grants: grants.into_iter().map(|it| it.map(grant)).collect() }
            });
        Self { leases, in_shares, shares }
    }
}

impl From<LeaseResponseV2> for Result<LeaseResponse, LeaseError> {
    fn from(response: LeaseResponseV2) -> Self {
        let mut reply = Self::from(response.leases)?;
        for (item, in_shares) in reply.items.iter_mut().zip(response.in_shares) {
            item.in_shares = in_shares;
        }
        let grant = |(parts, LimitV1 { tokens, per_ns, burst })| ShareGrant {
            parts,
            of: Limit { tokens, per_ns, burst },
        };
        reply.shares = response.shares.map(|ShareOutcomeV1 { group, ttl_ns, grants }| ShareOutcome {
            group,
            ttl_ns,
            grants: grants.into_iter().map(|it| it.map(grant)).collect(),
        });
        Ok(reply)
    }
}
