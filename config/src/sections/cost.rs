//! What a request costs in a quota, and which responses are refunded.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::amount::{Decimal, DecimalNumber, serialized_as_string};
use crate::declare::{choice, section};
use crate::diagnostic::Expected;
use crate::expressions::{parse_expression_name, resembles_expression};
use crate::http::parse_header_name;
use crate::kind::{Kind, text};
use crate::reader::{ConfigValue, Diagnostics};
use crate::section::{Section, one_key, section};
use crate::shape::{Key, Presence, Shape};
use crate::yaml::Value;

/// The cost of one request, in the unit of its quota.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "Stored", into = "Stored")]
pub enum Cost {
    Fixed(Decimal),
    /// Reserved before the request, and settled from the response.
    Late(LateCost),
    /// Computed from the request, and then charged like a fixed cost.
    Computed(ComputedCost),
    /// Measured by the route's `meter`. This is the default for quotas of tokens and money; for quotas of
    /// requests, [`crate::gateway::parse`] fills in [`Cost::ONE`].
    #[default]
    Metered,
}

impl Cost {
    pub const ONE: Self = Self::whole(1);

    pub const fn whole(cost: u64) -> Self {
        Self::Fixed(Decimal::whole(cost))
    }

    /// The most that is reserved before the request. `None` if the meter decides.
    pub fn reservation(&self) -> Option<Decimal> {
        match self {
            Self::Fixed(cost) => Some(*cost),
            Self::Late(late) => Some(late.reserve),
            Self::Computed(computed) => Some(computed.max),
            Self::Metered => None,
        }
    }

    /// Whether only the response reveals the cost.
    pub fn is_late(&self) -> bool {
        matches!(self, Self::Late(_) | Self::Metered)
    }

    /// `None` unless the cost is a fixed whole number.
    pub fn to_whole(&self) -> Option<u64> {
        match self {
            Self::Fixed(cost) => cost.to_whole(),
            Self::Late(_) | Self::Computed(_) | Self::Metered => None,
        }
    }
}

/// The canonical JSON of a cost. Protocols before 4 know only `Whole`.
#[derive(Serialize, Deserialize)]
#[serde(untagged)]
enum Stored {
    Whole(u64),
    Fraction(Decimal),
    Late(LateCost),
    Computed(ComputedCost),
    Metered,
}

impl From<Stored> for Cost {
    fn from(stored: Stored) -> Self {
        match stored {
            Stored::Whole(cost) => Self::whole(cost),
            Stored::Fraction(cost) => Self::Fixed(cost),
            Stored::Late(late) => Self::Late(late),
            Stored::Computed(computed) => Self::Computed(computed),
            Stored::Metered => Self::Metered,
        }
    }
}

impl From<Cost> for Stored {
    fn from(cost: Cost) -> Self {
        match cost {
            Cost::Fixed(cost) => cost.to_whole().map_or(Self::Fraction(cost), Self::Whole),
            Cost::Late(late) => Self::Late(late),
            Cost::Computed(computed) => Self::Computed(computed),
            Cost::Metered => Self::Metered,
        }
    }
}

section! {
    /// A cost that only the response reveals.
    stored pub struct LateCost {
        /// The highest expected cost. It is reserved before the request is forwarded.
        reserve: Decimal = DecimalNumber.required(),
        /// Where the upstream reports the actual cost. The rest of the reservation is returned.
        settle: Settle = one_key().required(),
    }
}

section! {
    /// A cost that depends on the request.
    stored pub struct ComputedCost {
        /// The entry of the route's `values` that has the cost. A cost of 0 skips the quota.
        value: String = text(parse_expression_name).required(),
        /// The highest cost. A request that would cost more gets 400.
        max: Decimal = DecimalNumber.required(),
    }
}

choice! {
    /// The source of a late cost.
    #[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
    #[serde(rename_all = "lowercase")]
    pub enum Settle {
        /// The response header of this name.
        Header(String) = "header": text(parse_header_name),
    }
}

/// `2`, `0.05`, `{reserve: 100, settle: {header: x-cost}}` or `{value: pages, max: 100}`.
pub(crate) struct CostKind;

impl Kind for CostKind {
    type Value = Cost;

    fn read(&self, value: &ConfigValue<'_>, diagnostics: &mut Diagnostics) -> Option<Cost> {
        let cost = match value.value() {
            Value::Map(keys) if keys.iter().any(|(key, _)| matches!(key.text.as_str(), "value" | "max")) => {
                section::<ComputedCost>().read(value, diagnostics).map(Cost::Computed)
            }
            Value::Map(_) => section::<LateCost>().read(value, diagnostics).map(Cost::Late),
            Value::Text(source) if resembles_expression(source) => {
                value.report(diagnostics, "a number, or {value: NAME, max: NUMBER}").help =
                    Some("name the expression in the route's `values`".to_owned());
                None
            }
            _ => DecimalNumber.read(value, diagnostics).map(Cost::Fixed),
        };
        // The placeholder for an invalid cost avoids a second error about a missing one.
        Some(cost.unwrap_or(Cost::ONE))
    }

    fn shape(&self) -> Shape {
        // One section for both forms, because the export and the CRD cannot choose between two.
        let form = |keys: Vec<Key>, presence: &'static str| {
            keys.into_iter().map(move |key| Key { presence: Presence::Optional(presence), ..key })
        };
        let late = form(LateCost::keys(), "required for a late cost");
        let computed = form(ComputedCost::keys(), "required for a computed cost");
        Shape::Either(vec![DecimalNumber.shape(), Shape::Section(late.chain(computed).collect())])
    }
}

/// A response status such as `429`, or a class such as `5xx`. Serialized as a string.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub enum StatusPattern {
    Exact(u16),
    /// The first digit.
    Class(u16),
}

impl StatusPattern {
    /// # Errors
    /// A description of valid input.
    pub fn parse(text: &str) -> Result<Self, Expected> {
        let pattern = match text.to_ascii_lowercase().as_bytes() {
            [class @ b'2'..=b'5', b'x', b'x'] => Some(Self::Class(u16::from(class - b'0'))),
            [b'2'..=b'5', _, _] => text.parse().ok().map(Self::Exact),
            _ => None,
        };
        pattern.ok_or_else(|| "a status from 200 to 599, or a class such as 5xx".into())
    }

    pub fn matches(self, status: u16) -> bool {
        match self {
            Self::Exact(exact) => status == exact,
            Self::Class(class) => status / 100 == class,
        }
    }
}

impl fmt::Display for StatusPattern {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Exact(status) => write!(f, "{status}"),
            Self::Class(class) => write!(f, "{class}xx"),
        }
    }
}

serialized_as_string!(StatusPattern: Expected);

/// The value type of a [`StatusPattern`].
pub(crate) struct StatusOrClass;

impl Kind for StatusOrClass {
    type Value = StatusPattern;

    fn read(&self, value: &ConfigValue<'_>, diagnostics: &mut Diagnostics) -> Option<StatusPattern> {
        value.parse(diagnostics, StatusPattern::parse)
    }

    fn shape(&self) -> Shape {
        Shape::Either(vec![Shape::Number(200, 599), Shape::Words(vec!["2xx", "3xx", "4xx", "5xx"])])
    }
}

/// What happens to a request whose cost is not known yet when its client gives up.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum OnDisconnect {
    /// Reads the response until the cost is known.
    #[default]
    Finish,
    /// Cancels the upstream request. The unreported part of the reservation counts as lost.
    Cancel,
}
