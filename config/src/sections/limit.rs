//! Rate limits: the token bucket of a quota, and its YAML forms.

use std::fmt;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use serde_json::json;

use crate::findings::{Findings, ValuePath};
use crate::kind::{Kind, Number, text};
use crate::reader::{ConfigValue, Diagnostics, Expected};
use crate::shape::{Key, Presence, Shape};
use crate::units::{AtMost, PER_NS_MAX, Rate, TOKENS_MAX, amount_per_month, show_duration};
use crate::yaml::Value;

/// A token bucket that refills `tokens` every `per_ns`, up to `burst`. Integer arithmetic gives every node
/// the same result.
///
/// In any interval of true length t the cluster admits at most `burst + tokens/per_ns · (1 + ε) · t`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Limit {
    /// Tokens added per `per_ns`, ≥ 1.
    pub tokens: u64,
    /// The refill period in nanoseconds, ≥ 1.
    pub per_ns: u64,
    /// The bucket's size B in tokens, 1 to [`Limit::BURST_MAX`].
    pub burst: u64,
}

impl Limit {
    /// A lease cell counts in 32 bits.
    pub const BURST_MAX: u64 = TOKENS_MAX;
    /// Maximum cost of one request, in tokens.
    pub const COST_MAX: u64 = 1 << 20;
    /// A request for a language model reserves at least its estimate divided by this. It is more than the
    /// bytes per token of any ordinary text.
    pub const ESTIMATE_DIVISOR: u64 = 8;

    /// A bucket with this rate. `burst` defaults to the rate's tokens, so `100/s` admits 100 at once.
    ///
    /// # Errors
    /// [`BadLimit::Burst`] if `burst` is not 1 to [`Limit::BURST_MAX`].
    pub fn from_rate(rate: Rate, burst: Option<u64>) -> Result<Self, BadLimit> {
        let burst = burst.unwrap_or(rate.tokens);
        if !(1..=Self::BURST_MAX).contains(&burst) {
            return Err(BadLimit::Burst { found: burst, max: Self::BURST_MAX });
        }
        Ok(Self { tokens: rate.tokens, per_ns: rate.per_ns, burst })
    }

    /// The bucket that admits at most N = `bound.tokens` in any interval of W = `bound.width_ns`, clock error
    /// included: B + r·(1 + ε)·W = N with ε = 1/1000, so r = (N − B)·1000 / (1001·W). B: `burst`, else N/2
    /// rounded up.
    ///
    /// # Errors
    /// [`BadLimit::AtMostOne`] if N < 2: a bucket holds at least one token, and none would be left for the
    /// rate. [`BadLimit::Burst`] if `burst` is not 1 to N − 1.
    pub fn from_at_most(bound: AtMost, burst: Option<u64>) -> Result<Self, BadLimit> {
        if bound.tokens < 2 {
            return Err(BadLimit::AtMostOne { width_ns: bound.width_ns });
        }
        let burst = burst.unwrap_or(bound.burst_default());
        if !(1..bound.tokens).contains(&burst) {
            return Err(BadLimit::Burst { found: burst, max: bound.tokens - 1 });
        }
        Ok(Self { tokens: (bound.tokens - burst) * 1000, per_ns: bound.width_ns * 1001, burst })
    }

    /// The bound that `from_at_most` would turn into this limit, if there is one.
    pub fn at_most(self) -> Option<AtMost> {
        let made = self.tokens.is_multiple_of(1000) && self.per_ns.is_multiple_of(1001);
        let bound =
            AtMost { tokens: (self.tokens / 1000).checked_add(self.burst)?, width_ns: self.per_ns / 1001 };
        (made && Self::from_at_most(bound, Some(self.burst)) == Ok(self)).then_some(bound)
    }

    /// Whether the numbers are within the bounds on which every computation relies.
    pub fn is_valid(self) -> bool {
        let rate = (1..=Self::BURST_MAX * 1000).contains(&self.tokens);
        let per = (1..=PER_NS_MAX * 2).contains(&self.per_ns) || self.at_most().is_some();
        rate && per && (1..=Self::BURST_MAX).contains(&self.burst)
    }
}

impl Limit {
    /// The shortest configuration syntax for this limit, as JSON.
    pub fn to_json(self) -> serde_json::Value {
        let burst = self.burst;
        let rate = Rate { tokens: self.tokens, per_ns: self.per_ns };
        match self.at_most() {
            Some(bound) if burst == bound.burst_default() => json!({ "at_most": bound.to_string() }),
            Some(bound) => json!({ "at_most": bound.to_string(), "burst": burst }),
            None if burst == self.tokens => json!(rate.to_string()),
            None => json!({ "rate": rate.to_string(), "burst": burst }),
        }
    }
}

/// The shortest configuration syntax: `100/s`, `{rate: 100/s, burst: 50}`, `{at_most: 10 in any 1h}` or
/// `{at_most: 10 in any 1h, burst: 4}`.
impl fmt::Display for Limit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let burst = self.burst;
        let rate = Rate { tokens: self.tokens, per_ns: self.per_ns };
        match self.at_most() {
            Some(bound) if burst == bound.burst_default() => write!(f, "{{at_most: {bound}}}"),
            Some(bound) => write!(f, "{{at_most: {bound}, burst: {burst}}}"),
            None if burst == self.tokens => write!(f, "{rate}"),
            None => write!(f, "{{rate: {rate}, burst: {burst}}}"),
        }
    }
}

/// Why a limit is invalid.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum BadLimit {
    /// The burst is out of range.
    #[error("found burst {found}, expected 1 to {max}")]
    Burst { found: u64, max: u64 },
    /// `1 in any W`, which no token bucket can guarantee.
    #[error("found 1 in any {}, expected 2 or more", show_duration(Duration::from_nanos(*width_ns)))]
    AtMostOne {
        /// W.
        width_ns: u64,
    },
}

/// The forms in which a file writes a limit: `100/s`, `{rate: 100/s, burst: 50}`, `{at_most: 10 in any 1h}`
/// or `{at_most: 10 in any 1h, burst: 4}`.
pub(crate) fn shapes() -> Vec<Shape> {
    let key = |name, about, presence, shape| Key { name, about, presence, shape };
    let keys = vec![
        key("rate", "The refill rate, such as `100/s`.", Presence::OneOf, text(Rate::parse).shape()),
        key(
            "at_most",
            "A strict bound on every interval of the given length, such as `10 in any 1h`.",
            Presence::OneOf,
            text(AtMost::parse).shape(),
        ),
        key(
            "burst",
            "The bucket size: tokens that may be spent at once.",
            Presence::Optional(BURST_DEFAULT),
            BURST.shape(),
        ),
    ];
    vec![text(Rate::parse).shape(), Shape::Section(keys)]
}

/// Validates a limit that was received from another node.
pub(crate) fn check(limit: &Limit, path: &ValuePath<'_>, findings: &mut Findings<'_>) {
    if !limit.is_valid() {
        let found = format!("{} tokens in {} ns, burst {}", limit.tokens, limit.per_ns, limit.burst);
        findings.error(path, found, "a limit within its bounds");
    }
}

pub(crate) const BURST: Number<u64> = Number(1..=Limit::BURST_MAX);
pub(crate) const BURST_DEFAULT: &str = "the rate's count, or half of `at_most`";

/// `burst` is the sibling key of the limit, if any.
pub(crate) fn read(
    value: &ConfigValue<'_>,
    burst: Option<&ConfigValue<'_>>,
    diagnostics: &mut Diagnostics,
) -> Option<Limit> {
    if let Value::Map(_) = value.value() {
        return read_map(value, burst, diagnostics);
    }
    let rate = value.parse(diagnostics, parse_rate)?;
    build(value, burst, diagnostics, |burst| Limit::from_rate(rate, burst))
}

fn read_map(
    value: &ConfigValue<'_>,
    outer_burst: Option<&ConfigValue<'_>>,
    diagnostics: &mut Diagnostics,
) -> Option<Limit> {
    let fields = value.fields(diagnostics, &["rate", "at_most", "burst"])?;
    let inner_burst = fields.get("burst");
    if let (Some(outer_burst), Some(_)) = (outer_burst, inner_burst) {
        outer_burst.report_key(diagnostics, "a second burst", "only one, here or inside `limit`");
    }
    let burst = inner_burst.or(outer_burst);

    match (fields.get("rate"), fields.get("at_most")) {
        (Some(value), None) => {
            let rate = value.parse(diagnostics, parse_rate)?;
            build(value, burst, diagnostics, |burst| Limit::from_rate(rate, burst))
        }
        (None, Some(value)) => {
            let bound = value.parse(diagnostics, AtMost::parse)?;
            build(value, burst, diagnostics, |burst| Limit::from_at_most(bound, burst))
        }
        (rate, _) => {
            let found =
                if rate.is_some() { "both `rate` and `at_most`" } else { "neither `rate` nor `at_most`" };
            value.report_key(diagnostics, found, "exactly one of them");
            None
        }
    }
}

/// Parses a rate. Suggests `at_most` for input such as `10 in any 1h`, and a calendar quota for `1000/month`.
fn parse_rate(text: &str) -> Result<Rate, Expected> {
    Rate::parse(text).map_err(|bad| match (AtMost::parse(text), amount_per_month(text)) {
        (Ok(bound), _) => Expected::from(bad).with_help(format!("write it as {{at_most: {bound}}}")),
        (_, Some(amount)) => Expected::from(bad).with_help(format!(
            "declare a calendar quota, as in {{key: tenant, limit: {amount}, period: month}}; \
             its plans and tenants then give only the amount"
        )),
        _ => bad.into(),
    })
}

fn build(
    value: &ConfigValue<'_>,
    burst: Option<&ConfigValue<'_>>,
    diagnostics: &mut Diagnostics,
    make: impl FnOnce(Option<u64>) -> Result<Limit, BadLimit>,
) -> Option<Limit> {
    let requested = match burst {
        Some(burst) => Some(BURST.read(burst, diagnostics)?),
        None => None,
    };

    match make(requested) {
        Ok(limit) => Some(limit),
        Err(BadLimit::Burst { max, .. }) => {
            burst.unwrap_or(value).report(diagnostics, format!("a burst from 1 to {max}"));
            None
        }
        Err(BadLimit::AtMostOne { width_ns }) => {
            let width = show_duration(Duration::from_nanos(width_ns));
            value.report(diagnostics, "a bound of 2 or more").help = Some(format!(
                "write `1/{width}` with burst 1: it admits one request at once and then one per {width}, \
                 so two requests can be closer than that once"
            ));
            None
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn limit(rate: &str, burst: Option<u64>) -> Limit {
        Limit::from_rate(Rate::parse(rate).unwrap(), burst).unwrap()
    }

    fn at_most(bound: &str, burst: Option<u64>) -> Result<Limit, BadLimit> {
        Limit::from_at_most(AtMost::parse(bound).unwrap(), burst)
    }

    #[test]
    fn the_default_burst_equals_the_rate() {
        assert_eq!(limit("100/s", None), Limit { tokens: 100, per_ns: 1_000_000_000, burst: 100 });
        assert_eq!(limit("100/s", Some(7)).burst, 7);
        assert!(Limit::from_rate(Rate::parse("1/s").unwrap(), Some(1 << 32)).is_err());
        assert!(Limit::from_rate(Rate::parse("1/s").unwrap(), Some(0)).is_err());
    }

    #[test]
    fn at_most_allows_for_clock_drift() {
        // given the bound of the documentation
        let limit = at_most("10 in any 1h", None).unwrap();
        // then B + r·(1+ε)·W is N exactly
        assert_eq!(limit, Limit { tokens: 5_000, per_ns: 3_600_000_000_000 * 1001, burst: 5 });
        // and bounds that no bucket can guarantee are rejected
        assert_eq!(at_most("1 in any 1h", None), Err(BadLimit::AtMostOne { width_ns: 3_600_000_000_000 }));
        assert_eq!(at_most("10 in any 1h", Some(10)), Err(BadLimit::Burst { found: 10, max: 9 }));
        assert!(at_most("4294967295 in any 31d", None).unwrap().is_valid());
    }

    #[test]
    fn a_limit_is_shown_in_its_shortest_form() {
        assert_eq!(limit("100/s", None).to_string(), "100/s");
        assert_eq!(limit("5 per 1m", None).to_string(), "5/min");
        assert_eq!(limit("3/30s", Some(9)).to_string(), "{rate: 3/30s, burst: 9}");
        assert_eq!(at_most("10 in any 1h", None).unwrap().to_string(), "{at_most: 10 in any 1h}");
        assert_eq!(
            at_most("10 in any 1h", Some(4)).unwrap().to_string(),
            "{at_most: 10 in any 1h, burst: 4}"
        );
    }

    proptest! {
        #[test]
        fn at_most_never_exceeds_its_bound(n in 2..=Limit::BURST_MAX, ms in 1..=PER_NS_MAX / 1_000_000) {
            let bound = AtMost { tokens: n, width_ns: ms * 1_000_000 };
            let limit = Limit::from_at_most(bound, None).unwrap();
            // B + r·(1+ε)·W ≤ N, over the common denominator.
            let come = u128::from(limit.tokens) * 1001 * u128::from(bound.width_ns);
            let room = u128::from(n - limit.burst) * 1000 * u128::from(limit.per_ns);
            prop_assert!(come <= room);
            prop_assert!(limit.is_valid());
        }
    }
}
