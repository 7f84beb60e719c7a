//! Reads amounts that programs have computed with floats, such as `0.30000000000000004`.

use super::{BILLION, BadAmount, Currency, PLACES_MAX, Unit};

/// A count that exceeds a whole number by at most this many billionths is taken for that number.
const FLOAT_ERROR_MAX: u128 = 1_000;

impl Unit {
    /// Money whose currency is unknown. All currencies have the same scale.
    pub const ANY_MONEY: Self = Self::Money(Currency(*b"XXX"));

    /// Parses and scales an amount that a program has sent. Money is rounded to the nearest billionth. A
    /// fraction of a token or request counts as a whole one, unless it is a float's error: `2.5` and
    /// `3.0000000000000004` are both 3.
    ///
    /// # Errors
    /// `NotANumber`, `TooLarge`, or `Negative` unless the amount rounds to 0.
    pub fn parse_rounded(self, text: &str) -> Result<u64, BadAmount> {
        let text = text.trim();
        let unsigned = text.trim_prefix(['-', '+']);
        let billionths = nearest_billionths(unsigned).ok_or(BadAmount::NotANumber)?;
        let scaled = match self {
            Self::Money(_) => billionths,
            Self::Requests | Self::Tokens => billionths.saturating_sub(FLOAT_ERROR_MAX).div_ceil(BILLION),
        };
        if scaled > 0 && text.starts_with('-') {
            return Err(BadAmount::Negative);
        }
        let scaled = u64::try_from(scaled).ok().filter(|scaled| *scaled <= Self::SCALED_MAX);
        scaled.ok_or_else(|| BadAmount::TooLarge { max: self.unscale(Self::SCALED_MAX).whole })
    }
}

/// Saturates. `None` if `text` is not an unsigned decimal with an optional exponent.
fn nearest_billionths(text: &str) -> Option<u128> {
    let (mantissa, exponent) = text.split_once(['e', 'E']).unwrap_or((text, "0"));
    let (whole, places) = mantissa.split_once('.').unwrap_or((mantissa, ""));
    let has_digits = if whole.is_empty() { !places.is_empty() } else { !whole.split('_').any(str::is_empty) };
    let whole = whole.chars().filter(|digit| *digit != '_');
    // The number of digits that are still to come before the decimal point of the result.
    let mut kept = (whole.clone().count() + PLACES_MAX) as i64 + i64::from(exponent.parse::<i16>().ok()?);
    let mut value: u128 = 0;
    for digit in whole.chain(places.chars()) {
        let digit = digit.to_digit(10)?;
        if kept > 0 {
            value = value.saturating_mul(10).saturating_add(digit.into());
        } else if kept == 0 && digit >= 5 {
            value = value.saturating_add(1);
        }
        kept -= 1;
    }
    has_digits.then(|| value.saturating_mul(10_u128.saturating_pow(u32::try_from(kept).unwrap_or(0))))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const USD: Unit = Unit::Money(Currency(*b"USD"));

    #[test]
    fn what_programs_print_is_rounded() {
        for (text, money, tokens) in [
            ("0.30000000000000004", 300_000_000, 1),
            ("2.9999999999999996", 3_000_000_000, 3),
            ("3.0000000000000004", 3_000_000_000, 3),
            ("30000000.000000004", 30_000_000_000_000_004, 30_000_000),
            ("3.0", 3_000_000_000, 3),
            ("+03.", 3_000_000_000, 3),
            (".5", 500_000_000, 1),
            ("1_000", 1_000_000_000_000, 1_000),
            ("1.5E+02", 150_000_000_000, 150),
            ("7.5e-05", 75_000, 1),
            ("5e-10", 1, 0),
            ("1e-12", 0, 0),
            ("5e-324", 0, 0),
            ("-0.0", 0, 0),
            ("-2.7755575615628914e-17", 0, 0),
        ] {
            assert_eq!(USD.parse_rounded(text), Ok(money), "{text}");
            assert_eq!(Unit::Tokens.parse_rounded(text), Ok(tokens), "{text}");
        }
    }

    #[test]
    fn an_invalid_amount_has_a_cause() {
        for text in ["", ".", "-", "_", "e5", "1e", "1,5", "NaN", "inf", "None", "--1", "0x10", "1.2.3", "$1"]
        {
            assert_eq!(USD.parse_rounded(text), Err(BadAmount::NotANumber), "{text}");
        }
        assert_eq!(Unit::Tokens.parse_rounded("-0.01"), Err(BadAmount::Negative));
        for text in ["1000000000.1", "1e308", &"9".repeat(60)] {
            assert_eq!(USD.parse_rounded(text), Err(BadAmount::TooLarge { max: 1_000_000_000 }), "{text}");
        }
    }

    proptest! {
        #[test]
        fn an_exact_amount_is_unchanged(text in "[0-9_]{1,12}(\\.[0-9]{1,10})?(e-?[0-9])?") {
            for unit in [Unit::Tokens, USD] {
                if let Ok(exact) = unit.parse_scaled(&text) {
                    prop_assert_eq!(unit.parse_rounded(&text), Ok(exact));
                }
            }
        }

        #[test]
        fn a_price_computed_with_floats_is_exact(tokens in 0..10_000_000_u32, price in 1..100_000_u32) {
            let cost = f64::from(tokens) * (f64::from(price) / 1e9);
            let expected = u64::from(tokens) * u64::from(price);
            prop_assert_eq!(USD.parse_rounded(&format!("{cost:?}")), Ok(expected));
        }
    }
}
