//! The `RateLimit` and `RateLimit-Policy` headers of draft-ietf-httpapi-ratelimit-headers-10, and the
//! customary `X-RateLimit-*` headers.
//!
//! Their figures are estimates; only the admission decision is exact. An upstream's own limit binds the
//! client as well, so it is listed with ours. Where a header has room for one limit, the most restrictive one
//! is reported.

mod lists;
mod policy;

use std::cmp::Reverse;
use std::fmt::NumBuffer;

use bytes::BytesMut;
use config::amount::Unit;
use config::ids::QuotaName;
use config::quota::{Limit, Mode};
use config::response::{RateLimitHeaders, ResetFormat};
use http::header::{HeaderMap, HeaderName, HeaderValue};
use message::header_values;
use message::rejection::Rejection;
use quota::QuotaStatus;
use quota::accounts::{AccountRule, AccountStatus, Included};
use router::RouteRule;
use router::charging::settlement::Settlement;
use smallvec::SmallVec;
use world::UnixMs;

use self::policy::{AnnouncedRate, Policy};

/// The names of [`Limits::lists`].
pub const LIST_NAMES: [&str; 2] = ["ratelimit", "ratelimit-policy"];
const RATE_LIMIT: HeaderName = HeaderName::from_static(LIST_NAMES[0]);
const RATE_LIMIT_POLICY: HeaderName = HeaderName::from_static(LIST_NAMES[1]);
const X_LIMIT: HeaderName = HeaderName::from_static("x-ratelimit-limit");
const X_REMAINING: HeaderName = HeaderName::from_static("x-ratelimit-remaining");
const X_RESET: HeaderName = HeaderName::from_static("x-ratelimit-reset");
const X_UNIT: HeaderName = HeaderName::from_static("x-ratelimit-unit");
const X_INCLUDED: HeaderName = HeaderName::from_static("x-ratelimit-included");
const X_INCLUDED_REMAINING: HeaderName = HeaderName::from_static("x-ratelimit-included-remaining");
/// The parameter for the included amount of a soft limit, and for what remains of it.
const INCLUDED: &str = ";quorumgate-included=";
const SECOND_NS: u64 = 1_000_000_000;
/// The largest integer of a structured field (RFC 9651).
const INTEGER_MAX: u64 = 999_999_999_999_999;

/// The limits that a response advertises. Shadow and unlimited quotas are not among them.
#[derive(Debug, Default)]
pub struct Limits<'q>(SmallVec<Advertised<'q>, 4>);

/// Amounts of money are in millionths: the headers have only integers, and billionths would not fit them.
#[derive(Clone, Copy, Debug)]
struct Advertised<'q> {
    name: &'q QuotaName,
    /// The quota that the request was charged to. `name` may be its overflow.
    charged: &'q QuotaName,
    policy: Policy,
    left: u64,
    included: Option<Included>,
    /// Seconds until the period ends, or until an empty bucket has a token again.
    reset_s: Option<u64>,
    /// Whether it has rejected the request.
    is_violated: bool,
}

/// One limit, with the figures of the headers. Amounts of money are in millionths.
#[derive(Clone, Copy, Debug)]
pub struct LimitState {
    pub unit: Unit,
    /// Per window.
    pub limit: u64,
    /// `None`: the limit does not renew.
    pub window_s: Option<u64>,
    pub remaining: u64,
    /// Set for a soft limit.
    pub included: Option<Included>,
    /// Seconds until the period ends, a bucket is full, or an empty one has a token again.
    pub reset_s: Option<u64>,
}

impl LimitState {
    /// False for a soft limit with `up_to: unlimited`.
    pub fn is_bounded(&self) -> bool {
        self.included.is_none() || self.limit != INTEGER_MAX
    }
}

impl<'q> Limits<'q> {
    /// Adds the quotas that have admitted the request, and those that have rejected it.
    pub fn add_all(
        &mut self,
        rule: &RouteRule,
        buckets: &'q [QuotaStatus],
        settlement: Option<&'q Settlement>,
        rejection: Option<&'q Rejection>,
    ) {
        for status in buckets {
            self.add_bucket(status, rule.unit_of(&status.quota), false);
        }
        if let Some(settlement) = settlement {
            for (charged, (account, status)) in settlement.account_statuses() {
                self.add_account(charged, account, status, false);
            }
        }

        match rejection {
            Some(Rejection::OverQuota { violated, .. }) => {
                for violation in violated {
                    self.add_bucket(&violation.status, rule.unit_of(&violation.status.quota), true);
                }
            }
            Some(Rejection::Account(rejection)) if rejection.is_over_limit() => {
                for violation in &rejection.violations {
                    self.add_account(&violation.rule.name, &violation.rule, violation.status, true);
                    if let Some((credit, status)) = violation.credit() {
                        self.add_account(&credit.name, credit, status, false);
                    }
                }
            }
            _ => {}
        }
    }

    fn add_bucket(&mut self, status: &'q QuotaStatus, unit: Unit, is_violated: bool) {
        self.0.push(Advertised {
            name: &status.quota.name,
            charged: &status.quota.name,
            policy: Policy::Rate { limit: status.limit, unit },
            left: status.left,
            included: None,
            reset_s: if status.left == 0 { Some(status.reset_s.max(1)) } else { None },
            is_violated,
        });
    }

    fn add_account(
        &mut self,
        charged: &'q QuotaName,
        rule: &'q AccountRule,
        status: AccountStatus,
        is_violated: bool,
    ) {
        let is_unlimited = status.limit.is_none() && status.included.is_none();
        if rule.mode != Mode::Enforce || is_unlimited {
            return;
        }

        // Money is counted in billionths, and advertised in millionths.
        let scale = |amount: u64| if rule.unit.is_money() { amount / 1_000 } else { amount };
        let (limit, left) = match status.limit {
            Some(limit) => (scale(limit), scale(status.remaining)),
            // The headers have no value for `up_to: unlimited`.
            None => (INTEGER_MAX, INTEGER_MAX),
        };
        let included =
            status.included.map(|it| Included { limit: scale(it.limit), remaining: scale(it.remaining) });

        let policy = if rule.is_concurrency {
            Policy::Concurrency { limit }
        } else {
            Policy::Calendar { limit, period_s: status.period_s, unit: rule.unit }
        };
        let reset_s = status.reset_s.map(|seconds| seconds.max(1));
        self.0.push(Advertised { name: &rule.name, charged, policy, left, included, reset_s, is_violated });
    }

    /// The name and state of a quota, or of its overflow if that pays. `None`: the quota is not advertised.
    pub fn state_of(&self, quota: &QuotaName) -> Option<(&'q QuotaName, LimitState)> {
        let Advertised { name, policy, left, included, reset_s, .. } =
            *self.0.iter().find(|limit| limit.charged == quota)?;

        let (limit, window_s, reset_s) = match policy {
            Policy::Rate { limit, .. } => {
                let rate = AnnouncedRate::of(limit);
                (rate.tokens, Some(rate.window_s), reset_s.or_else(|| Some(refill_s(limit, left))))
            }
            Policy::Calendar { limit, period_s, .. } => (limit, period_s, reset_s),
            Policy::Concurrency { limit } => (limit, None, reset_s),
        };
        Some((name, LimitState { unit: policy.unit(), limit, window_s, remaining: left, included, reset_s }))
    }

    /// Writes the headers that `settings` enables.
    pub fn write(&self, headers: &mut HeaderMap, settings: RateLimitHeaders, now: impl FnOnce() -> UnixMs) {
        if settings.ratelimit {
            self.add_lists(headers);
        }
        if !settings.x_ratelimit {
            return;
        }

        let Some(tightest) = self.tightest() else { return };
        if matches!(tightest.policy, Policy::Concurrency { .. }) && !tightest.is_violated {
            // A client would mistake the number of free slots for the number of requests that it has left.
            return;
        }

        let origin_s = match settings.reset {
            ResetFormat::Seconds => 0,
            ResetFormat::Timestamp => now().0.div_ceil(1_000),
        };
        add_x_headers(headers, tightest, origin_s);
    }

    /// The values of `RateLimit` and `RateLimit-Policy`. `None`: no limit is advertised.
    pub fn lists(&self) -> Option<[HeaderValue; 2]> {
        (!self.0.is_empty()).then(|| lists::values(&self.0))
    }

    fn tightest(&self) -> Option<&Advertised<'q>> {
        self.0.iter().min_by_key(|limit| limit.slack())
    }

    /// Adds `RateLimit` and `RateLimit-Policy`, merged with those that the upstream has sent.
    fn add_lists(&self, headers: &mut HeaderMap) {
        let Some([states, policies]) = self.lists() else { return };

        let has_upstream_states = headers.append(RATE_LIMIT, states);
        if has_upstream_states {
            let mut lines: Vec<HeaderValue> = headers.get_all(RATE_LIMIT).iter().cloned().collect();
            // The upstream may use the older format, `limit=10, remaining=0, reset=30`.
            if let Some(upstream_left) = remaining_of_dictionary(&lines[0])
                && let Some(tightest) = self.tightest()
            {
                // The two formats cannot be merged, so only the side with the tighter limit is reported.
                let ours = lines.split_off(lines.len() - 1);
                if upstream_left <= tightest.left {
                    return join(headers, RATE_LIMIT, lines);
                }
                lines = ours;
                headers.remove(RATE_LIMIT_POLICY);
            }
            join(headers, RATE_LIMIT, lines);
        }

        let has_upstream_policies = headers.append(RATE_LIMIT_POLICY, policies);
        if has_upstream_policies {
            let lines = headers.get_all(RATE_LIMIT_POLICY).iter().cloned().collect();
            join(headers, RATE_LIMIT_POLICY, lines);
        }
    }
}

impl Advertised<'_> {
    /// Orders limits from the most to the least restrictive. Amounts of different units cannot be compared,
    /// so requests come first unless another limit is used up.
    fn slack(&self) -> impl Ord + use<> {
        let is_concurrency = matches!(self.policy, Policy::Concurrency { .. });
        (
            !self.is_violated,
            is_concurrency,
            self.left > 0,
            self.policy.unit(),
            self.left,
            Reverse(self.reset_s),
        )
    }
}

/// The remaining count of draft 7's `limit=10, remaining=0, reset=30`, which cannot be merged with a list.
fn remaining_of_dictionary(value: &HeaderValue) -> Option<u64> {
    value.to_str().ok()?.split(',').find_map(|member| member.trim().strip_prefix("remaining=")?.parse().ok())
}

/// Sets a header to the upstream's list and ours. The result is one line, because many clients read only one.
fn join(headers: &mut HeaderMap, name: HeaderName, lines: Vec<HeaderValue>) {
    let lists: Vec<&[u8]> = lines.iter().map(HeaderValue::as_bytes).filter(|list| !list.is_empty()).collect();
    let joined = HeaderValue::from_bytes(&lists.join(b", ".as_slice()));
    headers.insert(name, joined.expect("joined header values are valid"));
}

/// - `prefix`: `;name=`.
fn parameter(text: &mut BytesMut, prefix: &str, value: u64) {
    text.extend_from_slice(prefix.as_bytes());
    text.extend_from_slice(value.min(INTEGER_MAX).format_into(&mut NumBuffer::new()).as_bytes());
}

/// `origin_s` is added to the seconds until the reset.
fn add_x_headers(headers: &mut HeaderMap, advertised: &Advertised<'_>, origin_s: u64) {
    let Advertised { policy, left, reset_s, .. } = *advertised;
    let (limit, remaining, reset_s) = match policy {
        Policy::Rate { limit, .. } => {
            let tokens = AnnouncedRate::of(limit).tokens;
            (tokens, left.min(tokens), reset_s.or_else(|| Some(refill_s(limit, left))))
        }
        Policy::Calendar { limit, .. } | Policy::Concurrency { limit } => (limit, left, reset_s),
    };

    // Keep the upstream's headers if its limit is tighter, or if both limits are used up.
    let upstream = headers.get(X_REMAINING).and_then(|value| value.to_str().ok()?.parse::<u64>().ok());
    if upstream.is_some_and(|upstream| upstream < remaining || (upstream == 0 && left == 0)) {
        return;
    }

    headers.insert(X_LIMIT, limit.into());
    headers.insert(X_REMAINING, remaining.into());
    match reset_s {
        Some(reset_s) => headers.insert(X_RESET, origin_s.saturating_add(reset_s).into()),
        None => headers.remove(X_RESET),
    };
    if let Some(included) = advertised.included {
        headers.insert(X_INCLUDED, included.limit.into());
        headers.insert(X_INCLUDED_REMAINING, included.remaining.into());
    }
    if let Some(unit) = policy.unit_name().and_then(header_values::display) {
        headers.insert(X_UNIT, unit);
    }
}

/// Seconds until a bucket is full, rounded up.
fn refill_s(limit: Limit, left: u64) -> u64 {
    let missing = u128::from(limit.burst.saturating_sub(left));
    let seconds = (missing * u128::from(limit.per_ns))
        .div_ceil(u128::from(limit.tokens.max(1)) * u128::from(SECOND_NS));
    u64::try_from(seconds).unwrap_or(u64::MAX)
}

#[cfg(test)]
pub(super) mod tests {
    use std::sync::Arc;

    use config::ids::QuotaName;
    use config::quota::OnQuorumLoss;
    use config::units::AtMost;
    use quota::QuotaRule;
    use state::ids::LimitId;

    use super::*;

    pub(in crate::response) fn standing(name: &str, limit: Limit, left: u64, reset_s: u64) -> QuotaStatus {
        let name = QuotaName::parse(name).expect("a valid name");
        QuotaStatus {
            quota: Arc::new(QuotaRule {
                name,
                limit_id: LimitId(1),
                wait: None,
                on_quorum_loss: OnQuorumLoss::Deny,
                limit,
                counts: Default::default(),
            }),
            limit,
            left,
            reset_s,
        }
    }

    const PER_MINUTE: Limit = Limit { tokens: 60, per_ns: 60 * SECOND_NS, burst: 60 };
    const ONLY_X: RateLimitHeaders =
        RateLimitHeaders { ratelimit: false, x_ratelimit: true, reset: ResetFormat::Seconds };

    fn added(
        upstream: &[(&'static str, &str)],
        quotas: &[QuotaStatus],
        settings: RateLimitHeaders,
    ) -> HeaderMap {
        let mut headers = HeaderMap::new();
        for (name, value) in upstream {
            headers.append(*name, value.parse().expect("a header value"));
        }
        let mut limits = Limits::default();
        quotas.iter().for_each(|status| limits.add_bucket(status, Unit::Requests, false));
        limits.write(&mut headers, settings, || UnixMs(1_700_000_000_000));
        headers
    }

    #[test]
    fn the_headers_name_every_quota_that_was_charged() {
        // given a quota with tokens left and one without
        let small_burst = Limit { tokens: 100, per_ns: SECOND_NS, burst: 20 };
        let quotas = [standing("per-tenant", PER_MINUTE, 59, 0), standing("all", small_burst, 0, 2)];
        let headers = added(&[], &quotas, RateLimitHeaders::default());
        // then both are listed, with a reset time only for the exhausted one
        assert_eq!(headers[RATE_LIMIT], r#""per-tenant";r=59, "all";r=0;t=2"#);
        assert_eq!(
            headers[RATE_LIMIT_POLICY],
            r#""per-tenant";q=60;w=60, "all";q=100;w=1;quorumgate-burst=20"#
        );
        assert_eq!(headers.len(), 2);
    }

    #[test]
    fn the_policy_is_the_sustained_rate() {
        let at_most = Limit::from_at_most(AtMost { tokens: 10, width_ns: 3_600 * SECOND_NS }, Some(4));
        for (limit, tokens, window_s) in [
            (Limit { tokens: 5, per_ns: SECOND_NS / 10, burst: 5 }, 50, 1),
            (Limit { tokens: 1, per_ns: 700_000_000, burst: 3 }, 10, 7),
            (Limit { tokens: 20, per_ns: SECOND_NS, burst: 40 }, 20, 1),
            (at_most.expect("a valid limit"), 6, 3_600),
        ] {
            assert_eq!(AnnouncedRate::of(limit), AnnouncedRate { tokens, window_s });
        }
    }

    #[test]
    fn the_limits_of_the_upstream_stay_in_the_lists() {
        let upstream = [
            ("ratelimit", r#""a";r=0;t=9"#),
            ("ratelimit", "b;r=1"),
            ("ratelimit-policy", r#""a";q=3;w=10"#),
        ];
        let headers = added(&upstream, &[standing("ours", PER_MINUTE, 7, 0)], RateLimitHeaders::default());
        assert_eq!(headers[RATE_LIMIT], r#""a";r=0;t=9, b;r=1, "ours";r=7"#);
        assert_eq!(headers[RATE_LIMIT_POLICY], r#""a";q=3;w=10, "ours";q=60;w=60"#);
        assert_eq!(headers.len(), 2);
    }

    #[test]
    fn of_limits_that_cannot_be_merged_the_tighter_one_is_reported() {
        let both = RateLimitHeaders { ratelimit: true, ..ONLY_X };
        let upstream = [("ratelimit", "limit=10, remaining=5, reset=30"), ("x-ratelimit-remaining", "5")];
        let theirs = added(&upstream, &[standing("ours", PER_MINUTE, 7, 0)], both);
        assert_eq!(theirs, added(&upstream, &[], both));
        let ours = added(&upstream, &[standing("ours", PER_MINUTE, 4, 0)], both);
        assert_eq!(ours[RATE_LIMIT], r#""ours";r=4"#);
        assert_eq!(ours[X_REMAINING], "4");
    }

    #[test]
    fn x_ratelimit_describes_the_quota_with_the_fewest_tokens_left() {
        let plenty = standing("plenty", Limit { tokens: 1_000, per_ns: SECOND_NS, burst: 1_000 }, 999, 0);
        let timestamp = RateLimitHeaders { reset: ResetFormat::Timestamp, ..ONLY_X };
        for (left, reset_s, settings, expected) in [
            (45, 0, ONLY_X, ["60", "45", "15"]),
            (0, 1, ONLY_X, ["60", "0", "1"]),
            (45, 0, timestamp, ["60", "45", "1700000015"]),
        ] {
            let headers =
                added(&[], &[plenty.clone(), standing("tight", PER_MINUTE, left, reset_s)], settings);
            assert_eq!([X_LIMIT, X_REMAINING, X_RESET].map(|name| headers[name].clone()), expected);
            assert_eq!(headers.len(), 3);
        }
    }
}
