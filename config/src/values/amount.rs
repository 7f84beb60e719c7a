//! Amounts of requests, tokens and money: exact decimals, and their scaling to the integers that the cluster
//! counts in.

mod rounding;

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::diagnostic::Expected;
use crate::kind::{Kind, text};
use crate::reader::{ConfigValue, Diagnostics, nearest};
use crate::shape::Shape;

const BILLION: u128 = 1_000_000_000;
const PLACES_MAX: usize = 9;

/// Why a string or a number is not a valid amount.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum BadAmount {
    #[error("the amount is not a number such as 25 or 0.15")]
    NotANumber,
    #[error("the amount is negative")]
    Negative,
    #[error("the amount has more than 9 decimal places")]
    TooPrecise,
    #[error("the amount is larger than {max}")]
    TooLarge { max: u64 },
    /// The unit is not a currency.
    #[error("the amount is not a whole number")]
    Fractional,
    #[error("the amount is not a soft limit such as {{included: 10000, up_to: 50000}}")]
    NotASoftLimit,
    #[error("`up_to` is less than `included`")]
    BelowIncluded,
}

impl From<BadAmount> for Expected {
    fn from(bad: BadAmount) -> Self {
        let expected = match bad {
            BadAmount::NotANumber => "a number such as 25 or 0.15".to_owned(),
            BadAmount::Negative => "an amount of 0 or more".to_owned(),
            BadAmount::TooPrecise => format!("at most {PLACES_MAX} decimal places"),
            BadAmount::TooLarge { max } => format!("an amount of at most {max}"),
            BadAmount::Fractional => "a whole number, because only money has fractions".to_owned(),
            BadAmount::NotASoftLimit => "a soft limit such as {included: 10000, up_to: 50000}".to_owned(),
            BadAmount::BelowIncluded => {
                "an `up_to` of at least `included`, because it bounds the whole usage".to_owned()
            }
        };
        Self { expected, help: None }
    }
}

/// An exact decimal from 0 to 10^18, with up to 9 decimal places. Serialized as a string.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Decimal {
    whole: u64,
    billionths: u32,
}

impl Decimal {
    pub const ZERO: Self = Self::whole(0);
    pub const ONE: Self = Self::whole(1);

    pub const fn whole(whole: u64) -> Self {
        Self { whole, billionths: 0 }
    }

    /// Reads `25`, `0.15`, `10_000` or `2.5e-6`.
    ///
    /// # Errors
    /// Any [`BadAmount`] but `Fractional`.
    pub fn parse(text: &str) -> Result<Self, BadAmount> {
        const TOO_LARGE: BadAmount = BadAmount::TooLarge { max: Unit::SCALED_MAX };
        let text = text.trim();
        let unsigned = text.trim_prefix('-');
        let (mantissa, exponent) = unsigned.split_once(['e', 'E']).unwrap_or((unsigned, "0"));
        let exponent: i8 = exponent.parse().map_err(|_| BadAmount::NotANumber)?;
        let (whole, places) = mantissa.split_once('.').unwrap_or((mantissa, "0"));

        let is_digits = |text: &str| !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit());
        // A leading zero could mean octal.
        if !whole.split('_').all(is_digits)
            || !is_digits(places)
            || (whole.len() > 1 && whole.starts_with('0'))
        {
            return Err(BadAmount::NotANumber);
        }
        if unsigned.len() < text.len() {
            return Err(BadAmount::Negative);
        }

        let digits = whole.replace('_', "") + places;
        let significant = digits.trim_end_matches('0');
        if significant.is_empty() {
            return Ok(Self::ZERO);
        }

        // In billionths, the number is `significant` followed by this many zeros.
        let zeros = (digits.len() - significant.len() + PLACES_MAX) as i64 - places.len() as i64;
        let zeros = u32::try_from(zeros + i64::from(exponent)).map_err(|_| BadAmount::TooPrecise)?;
        let significant: u128 = significant.parse().map_err(|_| TOO_LARGE)?;
        let scale = 10_u128.checked_pow(zeros).ok_or(TOO_LARGE)?;
        let billionths = significant.checked_mul(scale).ok_or(TOO_LARGE)?;
        if billionths > u128::from(Unit::SCALED_MAX) * BILLION {
            return Err(TOO_LARGE);
        }

        Ok(Self { whole: (billionths / BILLION) as u64, billionths: (billionths % BILLION) as u32 })
    }

    /// `None` if it has a fraction.
    pub fn to_whole(self) -> Option<u64> {
        (self.billionths == 0).then_some(self.whole)
    }

    pub fn from_billionths(billionths: u64) -> Self {
        Self { whole: billionths / BILLION as u64, billionths: (billionths % BILLION as u64) as u32 }
    }

    pub fn to_billionths(self) -> u128 {
        u128::from(self.whole) * BILLION + u128::from(self.billionths)
    }
}

/// Without trailing zeros: `25`, `0.15`.
impl fmt::Display for Decimal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.billionths {
            0 => write!(f, "{}", self.whole),
            places => write!(f, "{}.{}", self.whole, format!("{places:09}").trim_end_matches('0')),
        }
    }
}

/// The limit of a calendar quota or of a concurrency limit. Serialized as a string.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub enum Amount {
    Finite(Decimal),
    /// Nothing is rejected, but usage is counted.
    Unlimited,
    /// Only for calendar quotas.
    Soft(SoftLimit),
}

/// A limit beyond which requests are admitted and billed as overage.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct SoftLimit {
    pub included: Decimal,
    /// The bound of the whole usage, at least `included`. `None` if unlimited.
    pub up_to: Option<Decimal>,
}

impl SoftLimit {
    /// # Errors
    /// `BelowIncluded`, or `NotASoftLimit` unless `included` is a number and `up_to` is a number or
    /// unlimited.
    pub fn new(included: Amount, up_to: Amount) -> Result<Self, BadAmount> {
        match (included, up_to) {
            (Amount::Finite(included), Amount::Finite(up_to)) if up_to < included => {
                Err(BadAmount::BelowIncluded)
            }
            (Amount::Finite(included), Amount::Finite(_) | Amount::Unlimited) => {
                Ok(Self { included, up_to: up_to.finite() })
            }
            _ => Err(BadAmount::NotASoftLimit),
        }
    }

    /// Reads `included: 10, up_to: 50`, in either order.
    fn parse_fields(text: &str) -> Result<Self, BadAmount> {
        let fields: [&str; 2] = text.split_once(',').ok_or(BadAmount::NotASoftLimit)?.into();
        let field = |name: &str| {
            let value = fields.iter().find_map(|field| field.trim().strip_prefix(name)?.strip_prefix(':'));
            Amount::parse_hard(value.ok_or(BadAmount::NotASoftLimit)?)
        };
        Self::new(field("included")?, field("up_to")?)
    }

    /// `up_to` as a hard limit.
    pub fn bound(self) -> Amount {
        self.up_to.map_or(Amount::Unlimited, Amount::Finite)
    }
}

impl Amount {
    pub const fn whole(whole: u64) -> Self {
        Self::Finite(Decimal::whole(whole))
    }

    /// Reads a [`Decimal`], `unlimited`, or `{included: 10, up_to: 50}`.
    ///
    /// # Errors
    /// As for [`Decimal::parse`] and [`SoftLimit::new`].
    pub fn parse(text: &str) -> Result<Self, BadAmount> {
        let Some(fields) = text.trim().strip_prefix('{') else { return Self::parse_hard(text) };
        SoftLimit::parse_fields(fields.strip_suffix('}').ok_or(BadAmount::NotASoftLimit)?).map(Self::Soft)
    }

    fn parse_hard(text: &str) -> Result<Self, BadAmount> {
        if text.trim().eq_ignore_ascii_case("unlimited") {
            return Ok(Self::Unlimited);
        }
        Decimal::parse(text).map(Self::Finite)
    }

    /// The included amount of a soft limit.
    pub fn included(self) -> Option<Decimal> {
        if let Self::Soft(soft) = self { Some(soft.included) } else { None }
    }

    /// # Errors
    /// As for [`Unit::scale`], if one of its numbers is not valid in `unit`.
    pub fn check_in(self, unit: Unit) -> Result<(), BadAmount> {
        self.finite().into_iter().chain(self.included()).try_for_each(|amount| unit.scale(amount).map(drop))
    }

    /// The amount beyond which requests are rejected. `None` if unlimited.
    pub fn finite(self) -> Option<Decimal> {
        match self {
            Self::Finite(amount) => Some(amount),
            Self::Unlimited => None,
            Self::Soft(soft) => soft.up_to,
        }
    }
}

impl fmt::Display for Amount {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Finite(amount) => amount.fmt(f),
            Self::Unlimited => f.write_str("unlimited"),
            Self::Soft(soft) => write!(f, "{{included: {}, up_to: {}}}", soft.included, soft.bound()),
        }
    }
}

/// A currency code of three capital letters, such as `USD`. It is only a label: nothing is converted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Currency([u8; 3]);

impl Currency {
    pub fn as_str(&self) -> &str {
        std::str::from_utf8(&self.0).unwrap_or_default()
    }
}

/// What a quota counts. Serialized as a string.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub enum Unit {
    #[default]
    Requests,
    /// Tokens of a language model, input and output together.
    Tokens,
    /// Counted in billionths.
    Money(Currency),
}

impl Unit {
    /// The largest scaled amount. Several of them can be added without overflow.
    pub const SCALED_MAX: u64 = 1_000_000_000_000_000_000;

    /// Reads `requests`, `tokens` or a currency code.
    ///
    /// # Errors
    /// A description of valid units.
    pub fn parse(text: &str) -> Result<Self, Expected> {
        let code = <[u8; 3]>::try_from(text.as_bytes()).ok();
        match (text.to_ascii_lowercase().as_str(), code) {
            ("requests", _) => Ok(Self::Requests),
            ("tokens", _) => Ok(Self::Tokens),
            (_, Some(code)) if code.iter().all(u8::is_ascii_uppercase) => Ok(Self::Money(Currency(code))),
            _ => Err(Expected {
                expected: "`requests`, `tokens` or a currency code in capitals, such as `USD`".to_owned(),
                help: nearest(text, ["requests", "tokens", "USD", "EUR"]),
            }),
        }
    }

    pub fn as_str(&self) -> &str {
        match self {
            Self::Requests => "requests",
            Self::Tokens => "tokens",
            Self::Money(currency) => currency.as_str(),
        }
    }

    pub fn is_money(self) -> bool {
        matches!(self, Self::Money(_))
    }

    /// The integer that the cluster counts: billionths of a currency, or else the amount itself.
    ///
    /// # Errors
    /// `Fractional`, or `TooLarge` if the result would exceed [`Unit::SCALED_MAX`].
    pub fn scale(self, amount: Decimal) -> Result<u64, BadAmount> {
        let scaled = match self {
            Self::Money(_) => u64::try_from(amount.to_billionths()).unwrap_or(u64::MAX),
            Self::Requests | Self::Tokens => amount.to_whole().ok_or(BadAmount::Fractional)?,
        };
        if scaled > Self::SCALED_MAX {
            return Err(BadAmount::TooLarge { max: self.unscale(Self::SCALED_MAX).whole });
        }
        Ok(scaled)
    }

    /// The inverse of [`Unit::scale`].
    pub fn unscale(self, scaled: u64) -> Decimal {
        match self {
            Self::Money(_) => Decimal::from_billionths(scaled),
            Self::Requests | Self::Tokens => Decimal::whole(scaled),
        }
    }

    /// Parses and scales an amount of this unit, exactly. For computed amounts, see [`Unit::parse_rounded`].
    ///
    /// # Errors
    /// Any [`BadAmount`].
    pub fn parse_scaled(self, text: &str) -> Result<u64, BadAmount> {
        self.scale(Decimal::parse(text)?)
    }
}

impl fmt::Display for Unit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

/// Implements the conversions that serialize a type as the string of its `Display` and `parse`.
macro_rules! serialized_as_string {
    ($($name:ty: $error:ty),+) => {$(
        impl TryFrom<String> for $name {
            type Error = $error;
            fn try_from(text: String) -> Result<Self, $error> {
                Self::parse(&text)
            }
        }

        impl From<$name> for String {
            fn from(value: $name) -> String {
                value.to_string()
            }
        }
    )+};
}
pub(crate) use serialized_as_string;

serialized_as_string!(Decimal: BadAmount, Amount: BadAmount, Unit: Expected);

/// The value type of a [`Decimal`]. It is read from the digits in the file, never through a float.
pub(crate) struct DecimalNumber;

impl Kind for DecimalNumber {
    type Value = Decimal;

    fn read(&self, value: &ConfigValue<'_>, diagnostics: &mut Diagnostics) -> Option<Decimal> {
        text(Decimal::parse).read(value, diagnostics)
    }

    fn shape(&self) -> Shape {
        Shape::Decimal
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const USD: Unit = Unit::Money(Currency(*b"USD"));

    #[test]
    fn decimals_are_read_exactly() {
        for (text, shown) in [
            ("0", "0"),
            ("0.10", "0.1"),
            ("10_000", "10000"),
            ("2.5e-6", "0.0000025"),
            ("1E3", "1000"),
            ("0.000000001000", "0.000000001"),
            ("999999999999999999.999999999", "999999999999999999.999999999"),
        ] {
            assert_eq!(Decimal::parse(text).map(String::from).as_deref(), Ok(shown), "{text}");
        }
    }

    #[test]
    fn an_invalid_amount_has_a_cause() {
        for text in ["", "1.", ".5", "1,5", "+1", "010", "1__0", "NaN", "0x10", "1e", "1e999", "--1", "1 000"]
        {
            assert_eq!(Decimal::parse(text), Err(BadAmount::NotANumber), "{text}");
        }
        assert_eq!(Decimal::parse("-0.5"), Err(BadAmount::Negative));
        assert_eq!(Decimal::parse("0.0000000001"), Err(BadAmount::TooPrecise));
        for text in ["1000000000000000001", "1e100", &"9".repeat(60)] {
            assert_eq!(Decimal::parse(text), Err(BadAmount::TooLarge { max: Unit::SCALED_MAX }), "{text}");
        }
        assert_eq!(Unit::Tokens.parse_scaled("1.5"), Err(BadAmount::Fractional));
        assert_eq!(USD.parse_scaled("1000000000.1"), Err(BadAmount::TooLarge { max: 1_000_000_000 }));
        assert_eq!(USD.parse_scaled("1.5"), Ok(1_500_000_000));
    }

    proptest! {
        #[test]
        fn scaled_amounts_round_trip_through_text(scaled in 0..=Unit::SCALED_MAX) {
            for unit in [Unit::Requests, USD] {
                prop_assert_eq!(unit.parse_scaled(&unit.unscale(scaled).to_string()), Ok(scaled));
            }
        }

        #[test]
        fn accepted_input_round_trips(text in "[-0-9_.eE]{0,45}") {
            if let Ok(amount) = Amount::parse(&text) {
                prop_assert_eq!(Amount::parse(&amount.to_string()), Ok(amount));
            }
        }
    }
}
