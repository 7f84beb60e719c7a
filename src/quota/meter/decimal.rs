//! Exact parsing of the JSON numbers in which upstreams report a cost.

pub const BILLION: u128 = 1_000_000_000;

/// A non-negative JSON number, bare or in a string, in billionths and rounded up. `None`: it is malformed or too large.
pub fn billionths(text: &[u8]) -> Option<u128> {
    let text = std::str::from_utf8(text).ok()?;
    let text = text.strip_prefix('"').and_then(|text| text.strip_suffix('"')).unwrap_or(text);
    let (mantissa, exponent) = match text.split_once(['e', 'E']) {
        Some((mantissa, exponent)) => (mantissa, exponent.parse::<i16>().ok()?),
        None => (text, 0),
    };
    let (whole, fraction) = mantissa.split_once('.').unwrap_or((mantissa, "0"));
    if whole.is_empty() || fraction.is_empty() {
        return None;
    }
    // The digits that remain before the decimal point after scaling.
    let kept = whole.len() as i64 + i64::from(exponent) + 9;
    let mut value: u128 = 0;
    let mut is_rounded = false;
    let mut count = 0;
    for digit in whole.chars().chain(fraction.chars()) {
        let digit = digit.to_digit(10)?;
        count += 1;
        if count <= kept {
            value = value.checked_mul(10)?.checked_add(digit.into())?;
        } else {
            is_rounded |= digit != 0;
        }
    }
    let padding = u32::try_from(kept - count).unwrap_or(0);
    value.checked_mul(10_u128.checked_pow(padding)?)?.checked_add(is_rounded.into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_are_exact_and_rounded_up_to_a_billionth() {
        for (text, expected) in [
            ("0", 0),
            ("12", 12 * BILLION),
            ("0.1", 100_000_000),
            ("\"0.25\"", 250_000_000),
            ("1.2e-5", 12_000),
            ("3E+2", 300 * BILLION),
            ("0.00000000010000", 1),
            ("1e-300", 1),
        ] {
            assert_eq!(billionths(text.as_bytes()), Some(expected), "{text}");
        }
    }

    #[test]
    fn anything_else_is_malformed() {
        for text in ["", "-1", "+1", "1.", ".5", "1e", "1e99", "true", "\"many\"", "1 2", "0x10"] {
            assert_eq!(billionths(text.as_bytes()), None, "{text}");
        }
    }
}
