//! What the leader remembers of keys that are over their limit: their last 429, and which gateway is next.

use world::MonoNs;

use super::Demands;
use crate::ids::{ClusterTime, Key, SessionId, Tokens};
use crate::lease::LeaseRequestItem;
use crate::times::{OVER_LIMIT_FOR, TICK, ns};

/// A gateway keeps its turn for this long after an unfilled top-up. The batches of a distant gateway miss the
/// entry of the tick, so without its turn the leader's own node would get every token.
const TURN_KEPT_NS: u64 = 5 * ns(TICK);

/// One gateway's part in one key.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct OverLimitReport {
    rejected_at: Option<ClusterTime>,
    /// Its last item was a top-up, which is not filled.
    wants_top_up: bool,
    decided_at: MonoNs,
    granted_at: MonoNs,
}

/// A gateway's place among those that share the tokens of a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct TopUpTurn {
    /// Including this one.
    gateways: u64,
    /// Those whose last grant is older.
    ahead: u64,
}

impl TopUpTurn {
    /// An equal part. Of 5 tokens for three gateways, the first two get 2 each, and the last gets 1.
    pub fn part_of(self, tokens: Tokens) -> Tokens {
        tokens / self.gateways + u64::from(self.ahead < tokens % self.gateways)
    }
}

impl Demands {
    /// Records the hints of an item. Call [`Demands::record`] first.
    pub fn record_over_limit(&mut self, session: SessionId, item: &LeaseRequestItem) {
        let Some(report) = self.report_mut(item.key, session) else { return };
        report.over_limit.rejected_at = item.hints.rejected_at;
        report.over_limit.wants_top_up = item.is_top_up();
    }

    /// The age of the key's last 429 at any gateway, if that keeps the key over its limit.
    pub fn rejected_ago_ns(&self, key: Key, stamp: ClusterTime) -> Option<u64> {
        let last = self.keys.get(&key)?.values().filter_map(|report| report.over_limit.rejected_at).max()?;
        Some(stamp.0.saturating_sub(last.0)).filter(|age_ns| *age_ns < ns(OVER_LIMIT_FOR))
    }

    /// The session's place among the gateways that want a top-up, and have not had theirs in this entry.
    pub fn top_up_turn(&self, key: Key, session: SessionId, now: MonoNs) -> TopUpTurn {
        let mut turn = TopUpTurn { gateways: 1, ahead: 0 };
        let Some(reports) = self.keys.get(&key) else { return turn };
        let own_grant_at = reports.get(&session).map_or(now, |report| report.over_limit.granted_at);

        for (other, report) in reports {
            let OverLimitReport { wants_top_up, decided_at, granted_at, .. } = report.over_limit;
            if *other != session && wants_top_up && decided_at < now && now.since(report.at) < TURN_KEPT_NS {
                turn.gateways += 1;
                turn.ahead += u64::from(granted_at < own_grant_at);
            }
        }
        turn
    }

    /// Records the decision on an item.
    pub fn record_grant(&mut self, session: SessionId, item: &LeaseRequestItem, grant: Tokens, now: MonoNs) {
        let Some(report) = self.report_mut(item.key, session) else { return };
        report.over_limit.wants_top_up &= item.held.saturating_add(grant) < item.want;
        report.over_limit.decided_at = now;
        if grant > 0 {
            report.over_limit.granted_at = now;
        }
    }
}
