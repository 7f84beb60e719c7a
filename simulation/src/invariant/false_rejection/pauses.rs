//! The tokens that a tenant can rely on after a pause, without any margin.
//!
//! A tenant under `100/s` pauses for 0.7 s. Its next 57 requests are then served, even right after a 429, and
//! wherever it sends them. After 5 s, it has its whole burst. The margin of a reference bucket would hide a node
//! that does not wait for the tokens of other nodes' leases.

use super::least_level::Spend;
use super::margin::Margin;
use crate::machine::clock::TrueNs;

/// A time without a request of a bucket.
#[derive(Clone, Copy)]
pub struct Pause {
    pub from: TrueNs,
    until: TrueNs,
    /// What the bucket certainly has at the end.
    tokens: u64,
    /// The tokens of all requests before it.
    requested: u64,
}

pub struct Pauses {
    /// In order, and only those that leave tokens.
    pauses: Vec<Pause>,
    /// The start of each request in order, with the tokens of all requests until then.
    requested: Vec<(TrueNs, u64)>,
}

impl Pauses {
    /// The bucket has the limit of `margin` since `from`. `is_full` tells whether it was full then.
    pub fn new(requests: &[Spend], margin: Margin<'_>, from: TrueNs, is_full: bool) -> Self {
        let mut requests = requests.to_vec();
        requests.sort_by_key(|request| request.earliest);

        let mut all = Self { pauses: Vec::new(), requested: Vec::new() };
        let mut idle_from = from;
        let mut requested = 0;
        for request in requests {
            let tokens = if is_full && requested == 0 {
                margin.limit.burst
            } else {
                margin.after_pause(request.earliest.saturating_sub(idle_from))
            };
            if tokens > 0 {
                all.pauses.push(Pause { from: idle_from, until: request.earliest, tokens, requested });
            }

            idle_from = idle_from.max(request.latest);
            requested += request.tokens;
            all.requested.push((request.earliest, requested));
        }
        all
    }

    /// The last pause before a request, and what is left of its tokens once all requests until `ended` are paid.
    /// `None` if they may be spent.
    pub fn left(&self, sent: TrueNs, ended: TrueNs) -> Option<(Pause, u64)> {
        let pause = *self.pauses[..self.pauses.partition_point(|it| it.until <= sent)].last()?;
        let (_, requested) =
            self.requested[..self.requested.partition_point(|(at, _)| *at <= ended)].last()?;
        Some((pause, pause.tokens.checked_sub(requested - pause.requested)?))
    }
}
