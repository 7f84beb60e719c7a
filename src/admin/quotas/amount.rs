//! The amount of a grant. A billing system may have computed it with floats, but a real fraction is never
//! rounded away.

use config::amount::{BadAmount, Unit};

/// The relative error of a few hundred operations on 64-bit floats.
const NOISE_MAX: f64 = 1e-13;

pub fn parse(unit: Unit, text: &str) -> Result<u64, BadAmount> {
    unit.parse_scaled(text).or_else(|error| without_float_noise(unit, text).ok_or(error))
}

/// Reads 0.30000000000000004 as 0.3. `None` if rounding would change the amount by more than such noise.
fn without_float_noise(unit: Unit, text: &str) -> Option<u64> {
    let scaled = unit.parse_rounded(text).ok()?;
    let rounded = unit.unscale(scaled).to_billionths() as f64 / 1e9;
    let given = text.parse::<f64>().ok()?;

    let is_noise = (given - rounded).abs() <= rounded * NOISE_MAX;
    is_noise.then_some(scaled)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_error_of_a_float_is_rounded() {
        let usd = Unit::parse("USD").expect("a unit");
        assert_eq!(parse(usd, "0.30000000000000004"), Ok(300_000_000));
        assert_eq!(parse(Unit::Tokens, "2.9999999999999996"), Ok(3));
        for (unit, text) in [(usd, "0.1234567891"), (usd, "1e-12"), (usd, "-1"), (Unit::Tokens, "2.5")] {
            assert!(parse(unit, text).is_err(), "{text}");
        }
    }
}
