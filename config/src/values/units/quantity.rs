//! The grammar of a number with a unit, and the reasons why some common forms are ambiguous.

use super::{MS_NS, SECOND_NS};

/// Nanoseconds per unit. Case is ignored, except that `M` is no unit: nginx reads it as a month.
pub(super) fn time_unit(unit: &str) -> Option<u64> {
    Some(match unit.to_ascii_lowercase().as_str() {
        _ if unit == "M" => return None,
        "ms" | "msec" | "millisecond" | "milliseconds" => MS_NS,
        "s" | "sec" | "secs" | "second" | "seconds" => SECOND_NS,
        "m" | "min" | "mins" | "minute" | "minutes" => 60 * SECOND_NS,
        "h" | "hr" | "hrs" | "hour" | "hours" => 3_600 * SECOND_NS,
        "d" | "day" | "days" => 86_400 * SECOND_NS,
        "w" | "week" | "weeks" => 7 * 86_400 * SECOND_NS,
        _ => return None,
    })
}

/// Bytes per unit, ignoring case.
fn size_unit(unit: &str) -> Option<u64> {
    Some(match unit.to_ascii_lowercase().as_str() {
        "" | "b" | "byte" | "bytes" => 1,
        "kb" => 1_000,
        "mb" => 1_000_000,
        "gb" => 1_000_000_000,
        "tb" => 1_000_000_000_000,
        "kib" | "ki" => 1 << 10,
        "mib" | "mi" => 1 << 20,
        "gib" | "gi" => 1 << 30,
        "tib" | "ti" => 1 << 40,
        _ => return None,
    })
}

/// Digits only: no sign, whitespace or underscore.
pub(super) fn number(text: &str) -> Option<u64> {
    let digits = !text.is_empty() && text.bytes().all(|b| b.is_ascii_digit());
    if digits { text.parse().ok() } else { None }
}

/// Splits `1.5 h 10m` into `1.5`, `h` and `10m`.
fn split(text: &str) -> (&str, &str, &str) {
    let end = text.find(|c: char| !c.is_ascii_digit() && c != '.').unwrap_or(text.len());
    let (amount, rest) = text.split_at(end);
    let rest = rest.trim_start();
    let (unit, rest) = rest.split_at(rest.find(|c: char| !c.is_ascii_alphabetic()).unwrap_or(rest.len()));
    (amount, unit, rest.trim_start())
}

/// `amount` × `scale`, if that is a whole number.
fn scaled(amount: &str, scale: u64) -> Option<u64> {
    let (whole, places) = amount.split_once('.').unwrap_or((amount, "0"));
    let divisor = 10_u128.checked_pow(u32::try_from(places.len()).ok()?)?;
    let fraction = u128::from(number(places)?) * u128::from(scale);
    if !fraction.is_multiple_of(divisor) {
        return None;
    }

    let fraction = u64::try_from(fraction / divisor).ok()?;
    number(whole)?.checked_mul(scale)?.checked_add(fraction)
}

/// Reads `10s`, `1.5 hours` or `1m30s`, with units in descending order. The result is a whole number of
/// milliseconds.
pub(super) fn nanoseconds(text: &str) -> Option<u64> {
    let mut rest = text.trim();
    let mut total: u64 = 0;
    let mut previous = u64::MAX;
    loop {
        let (amount, unit, after) = split(rest);
        let scale = time_unit(unit).filter(|scale| *scale < previous)?;
        total = total.checked_add(scaled(amount, scale)?)?;
        if after.is_empty() {
            return total.is_multiple_of(MS_NS).then_some(total);
        }
        previous = scale;
        rest = after;
    }
}

/// Reads `512`, `10MB` or `1.5 GiB`.
pub(super) fn bytes(text: &str) -> Option<u64> {
    let (amount, unit, rest) = split(text.trim());
    if !rest.is_empty() {
        return None;
    }
    scaled(amount, size_unit(unit)?)
}

/// Reads the count of a rate: `100`, `100r` or `100 requests`.
pub(super) fn count(text: &str) -> Option<u64> {
    let (amount, noun, rest) = split(text.trim());
    let nouns = ["", "r", "req", "reqs", "request", "requests"];
    if !rest.is_empty() || !nouns.iter().any(|known| known.eq_ignore_ascii_case(noun)) {
        return None;
    }
    number(amount)
}

/// Splits a rate into its count and its period.
pub(super) fn split_rate(text: &str) -> Option<(&str, &str)> {
    // ASCII case conversion preserves byte offsets.
    let lower = text.trim_end().to_ascii_lowercase();
    let around = |separator: &str| {
        let at = lower.find(separator)?;
        Some((&text[..at], text[at + separator.len()..].trim()))
    };
    let abbreviated = |(suffix, period)| Some((&text[..lower.strip_suffix(suffix)?.len()], period));
    around("/")
        .or_else(|| around(" per "))
        .or_else(|| [("rps", "s"), ("rpm", "m"), ("rph", "h")].into_iter().find_map(abbreviated))
}

/// Why `text` is not a duration, if a general description would not tell.
pub(super) fn duration_help(text: &str) -> Option<&'static str> {
    let (amount, unit, rest) = split(text.trim());
    match unit.to_ascii_lowercase().as_str() {
        _ if unit == "M" => Some("`M` could be minutes or months; write `min`, or days as in 30d"),
        unit if MONTH.contains(&unit) => {
            Some("months are not supported, because their length varies; write 30d")
        }
        "y" | "yr" | "year" | "years" => {
            Some("years are not supported, because their length varies; write days")
        }
        "us" | "ns" => Some("the smallest unit is 1ms"),
        "" if rest.starts_with(',') => Some(COMMA),
        "" if !amount.is_empty() && rest.is_empty() => Some("add a unit, as in 10s"),
        _ => None,
    }
}

/// As [`duration_help`], for a size.
pub(super) fn size_help(text: &str) -> Option<&'static str> {
    let (_, unit, rest) = split(text.trim());
    match unit.to_ascii_lowercase().as_str() {
        "k" | "m" | "g" => Some(
            "one letter means a power of 1024 to nginx and of 1000 to Kubernetes; write KiB, \
             MiB or GiB for the first, and kB, MB or GB for the second",
        ),
        "" if rest.starts_with(',') => Some(COMMA),
        _ => None,
    }
}

/// As [`duration_help`], for a rate.
pub(super) fn rate_help(text: &str) -> Option<&'static str> {
    let Some((count, period)) = split_rate(text) else {
        return number(text).map(|_| "add a period, as in 100/s");
    };
    if count.contains(['.', ',', '_']) {
        return Some("write a whole number without separators, as in 1000/s; for 0.5/s, write 1/2s");
    }
    match split(period).1.to_ascii_lowercase().as_str() {
        unit if MONTH.contains(&unit) => {
            Some("months vary in length; use a quota with `period: month`, or write 30d")
        }
        "y" | "yr" | "year" | "years" => Some("the longest period is 31d"),
        _ => duration_help(period),
    }
}

/// The amount of `1000/month` or `9.50 per month`.
pub(crate) fn amount_per_month(text: &str) -> Option<&str> {
    let (count, period) = split_rate(text)?;
    let (months, unit, _) = split(period);
    let amount = split(count.trim()).0;
    let is_month = matches!(months, "" | "1") && MONTH.contains(&unit.to_ascii_lowercase().as_str());
    (is_month && !amount.is_empty() && !count.contains([',', '_'])).then_some(amount)
}

const MONTH: [&str; 4] = ["mo", "mon", "month", "months"];
const COMMA: &str = "a comma could separate decimals or thousands; write 1.5 or 1500";
