//! Parsing and formatting of durations, sizes, rates, dates and percentages. All are stored as integers.

mod quantity;

use std::fmt;
use std::time::Duration;

use serde::{Deserialize, Serialize};

pub(crate) use self::quantity::amount_per_month;
use self::quantity::{count, nanoseconds, number};
use crate::date::DateOrTime;

/// A string that is not a valid quantity.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("found {found:?}, expected {expected}{}", help.map_or_default(|help| format!(" ({help})")))]
pub struct BadUnit {
    pub found: String,
    /// A description of valid input.
    pub expected: &'static str,
    /// Why a common form is not accepted.
    pub help: Option<&'static str>,
}

const DURATION_RULE: &str = "a duration such as 250ms, 10s, 5m, 1h or 1d";
const SIZE_RULE: &str = "a size such as 16KiB, 1MiB, 1GiB or a number of bytes";
const RATE_RULE: &str = "a rate such as 100/s, 5/min, 1/h, 3/30s or `5 per 1min`";
const INSTANT_RULE: &str = "a date such as 2026-12-31, or with a time as in 2026-12-31T12:00:00Z";
const PART_RULE: &str = "a percentage such as 10%, 0.5% or 100%, with at most four decimal places";
const AT_MOST_RULE: &str = "a bound such as `10 in any 1h`";

const MS_NS: u64 = 1_000_000;
const SECOND_NS: u64 = 1_000_000_000;
/// The most tokens of a rate, a bound or a burst: a lease cell counts in 32 bits.
pub(crate) const TOKENS_MAX: u64 = u32::MAX as u64;
/// The longest period of a quota.
pub const PER_NS_MAX: u64 = 31 * 86_400 * SECOND_NS;

/// Longest first, for formatting. Minutes print as `m` in a duration and `min` in a rate; both parse in
/// either.
const TIMES: [(&str, u64); 6] = [
    ("d", 86_400 * SECOND_NS),
    ("h", 3_600 * SECOND_NS),
    ("m", 60 * SECOND_NS),
    ("min", 60 * SECOND_NS),
    ("s", SECOND_NS),
    ("ms", MS_NS),
];
const SIZES: [(&str, u64); 4] = [("GiB", 1 << 30), ("MiB", 1 << 20), ("KiB", 1 << 10), ("B", 1)];

/// Reads `250ms`, `1.5s`, `1m30s` or `2 hours`: whole milliseconds, and at most a few hundred years.
///
/// # Errors
/// [`BadUnit`] for anything else.
pub fn parse_duration(text: &str) -> Result<Duration, BadUnit> {
    nanoseconds(text)
        .map(Duration::from_nanos)
        .ok_or_else(|| BadUnit { help: quantity::duration_help(text), ..bad(text, DURATION_RULE) })
}

/// Formats a duration in the largest unit that divides it. Fractions of a millisecond are truncated.
pub fn show_duration(duration: Duration) -> String {
    show_nanoseconds(u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX))
}

/// Reads `16KiB`, `1.5GiB`, `10MB` (10,000,000 bytes), `512B` or plain bytes.
///
/// # Errors
/// [`BadUnit`] for anything else.
pub fn parse_size(text: &str) -> Result<u64, BadUnit> {
    quantity::bytes(text).ok_or_else(|| BadUnit { help: quantity::size_help(text), ..bad(text, SIZE_RULE) })
}

/// Prints a size in its largest whole unit.
pub fn show_size(bytes: u64) -> String {
    let (unit, scale) =
        SIZES.iter().find(|(_, scale)| bytes > 0 && bytes.is_multiple_of(*scale)).unwrap_or(&("B", 1));
    format!("{}{unit}", bytes / scale)
}

/// `tokens` per `per_ns`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Rate {
    /// 1 to 2^32 − 1.
    pub tokens: u64,
    /// 1 ms to 31 days.
    pub per_ns: u64,
}

impl Rate {
    /// Reads `100/s`, `5/min`, `3/30s`, `5 per 1min`, `100r/s`, `1000 requests per day`, `50rps`.
    ///
    /// # Errors
    /// [`BadUnit`] for anything else, and for a rate out of the bounds above.
    pub fn parse(text: &str) -> Result<Self, BadUnit> {
        let read = || {
            let (tokens, per) = quantity::split_rate(text)?;
            let tokens = count(tokens).filter(|tokens| (1..=TOKENS_MAX).contains(tokens))?;
            let per_ns = quantity::time_unit(per)
                .filter(|per_ns| *per_ns >= SECOND_NS)
                .or_else(|| nanoseconds(per))?;
            (1..=PER_NS_MAX).contains(&per_ns).then_some(Self { tokens, per_ns })
        };
        read().ok_or_else(|| BadUnit { help: quantity::rate_help(text), ..bad(text, RATE_RULE) })
    }
}

impl fmt::Display for Rate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let whole = TIMES.iter().find(|(unit, ns)| *ns == self.per_ns && *unit != "m" && *unit != "ms");
        match whole {
            Some((unit, _)) => write!(f, "{}/{unit}", self.tokens),
            None => write!(f, "{}/{}", self.tokens, show_nanoseconds(self.per_ns)),
        }
    }
}

/// Whole seconds since the Unix epoch, by the wall clock; not later than the year 9999.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(try_from = "u64", into = "u64")]
pub struct UnixS(u64);

impl UnixS {
    /// 9999-12-31T23:59:59Z.
    const MAX: u64 = 253_402_300_799;

    /// Reads a date, which means its first second in UTC, or a time with its offset.
    ///
    /// # Errors
    /// [`BadUnit`] for anything else, including dates before 1970.
    pub fn parse(text: &str) -> Result<Self, BadUnit> {
        DateOrTime::parse(text).map(|at| Self(at.unix_ms() / 1_000)).map_err(|_| bad(text, INSTANT_RULE))
    }
}

impl TryFrom<u64> for UnixS {
    type Error = BadUnit;
    fn try_from(seconds: u64) -> Result<Self, BadUnit> {
        if seconds <= Self::MAX { Ok(Self(seconds)) } else { Err(bad(&seconds.to_string(), INSTANT_RULE)) }
    }
}

impl From<UnixS> for u64 {
    fn from(instant: UnixS) -> u64 {
        instant.0
    }
}

/// A non-zero percentage: 1 to [`Percentage::WHOLE`] millionths.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "u32", into = "u32")]
pub struct Percentage(u32);

impl Percentage {
    /// 100%.
    pub const WHOLE: u32 = 1_000_000;

    /// Reads `10%`, `0.5%`, `100%`.
    ///
    /// # Errors
    /// [`BadUnit`] for anything else, including 0% and more than 100%.
    pub fn parse(text: &str) -> Result<Self, BadUnit> {
        millionths(text).and_then(|it| Self::try_from(it).ok()).ok_or_else(|| bad(text, PART_RULE))
    }

    /// Whether a uniformly distributed `point` falls within this percentage of the `u64` range, counted from
    /// 0.
    pub fn contains(self, point: u64) -> bool {
        (u128::from(point) * u128::from(Self::WHOLE)) >> 64 < u128::from(self.0)
    }
}

/// Reads a percentage with up to four decimal places.
pub(crate) fn millionths(text: &str) -> Option<u32> {
    let percent = text.strip_suffix('%')?.trim_end();
    let (whole, places) = percent.split_once('.').unwrap_or((percent, "0"));
    let scale = 10_u64.checked_pow(4_u32.checked_sub(u32::try_from(places.len()).ok()?)?)?;
    u32::try_from(number(whole)?.checked_mul(10_000)?.checked_add(number(places)? * scale)?).ok()
}

impl TryFrom<u32> for Percentage {
    type Error = BadUnit;
    fn try_from(millionths: u32) -> Result<Self, BadUnit> {
        let fits = (1..=Self::WHOLE).contains(&millionths);
        if fits { Ok(Self(millionths)) } else { Err(bad(&millionths.to_string(), PART_RULE)) }
    }
}

impl From<Percentage> for u32 {
    fn from(part: Percentage) -> u32 {
        part.0
    }
}

/// A bound on every interval of one width: at most `tokens` in any `width_ns`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AtMost {
    /// 1 to 2^32 − 1.
    pub tokens: u64,
    /// 1 ms to 31 days.
    pub width_ns: u64,
}

impl AtMost {
    /// Reads `10 in any 1h`.
    ///
    /// # Errors
    /// [`BadUnit`] for anything else, and for a bound out of the range above.
    pub fn parse(text: &str) -> Result<Self, BadUnit> {
        let read = || {
            let (tokens, width) = text.split_once(" in any ")?;
            let tokens = count(tokens).filter(|tokens| (1..=TOKENS_MAX).contains(tokens))?;
            let width_ns = nanoseconds(width).filter(|ns| (1..=PER_NS_MAX).contains(ns))?;
            Some(Self { tokens, width_ns })
        };
        let help = || quantity::duration_help(text.split_once(" in any ")?.1);
        read().ok_or_else(|| BadUnit { help: help(), ..bad(text, AT_MOST_RULE) })
    }

    /// The default burst: half of the bound, rounded up.
    pub fn burst_default(self) -> u64 {
        self.tokens.div_ceil(2)
    }
}

impl fmt::Display for AtMost {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} in any {}", self.tokens, show_nanoseconds(self.width_ns))
    }
}

fn bad(found: &str, wanted: &'static str) -> BadUnit {
    BadUnit { found: found.to_owned(), expected: wanted, help: None }
}

fn show_nanoseconds(ns: u64) -> String {
    let whole = TIMES.iter().find(|(unit, scale)| ns > 0 && ns.is_multiple_of(*scale) && *unit != "min");
    let (unit, scale) = whole.unwrap_or(&("ms", MS_NS));
    format!("{}{unit}", ns / scale)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    #[test]
    fn an_instant_is_a_date_or_has_a_time_and_a_zone() {
        for (text, seconds) in [
            ("1970-01-01", 0),
            ("2026-01-01", 1_767_225_600),
            ("2026-01-01T00:00:00Z", 1_767_225_600),
            ("2026-01-01T01:30:00+01:30", 1_767_225_600),
            ("2024-02-29", 1_709_164_800),
            ("9999-12-31T23:59:59Z", UnixS::MAX),
        ] {
            assert_eq!(UnixS::parse(text).map(u64::from).ok(), Some(seconds), "{text}");
        }
        for text in [
            "",
            "2026",
            "2025-02-29",
            "2026-01-01T00:00:00",
            "01.01.2026",
            "1969-12-31",
            "2026-13-01",
            "10000-01-01",
        ] {
            assert!(UnixS::parse(text).is_err(), "{text}");
        }
    }

    #[test]
    fn a_percentage_is_above_0_and_at_most_100() {
        for (text, millionths) in [
            ("10%", 100_000),
            ("0.5%", 5_000),
            ("100%", 1_000_000),
            ("0.0001%", 1),
            ("33.3333%", 333_333),
            ("1.0%", 10_000),
        ] {
            assert_eq!(Percentage::parse(text).map(u32::from).ok(), Some(millionths), "{text}");
        }
        for text in ["0%", "10", "100.1%", "0.00001%", "-1%", "1e1%", ".5%", "5.%", "%", "", "+1%", "1.-1%"] {
            assert!(Percentage::parse(text).is_err(), "{text}");
        }
        let half = Percentage::parse("50%").expect("at least one key component");
        assert!(half.contains(0) && half.contains(u64::MAX / 2) && !half.contains(u64::MAX / 2 + 1));
        assert!(Percentage::parse("100%").is_ok_and(|all| all.contains(u64::MAX)));
    }

    use super::*;

    #[test]
    fn durations_and_sizes_round_trip() {
        for text in ["250ms", "10s", "5m", "1h", "1d", "0ms"] {
            assert_eq!(show_duration(parse_duration(text).unwrap()), text);
        }
        for (text, bytes) in [("16KiB", 16 << 10), ("1MiB", 1 << 20), ("3B", 3), ("512", 512)] {
            assert_eq!(parse_size(text), Ok(bytes));
        }
        for text in
            ["", "s", "5", "1.s", "-1s", "1m30", "30s1m", "1s1s", "0.5ms", "1us", "99999999999999999999d"]
        {
            assert!(parse_duration(text).is_err(), "{text}");
        }
        for text in ["", "KiB", "1.5B", "1MiB 1KiB", "99999999999999999GiB"] {
            assert!(parse_size(text).is_err(), "{text}");
        }
    }

    #[test]
    fn every_spelling_with_one_meaning_is_read() {
        for (text, ms) in [
            ("1m30s", 90_000),
            ("1h 30min", 5_400_000),
            ("1.5s", 1_500),
            ("0.001s", 1),
            ("10 Seconds", 10_000),
            ("2H", 7_200_000),
            ("1w", 604_800_000),
        ] {
            assert_eq!(parse_duration(text), Ok(Duration::from_millis(ms)), "{text}");
        }

        for (text, bytes) in [("10MB", 10_000_000), ("64 kb", 64_000), ("1.5MiB", 3 << 19), ("2Gi", 2 << 30)]
        {
            assert_eq!(parse_size(text), Ok(bytes), "{text}");
        }

        for (text, shown) in [
            ("20/minute", "20/min"),
            ("20r/m", "20/min"),
            ("20 req / Sec", "20/s"),
            ("20 requests PER day", "20/d"),
            ("20 per 5 minutes", "20/5m"),
            ("20rps", "20/s"),
            ("20 RPM", "20/min"),
            ("20/week", "20/7d"),
        ] {
            assert_eq!(Rate::parse(text).map(|rate| rate.to_string()).as_deref(), Ok(shown), "{text}");
        }
    }

    #[test]
    fn an_ambiguous_spelling_is_rejected_with_its_cause() {
        for (error, cause) in [
            (parse_duration("1M").unwrap_err(), "minutes or months"),
            (parse_duration("1,500s").unwrap_err(), "decimals or thousands"),
            (parse_duration("30").unwrap_err(), "add a unit"),
            (parse_size("10m").unwrap_err(), "1024"),
            (Rate::parse("50/month").unwrap_err(), "period: month"),
            (Rate::parse("1.000/d").unwrap_err(), "without separators"),
            (AtMost::parse("50 in any 1 month").unwrap_err(), "write 30d"),
        ] {
            assert!(error.to_string().contains(cause), "{error}");
        }
    }

    #[test]
    fn rates_read_in_every_documented_form() {
        let rate = |tokens, seconds| Ok(Rate { tokens, per_ns: seconds * SECOND_NS });
        let forms =
            [("100/s", 100, 1), ("5/min", 5, 60), ("5/m", 5, 60), ("5 per 1min", 5, 60), ("3/30s", 3, 30)];
        for (text, tokens, seconds) in forms {
            assert_eq!(Rate::parse(text), rate(tokens, seconds), "{text}");
        }
        for text in ["", "/s", "100", "0/s", "1/0s", "1/ms", "1/32d", "4294967296/s", "1/us", "1.5/s", "-1/s"]
        {
            assert!(Rate::parse(text).is_err(), "{text}");
        }
        for text in ["10 in 1h", "0 in any 1h", "10 in any h", "10 in any 0s", "in any 1h"] {
            assert!(AtMost::parse(text).is_err(), "{text}");
        }
    }

    proptest! {
        #[test]
        fn formatted_values_parse_back(tokens in 1..=TOKENS_MAX, ms in 1..=PER_NS_MAX / MS_NS) {
            let duration = Duration::from_millis(ms);
            prop_assert_eq!(parse_duration(&show_duration(duration)), Ok(duration));
            prop_assert_eq!(parse_size(&show_size(tokens)), Ok(tokens));
            let rate = Rate { tokens, per_ns: ms * MS_NS };
            prop_assert_eq!(Rate::parse(&rate.to_string()), Ok(rate));
            let bound = AtMost { tokens, width_ns: ms * MS_NS };
            prop_assert_eq!(AtMost::parse(&bound.to_string()), Ok(bound));
        }

        #[test]
        fn arbitrary_input_does_not_panic(text in ".{0,24}") {
            let _ = (parse_duration(&text), parse_size(&text), Rate::parse(&text), AtMost::parse(&text));
        }
    }
}
