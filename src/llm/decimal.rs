//! Reads the JSON numbers in which upstreams report a cost. They are rounded as cost headers are.

use config::amount::{BadAmount, Unit};
use quota::cost::Cost;

pub const BILLION: u128 = 1_000_000_000;

/// A number, bare or in a string, scaled for `unit`.
pub fn amount(text: &[u8], unit: Unit) -> Result<u64, BadAmount> {
    let text = std::str::from_utf8(text).map_err(|_| BadAmount::NotANumber)?;
    unit.parse_rounded(text.strip_prefix('"').and_then(|text| text.strip_suffix('"')).unwrap_or(text))
}

/// A number in each unit in which it is valid. `None`: it is malformed.
pub fn cost(text: &[u8]) -> Option<Cost> {
    Some(Cost { tokens: Some(amount(text, Unit::Tokens).ok()?), money: amount(text, Unit::ANY_MONEY).ok() })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_error_of_a_float_is_not_billed() {
        for (text, tokens, money) in [
            ("-0.0", 0, Some(0)),
            ("\"0.25\"", 1, Some(250_000_000)),
            ("0.30000000000000004", 1, Some(300_000_000)),
            ("3.0000000000000004", 3, Some(3_000_000_000)),
            ("2E+9", 2_000_000_000, None),
        ] {
            assert_eq!(cost(text.as_bytes()), Some(Cost { tokens: Some(tokens), money }), "{text}");
        }
    }

    #[test]
    fn anything_else_is_malformed() {
        for text in ["", "-1", "1e", "1e99", "true", "\"many\"", "1 2", "0x10"] {
            assert_eq!(cost(text.as_bytes()), None, "{text}");
        }
    }
}
