//! Snapshot parts for rate shares.

use serde::{Deserialize, Serialize};

use super::ledger::{LimitV1, amount, limit};
use crate::ids::{ClusterTime, Key};
use crate::ledger::Ledger;
use crate::rate_shares::{RateShare, ShareGroup};
use crate::snapshot::{PART_MAX, in_parts};

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum SharePartV1 {
    /// At most `PART_MAX` groups, each with its expiry.
    Groups(Vec<(ShareGroup, ClusterTime)>),
    /// The shares of at most `PART_MAX` buckets.
    Shares(Vec<(Key, Vec<RateShareV1>)>),
}

/// Group, parts, rate and burst, expiry.
type RateShareV1 = (ShareGroup, u8, LimitV1, ClusterTime);

pub(crate) fn parts(ledger: &Ledger) -> impl Iterator<Item = SharePartV1> {
    let groups = ledger.share_groups.0.iter().map(|(group, exp)| (*group, *exp));
    let stored = |share: &RateShare| (share.group, share.parts, amount(&share.limit), share.exp);
    let shared = ledger.pages.iter().filter(|(_, bucket)| !bucket.shares.is_empty());
    let shares = shared.map(move |(key, bucket)| (*key, bucket.shares.iter().map(stored).collect()));
    in_parts(groups, PART_MAX)
        .map(SharePartV1::Groups)
        .chain(in_parts(shares, PART_MAX).map(SharePartV1::Shares))
}

/// The caller's digest check detects shares without a bucket.
pub(crate) fn restore(ledger: &mut Ledger, part: SharePartV1) {
    match part {
        SharePartV1::Groups(groups) => ledger.share_groups.0.extend(groups),
        SharePartV1::Shares(buckets) => {
            let share = |(group, parts, amount, exp)| RateShare { group, parts, limit: limit(amount), exp };
            for (key, shares) in buckets {
                let Some(mut bucket) = ledger.pages.get(&key).cloned() else { continue };
                bucket.shares = shares.into_iter().map(share).collect();
                ledger.pages.set(key, bucket);
            }
        }
    }
}
