//! A limit as the `RateLimit-Policy` header describes it.

use std::borrow::Cow;

use bytes::BytesMut;
use config::amount::Unit;
use config::quota::Limit;

use super::{SECOND_NS, parameter};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Policy {
    Rate {
        limit: Limit,
        unit: Unit,
    },
    /// Prepaid credit has no period.
    Calendar {
        limit: u64,
        period_s: Option<u64>,
        unit: Unit,
    },
    Concurrency {
        limit: u64,
    },
}

impl Policy {
    pub(super) fn unit(self) -> Unit {
        match self {
            Self::Rate { unit, .. } | Self::Calendar { unit, .. } => unit,
            Self::Concurrency { .. } => Unit::Requests,
        }
    }

    /// The value of the `qu` parameter. `None`: requests, which is the default.
    pub(super) fn unit_name(self) -> Option<Cow<'static, str>> {
        match (self, self.unit()) {
            (Self::Concurrency { .. }, _) => Some("concurrent-requests".into()),
            (_, Unit::Requests) => None,
            (_, Unit::Tokens) => Some("tokens".into()),
            (_, Unit::Money(currency)) => Some(format!("micro-{}", currency.as_str()).into()),
        }
    }

    pub(super) fn amount(self) -> u64 {
        match self {
            Self::Rate { limit, .. } => limit.tokens,
            Self::Calendar { limit, .. } | Self::Concurrency { limit } => limit,
        }
    }

    pub(super) fn write(self, text: &mut BytesMut) {
        match self {
            Self::Rate { limit, .. } => {
                let rate = AnnouncedRate::of(limit);
                parameter(text, ";q=", rate.tokens);
                parameter(text, ";w=", rate.window_s);
                if limit.burst != rate.tokens {
                    parameter(text, ";quorumgate-burst=", limit.burst);
                }
            }
            Self::Calendar { limit, period_s, .. } => {
                parameter(text, ";q=", limit);
                if let Some(period_s) = period_s {
                    parameter(text, ";w=", period_s);
                }
            }
            Self::Concurrency { limit } => parameter(text, ";q=", limit),
        }

        if let Some(unit) = self.unit_name() {
            text.extend_from_slice(format!(";qu=\"{unit}\"").as_bytes());
        }
    }
}

/// The sustained rate of a limit, over a window of whole seconds.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct AnnouncedRate {
    pub(super) tokens: u64,
    pub(super) window_s: u64,
}

impl AnnouncedRate {
    pub(super) fn of(limit: Limit) -> Self {
        let (tokens, per_ns) = match limit.at_most() {
            // Without the margin for clock drift, which would make the window a thousand times as long.
            Some(bound) => (bound.tokens - limit.burst, bound.width_ns),
            None => (limit.tokens, limit.per_ns),
        };

        // Scale to the shortest window of whole seconds: 1 per 700 ms becomes 10 per 7 s.
        let common_ns = gcd(per_ns, SECOND_NS);
        Self { tokens: tokens.saturating_mul(SECOND_NS / common_ns), window_s: (per_ns / common_ns).max(1) }
    }
}

fn gcd(a: u64, b: u64) -> u64 {
    if b == 0 { a } else { gcd(b, a % b) }
}
