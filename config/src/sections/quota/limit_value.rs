//! The value of a limit in a quota, a plan or a tenant: a rate or an amount.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::amount::{Amount, BadAmount, SoftLimit};
use crate::diagnostic::{Parsed, conclude};
use crate::findings::{Findings, ValuePath};
use crate::kind::Kind;
use crate::limit::{self, BURST, BURST_DEFAULT, Limit};
use crate::reader::{ConfigValue, Diagnostics, Expected, Fields, nearest};
use crate::section::Source;
use crate::shape::{Key, Presence, Shape};
use crate::yaml::{self, Value};

/// A limit of any kind of quota. Its serialized form is untagged, so it suits JSON but not binary formats.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(untagged)]
pub enum LimitValue {
    /// The token bucket of a rate limit.
    Rate(Limit),
    /// The amount per period of a calendar quota, or the slots of a concurrency limit.
    Amount(Amount),
}

impl LimitValue {
    /// Reads one limit in the configuration's syntax.
    ///
    /// # Errors
    /// The text is not a limit.
    pub fn parse(text: &str) -> Parsed<Self> {
        let tree = yaml::read(text).map_err(|diagnostic| vec![diagnostic])?;
        let mut diagnostics = Diagnostics::default();
        let limit = read(&ConfigValue::root(&tree), None, &mut diagnostics);
        conclude(diagnostics.list, limit)
    }

    pub fn rate(self) -> Option<Limit> {
        match self {
            Self::Rate(limit) => Some(limit),
            Self::Amount(_) => None,
        }
    }

    pub fn amount(self) -> Option<Amount> {
        match self {
            Self::Rate(_) => None,
            Self::Amount(amount) => Some(amount),
        }
    }

    /// The shortest configuration syntax for this limit, as JSON. Amounts are strings.
    pub fn to_json(self) -> serde_json::Value {
        match self {
            Self::Rate(limit) => limit.to_json(),
            Self::Amount(Amount::Soft(soft)) => {
                serde_json::json!({"included": soft.included, "up_to": soft.bound()})
            }
            Self::Amount(amount) => amount.to_string().into(),
        }
    }
}

impl From<Limit> for LimitValue {
    fn from(limit: Limit) -> Self {
        Self::Rate(limit)
    }
}

impl From<Amount> for LimitValue {
    fn from(amount: Amount) -> Self {
        Self::Amount(amount)
    }
}

/// The shortest configuration syntax.
impl fmt::Display for LimitValue {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Rate(limit) => limit.fmt(f),
            Self::Amount(amount) => amount.fmt(f),
        }
    }
}

/// The value type of a limit.
pub(super) struct RateOrAmount;

impl Kind for RateOrAmount {
    type Value = LimitValue;

    fn read(&self, value: &ConfigValue<'_>, diagnostics: &mut Diagnostics) -> Option<LimitValue> {
        read(value, None, diagnostics)
    }

    fn shape(&self) -> Shape {
        let mut forms = limit::shapes();
        forms.extend(amount_shapes());
        forms.push(soft_shape());
        Shape::Named("limit", Box::new(Shape::Either(forms)))
    }

    fn check(&self, value: &LimitValue, path: &ValuePath<'_>, findings: &mut Findings<'_>) {
        if let LimitValue::Rate(limit) = value {
            limit::check(limit, path, findings);
        }
    }
}

fn amount_shapes() -> Vec<Shape> {
    vec![Shape::Decimal, Shape::Words(vec!["unlimited"])]
}

const SOFT_KEYS: [&str; 2] = ["included", "up_to"];

fn soft_shape() -> Shape {
    let key = |name, about, shape| Key { name, about, presence: Presence::Required, shape };
    Shape::Section(vec![
        key(
            "included",
            "A soft limit of a calendar quota: usage beyond this amount is billed as overage.",
            Shape::Decimal,
        ),
        key(
            "up_to",
            "The total usage beyond which a soft limit rejects requests.",
            Shape::Either(amount_shapes()),
        ),
    ])
}

fn is_soft(value: &ConfigValue<'_>) -> bool {
    let entries = || value.entries(&mut Diagnostics::default()).unwrap_or_default();
    matches!(value.value(), Value::Map(_)) && entries().iter().any(|entry| SOFT_KEYS.contains(&entry.key()))
}

fn read_soft(value: &ConfigValue<'_>, diagnostics: &mut Diagnostics) -> Option<LimitValue> {
    let fields = value.fields(diagnostics, &SOFT_KEYS)?;
    let [included, up_to] = SOFT_KEYS.map(|key| {
        read_amount(fields.get_required(diagnostics, key)?, "an amount such as 10000", diagnostics)?.amount()
    });
    let (included, up_to) = included.zip(up_to)?;
    match SoftLimit::new(included, up_to) {
        Ok(soft) => Some(Amount::Soft(soft).into()),
        Err(bad) => {
            let found = format!("{{included: {included}, up_to: {up_to}}}");
            value.report_key(diagnostics, found, Expected::from(bad).expected);
            None
        }
    }
}

/// `burst` is the sibling key of the limit, if any.
fn read(
    value: &ConfigValue<'_>,
    burst: Option<&ConfigValue<'_>>,
    diagnostics: &mut Diagnostics,
) -> Option<LimitValue> {
    let is_rate = |text: &str| ["/", " per ", " in ", "rp"].into_iter().any(|part| text.contains(part));
    match value.text() {
        Some(text) if !is_rate(&text.to_ascii_lowercase()) => {
            let expected = "a rate such as 100/s, an amount such as 10000, or `unlimited`";
            read_amount(value, expected, diagnostics)
        }
        _ if is_soft(value) => read_soft(value, diagnostics),
        _ => limit::read(value, burst, diagnostics).map(LimitValue::Rate),
    }
}

/// `expected` is reported for a value that is not a number.
fn read_amount(value: &ConfigValue<'_>, expected: &str, diagnostics: &mut Diagnostics) -> Option<LimitValue> {
    let parse = |text: &str| {
        if may_have_thousands_separator(text) {
            return Err(Expected::from("an unambiguous number")
                .with_help("the dot could separate decimals or thousands; write 1.5 or 1500"));
        }
        Amount::parse(text).map_err(|bad| match bad {
            BadAmount::NotANumber if text.contains([',', ' ', '\'', '$', '€', '\u{a0}', '\u{202f}']) => {
                Expected::from(expected).with_help("write it without separators and units, as in 1500 or 1.5")
            }
            BadAmount::NotANumber => {
                Expected { expected: expected.to_owned(), help: nearest(text, ["unlimited"]) }
            }
            BadAmount::Negative => Expected::from(bad).with_help("for no limit, write `unlimited`"),
            bad => bad.into(),
        })
    };
    value.parse(diagnostics, parse).map(LimitValue::Amount)
}

/// `10.000` or `1.500`, as spreadsheets write thousands in many locales.
fn may_have_thousands_separator(text: &str) -> bool {
    let Some((whole, places)) = text.trim().split_once('.') else { return false };
    matches!(whole.parse(), Ok(1..=999_u16)) && matches!(places.as_bytes(), [b'0'..=b'9', b'0'..=b'9', b'0'])
}

/// A quota's own limit: the key `limit` with an optional sibling `burst`, or the key `concurrent`.
pub(super) struct OwnLimit;

impl Source for OwnLimit {
    type Value = LimitValue;

    fn keys(&self, name: &'static str, about: &'static str) -> Vec<Key> {
        let key = |name, about, presence, shape| Key { name, about, presence, shape };
        let concurrent = "A concurrency limit: the most requests in progress at once, WebSockets included.";
        vec![
            key(name, about, Presence::OneOf, RateOrAmount.shape()),
            key("concurrent", concurrent, Presence::OneOf, Shape::Either(amount_shapes())),
            key(
                "burst",
                "Shorthand for `burst` inside `limit`.",
                Presence::Optional(BURST_DEFAULT),
                BURST.shape(),
            ),
        ]
    }

    fn read(
        &self,
        name: &'static str,
        fields: &Fields<'_>,
        diagnostics: &mut Diagnostics,
    ) -> Option<LimitValue> {
        let Some(concurrent) = fields.get("concurrent") else {
            return read(fields.get_required(diagnostics, name)?, fields.get("burst"), diagnostics);
        };
        if let Some(limit) = fields.get(name) {
            limit.report_key(diagnostics, "`limit` together with `concurrent`", "exactly one of them").help =
                Some("declare two quotas; a route can charge both".to_owned());
            return None;
        }
        read_amount(concurrent, "a number of requests such as 20, or `unlimited`", diagnostics)
    }

    fn check(
        &self,
        name: &'static str,
        limit: &LimitValue,
        section: &ValuePath<'_>,
        findings: &mut Findings<'_>,
    ) {
        RateOrAmount.check(limit, &section.key(name), findings);
    }
}
