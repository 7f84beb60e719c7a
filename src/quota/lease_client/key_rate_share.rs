//! When this node requests and returns the rate share of one key (docs/internals/rate-shares.md).
//!
//! A key begins with draws. If its demand over a window is well below its limit, the node requests a share.

use std::time::Duration;

use config::quota::Limit;
use state::ids::{Key, Tokens};
use state::lease::ShareRequest;
use state::rate_shares::{PARTS, SHARED_PARTS_MAX, ShareGrant, share_limit};
use world::{BootNs, HISTORY};

use crate::draws::BUSY_DRAWS;
use crate::entry::Entry;

/// Demand is measured over at least this time.
const WINDOW: Duration = Duration::from_secs(2);
/// The wait after a denied or returned share doubles from [`WINDOW`] up to this, for a key that does better
/// with leases.
const BACKOFF_MAX: Duration = Duration::from_secs(32);
/// An unused share is kept this long. Getting it back would take seconds of draws, and two log items.
const IDLE_MAX: Duration = Duration::from_secs(30);
/// The preferred size for a low demand, whose random peaks are far above its average. Three nodes can each
/// have this.
const PARTS_USUAL: u8 = 5;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Status {
    /// The ledger has no share of this node.
    None,
    /// The ledger may have one, which this node does not spend. The item is repeated until it gets a reply.
    Pending {
        spent: Tokens,
        parts_min: u8,
        parts_max: u8,
    },
    Held {
        grant: ShareGrant,
        since: BootNs,
    },
}

#[derive(Debug)]
pub(crate) struct KeyRateShare {
    status: Status,
    window_start: BootNs,
    /// Tokens requested in the window, whatever paid for them.
    demand: Tokens,
    /// The part of `demand` that the share did not pay.
    uncovered_demand: Tokens,
    /// A lease was needed in the window.
    has_leased: bool,
    last_used: BootNs,
    request_from: BootNs,
    backoff: Duration,
}

impl KeyRateShare {
    pub fn new(now: BootNs) -> Self {
        Self {
            status: Status::None,
            window_start: now,
            demand: 0,
            has_leased: false,
            last_used: now,
            uncovered_demand: 0,
            request_from: now,
            backoff: WINDOW,
        }
    }

    /// Whether the ledger may have a share of this node.
    pub fn is_outstanding(&self) -> bool {
        self.status != Status::None
    }

    /// The limit that the held share is a part of.
    pub fn limit(&self) -> Option<Limit> {
        match self.status {
            Status::Held { grant, .. } => Some(grant.of),
            Status::None | Status::Pending { .. } => None,
        }
    }

    /// When the window is next reviewed: at a whole second, so that many keys share one timer and one batch.
    pub fn next_review(&self) -> BootNs {
        BootNs(self.window_start.plus(WINDOW).0.next_multiple_of(1_000_000_000))
    }

    /// Records the tokens that the share has paid, and those that were requested beside it.
    pub fn record(&mut self, from_rate_share: Tokens, others: Tokens, now: BootNs) {
        self.demand += from_rate_share + others;
        self.uncovered_demand += others;
        if from_rate_share > 0 {
            self.last_used = now;
        }
    }

    pub fn on_lease(&mut self) {
        self.has_leased = true;
    }

    /// At the end of a window, decides whether to request or return the share.
    ///
    /// - `is_eligible`: the key is in use, and its bucket has plenty of tokens.
    pub fn review(&mut self, entry: &Entry, is_eligible: bool, gateways: u64, now: BootNs) {
        if now < self.window_start.plus(WINDOW) {
            return;
        }

        let limit = entry.limit();
        // A rate share is sized in parts, which are 32nds of the limit. It must cover 150 % of the demand,
        // and preferably covers 250 %.
        let parts_min = self.parts_for(150, &limit, now);
        let needs_more = self.has_leased || self.uncovered_demand >= BUSY_DRAWS.into();

        match self.status {
            Status::None if is_eligible && needs_more && now >= self.request_from => {
                let parts_per_node = SHARED_PARTS_MAX / u8::try_from(gateways).unwrap_or(u8::MAX);
                let parts_max =
                    self.parts_for(250, &limit, now).clamp(parts_per_node.min(PARTS_USUAL), SHARED_PARTS_MAX);
                // The request is made only if the limit allows a rate share of that size.
                if share_limit(&limit, parts_min).is_some() {
                    self.status = Status::Pending { spent: 0, parts_min, parts_max };
                }
            }
            Status::Held { grant, since } => {
                let in_use = Duration::from_nanos(self.last_used.since(since));
                // A share that has lasted this long suits the key, so the next one may be requested soon.
                if in_use >= BACKOFF_MAX {
                    self.backoff = WINDOW;
                }

                let is_idle = now >= self.last_used.plus(IDLE_MAX);
                let is_too_small = needs_more && parts_min > grant.parts;
                // A share is not resized. It is returned, and a later review can request a larger one.
                if is_idle || is_too_small {
                    self.close(entry, now);
                }
            }
            Status::None | Status::Pending { .. } => {}
        }

        self.begin_window(now);
    }

    /// The parts whose rate is `percent` of the window's demand, rounded up. Under a limit of 320/s, each of
    /// the 32 parts is 10/s, so 150 % of a demand of 20/s takes 3 parts.
    fn parts_for(&self, percent: u8, limit: &Limit, now: BootNs) -> u8 {
        let wanted = (u128::from(self.demand) * u128::from(percent) * u128::from(PARTS))
            .saturating_mul(limit.per_ns.into());
        let refilled = (u128::from(now.since(self.window_start)) * 100).saturating_mul(limit.tokens.into());
        u8::try_from(wanted.div_ceil(refilled.max(1))).unwrap_or(u8::MAX)
    }

    fn begin_window(&mut self, now: BootNs) {
        self.window_start = now;
        self.demand = 0;
        self.uncovered_demand = 0;
        self.has_leased = false;
    }

    /// The key's item for the next batch.
    pub fn request(&self, key: Key) -> Option<ShareRequest> {
        let Status::Pending { spent, parts_min, parts_max } = self.status else { return None };
        Some(ShareRequest { key, spent, parts_min, parts_max })
    }

    /// Handles the reply to [`KeyRateShare::request`].
    pub fn on_reply(&mut self, grant: Option<ShareGrant>, now: BootNs) {
        if let Some(grant) = grant {
            self.status = Status::Held { grant, since: now };
            self.last_used = now;
            self.begin_window(now);
        } else {
            self.status = Status::None;
            self.request_from = now.plus(self.backoff);
            self.backoff = (self.backoff * 2).min(BACKOFF_MAX);
        }
    }

    /// Stops spending a held share, and schedules its return.
    pub fn close(&mut self, entry: &Entry, now: BootNs) {
        if self.limit().is_some() {
            tracing::debug!(target: HISTORY, "rate shares returned");
            self.status = Status::Pending { spent: entry.rate_share.close(now), parts_min: 0, parts_max: 0 };
        }
    }

    /// Drops a share that has expired in the ledger, or will do so.
    pub fn forget(&mut self, entry: &Entry) {
        entry.rate_share.close(BootNs(0));
        entry.rate_share.returned();
        self.status = Status::None;
    }
}
