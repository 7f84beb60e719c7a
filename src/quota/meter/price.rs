//! Converts token counts into costs, in exact integer arithmetic.

use config::meter::Prices;

use crate::cost::Cost;

/// The tokens of one request.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Tokens {
    /// Includes `cache_read` and `cache_write`.
    pub input: u64,
    pub cache_read: u64,
    pub cache_write: u64,
    pub output: u64,
}

/// The cost of reported usage.
pub fn actual(tokens: Tokens, prices: Option<&Prices>) -> Cost {
    cost(tokens, prices, |prices| {
        let uncached = tokens.input - tokens.cache_read - tokens.cache_write;
        u128::from(uncached) * prices.input.to_billionths()
            + u128::from(tokens.cache_read) * prices.cache_read.unwrap_or(prices.input).to_billionths()
            + u128::from(tokens.cache_write) * prices.cache_write.unwrap_or(prices.input).to_billionths()
    })
}

/// The highest cost of this many tokens, whichever of them are cached.
pub fn worst_case(tokens: Tokens, prices: Option<&Prices>) -> Cost {
    cost(tokens, prices, |prices| u128::from(tokens.input) * prices.input_max().to_billionths())
}

/// Money is rounded up to a billionth once per request, so no request is free through rounding.
fn cost(tokens: Tokens, prices: Option<&Prices>, input_per_million: impl Fn(&Prices) -> u128) -> Cost {
    let money = prices.map(|prices| {
        let output = u128::from(tokens.output) * prices.output.map_or(0, |price| price.to_billionths());
        u64::try_from((input_per_million(prices) + output).div_ceil(1_000_000)).unwrap_or(u64::MAX)
    });
    Cost { tokens: Some(tokens.input + tokens.output), money }
}

#[cfg(test)]
mod tests {
    use config::amount::Decimal;

    use super::*;

    fn prices(input: &str) -> Prices {
        let price = |text| Decimal::parse(text).expect("a decimal");
        Prices {
            input: price(input),
            cache_read: Some(price("0.3")),
            cache_write: Some(price("3.75")),
            output: Some(price("15")),
        }
    }

    #[test]
    fn each_kind_of_token_has_its_price_and_the_worst_case_has_the_highest() {
        let tokens = Tokens { input: 1_110, cache_read: 1_000, cache_write: 100, output: 2 };
        let cost = actual(tokens, Some(&prices("3")));
        assert_eq!((cost.tokens, cost.money), (Some(1_112), Some(30_000 + 300_000 + 375_000 + 30_000)));
        assert_eq!(worst_case(tokens, Some(&prices("3"))).money, Some(1_110 * 3_750 + 30_000));
        assert_eq!(actual(tokens, None).money, None);
    }

    #[test]
    fn money_is_rounded_up_and_saturates() {
        let money = |input, price| actual(Tokens { input, ..Tokens::default() }, Some(&prices(price))).money;
        assert_eq!(money(1, "0.000001"), Some(1));
        assert_eq!(money(0, "0.000001"), Some(0));
        assert_eq!(money(1 << 40, "1000000000"), Some(u64::MAX));
    }
}
