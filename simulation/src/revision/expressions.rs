//! The expressions whose results the simulator knows without the gateway's evaluator.
//!
//! Each reads one of a client's [inputs](crate::setup::client::Input), and has one of these forms:
//!
//! ```text
//! request.headers['x-simulated-input-NAME']             a value in a quota's key, or a class
//! int(request.headers['x-simulated-input-NAME'])        a cost; `double` allows fractions
//! request.headers['x-simulated-input-NAME'] == 'TEXT'   a rule or a `when`; also with `!=`
//! ```
//!
//! The nodes run these. [`substitutions`](super::substitutions) replaces all others. Source:
//! `docs/guides/expressions.md`.

use config::amount::{Decimal, Unit};
use config::cost::{ComputedCost, Cost};
use config::expressions::ExpressionSource;
use config::ids::QuotaName;
use config::quota::{KeyPart, Mode, Quota};
use config::route::{Charge, QuotaChoice, Route};
use http::HeaderMap;

use super::Revision;
use crate::history::request::INPUT_PREFIX;

/// An expression of a known form. Each variant has the name of its header.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Form<'s> {
    Text(&'s str),
    Integer(&'s str),
    Double(&'s str),
    Comparison { header: &'s str, literal: &'s str, is_equality: bool },
}

impl<'s> Form<'s> {
    fn of(source: &'s ExpressionSource) -> Option<Self> {
        let source = source.as_str();
        let argument = |function: &str| header_name(source.strip_prefix(function)?.strip_suffix(')')?);
        if let Some(header) = argument("int(") {
            return Some(Self::Integer(header));
        }
        if let Some(header) = argument("double(") {
            return Some(Self::Double(header));
        }

        for (operator, is_equality) in [(" == '", true), (" != '", false)] {
            if let Some((left, right)) = source.split_once(operator) {
                let literal = right.strip_suffix('\'').filter(|literal| is_word(literal))?;
                return Some(Self::Comparison { header: header_name(left)?, literal, is_equality });
            }
        }
        header_name(source).map(Self::Text)
    }
}

/// The header that `source` selects, if that is an input.
fn header_name(source: &str) -> Option<&str> {
    let name = source.strip_prefix("request.headers['")?.strip_suffix("']")?;
    name.strip_prefix(INPUT_PREFIX).is_some_and(is_word).then_some(name)
}

/// Whether a string can be the name or a value of an input. Such a header has no other readings.
pub fn is_word(text: &str) -> bool {
    let is_allowed = |byte: u8| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'-' | b'.');
    (1..=32).contains(&text.len()) && text.bytes().all(is_allowed)
}

/// The expression that reads an input.
pub fn input(name: &str) -> String {
    format!("request.headers['{INPUT_PREFIX}{name}']")
}

pub fn is_known_condition(source: &ExpressionSource) -> bool {
    matches!(Form::of(source), Some(Form::Comparison { .. }))
}

pub fn is_known_cost(source: &ExpressionSource) -> bool {
    matches!(Form::of(source), Some(Form::Integer(_) | Form::Double(_)))
}

pub fn is_known_key(source: &ExpressionSource) -> bool {
    matches!(Form::of(source), Some(Form::Text(_)))
}

/// A `when`, a cost or a key cannot be computed, so the request gets 400.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct InvalidValue;

/// The expressions of a route, for one request.
#[derive(Clone, Copy)]
pub struct Evaluation<'a> {
    pub route: &'a Route,
    pub headers: &'a HeaderMap,
}

impl<'a> Evaluation<'a> {
    /// A rule that fails is not met.
    pub fn meets_rules(self) -> bool {
        self.route.require.values().all(|rule| self.condition(rule.expression()) == Ok(true))
    }

    /// Whether an enforced choice has no quota for the request's class, which gets 403.
    pub fn has_unlisted_class(self, revision: &Revision) -> bool {
        self.route.charges.iter().any(|charge| {
            let Some(choice) = &charge.choice else { return false };
            revision.quota(charge.quota.as_str()).is_some_and(|quota| quota.mode == Mode::Enforce)
                && charge.when.as_ref().is_none_or(|when| self.condition(when) == Ok(true))
                && self.key(&choice.value).is_ok_and(|class| quota_of(choice, class).is_none())
        })
    }

    pub fn has_valid_values(self, revision: &Revision) -> bool {
        self.route.charges.iter().all(|charge| {
            revision.quota(charge.quota.as_str()).is_none_or(|quota| self.cost(charge, quota).is_ok())
        })
    }

    /// Whether the request may go on to its quotas and its upstream.
    pub fn passes(self, revision: &Revision) -> bool {
        self.meets_rules() && !self.has_unlisted_class(revision) && self.has_valid_values(revision)
    }

    /// The cost in a quota, with a computed one as a fixed one. `None` if the request skips the quota.
    pub fn cost(self, charge: &Charge, quota: &Quota) -> Result<Option<Cost>, InvalidValue> {
        if let Some(when) = &charge.when
            && !self.condition(when)?
        {
            return Ok(None);
        }
        if let Some(choice) = &charge.choice
            && quota_of(choice, self.key(&choice.value)?) != Some(&charge.quota)
        {
            return Ok(None);
        }

        let cost = match &charge.cost {
            Cost::Computed(computed) => match self.amount(computed, quota.unit)? {
                Decimal::ZERO => return Ok(None),
                amount => Cost::Fixed(amount),
            },
            other => other.clone(),
        };
        for name in quota.key.iter().filter_map(KeyPart::value_name) {
            self.key(name)?;
        }
        Ok(Some(cost))
    }

    /// The value with this name, as a part of a quota's key.
    pub fn key(self, name: &str) -> Result<&'a str, InvalidValue> {
        match self.value(name) {
            Some(Form::Text(header)) => self.header(header),
            _ => unreachable!("other keys are substituted"),
        }
    }

    fn amount(self, cost: &ComputedCost, unit: Unit) -> Result<Decimal, InvalidValue> {
        let number = match self.value(&cost.value) {
            Some(Form::Integer(header)) => self.header(header)?.parse::<i64>().ok().map(|it| it as f64),
            Some(Form::Double(header)) => self.header(header)?.parse::<f64>().ok(),
            _ => unreachable!("other costs are substituted"),
        };
        let max = cost.max.to_billionths() as f64 / 1e9;
        let number = number.filter(|number| (0.0..=max).contains(number)).ok_or(InvalidValue)?;

        Ok(if unit.is_money() {
            Decimal::from_billionths((number * 1e9).round() as u64)
        } else {
            Decimal::whole(number.ceil() as u64)
        })
    }

    fn condition(self, source: &ExpressionSource) -> Result<bool, InvalidValue> {
        let Some(Form::Comparison { header, literal, is_equality }) = Form::of(source) else {
            unreachable!("other conditions are substituted")
        };
        Ok((self.header(header)? == literal) == is_equality)
    }

    fn value(self, name: &str) -> Option<Form<'a>> {
        Form::of(self.route.values.get(name)?)
    }

    fn header(self, name: &str) -> Result<&'a str, InvalidValue> {
        self.headers.get(name).and_then(|value| value.to_str().ok()).ok_or(InvalidValue)
    }
}

fn quota_of<'c>(choice: &'c QuotaChoice, class: &str) -> Option<&'c QuotaName> {
    choice.quotas.get(class).or(choice.default.as_ref())
}

#[cfg(test)]
mod tests {
    use http::HeaderName;

    use super::*;

    const TEXT: &str = "
upstreams: {u: {endpoints: 'http://u'}}
quotas: {rows: {key: {value: project}, limit: 50/min}}
routes:
- name: import
  match: {path: /}
  upstream: u
  access: public
  require:
    writers: request.headers['x-simulated-input-role'] != 'guest'
  values:
    project: request.headers['x-simulated-input-project']
    rows: double(request.headers['x-simulated-input-rows'])
  quotas:
    - quota: rows
      cost: {value: rows, max: 5}
      when: request.headers['x-simulated-input-mode'] == 'live'
";

    /// Whether a valid request with one input changed meets the rules, and its cost.
    fn evaluate(changed: &str, value: Option<&str>) -> (bool, Result<Option<Cost>, InvalidValue>) {
        let revision = Revision::parse("text", TEXT).unwrap_or_else(|why| panic!("{why}"));
        assert_eq!(revision.substitutions.lines().count(), 0);

        let mut headers = HeaderMap::new();
        for (name, valid) in [("role", "admin"), ("project", "a"), ("rows", "2"), ("mode", "live")] {
            let header: HeaderName = format!("{INPUT_PREFIX}{name}").parse().expect("a valid name");
            if let Some(value) = if name == changed { value } else { Some(valid) } {
                headers.insert(header, value.parse().expect("a valid value"));
            }
        }

        let route = &revision.document.routes[0];
        let evaluation = Evaluation { route, headers: &headers };
        (evaluation.meets_rules(), evaluation.cost(&route.charges[0], &revision.document.quotas[0]))
    }

    #[test]
    fn a_cost_is_rounded_up_and_must_be_within_its_bounds() {
        let cost = |rows| evaluate("rows", rows).1;
        assert_eq!(cost(Some("2.25")), Ok(Some(Cost::whole(3))));
        assert_eq!(cost(Some("5")), Ok(Some(Cost::whole(5))));
        assert_eq!(cost(Some("0")), Ok(None));
        for invalid in [Some("5.5"), Some("-1"), Some("many"), Some("nan"), None] {
            assert_eq!(cost(invalid), Err(InvalidValue), "{invalid:?}");
        }
    }

    #[test]
    fn a_missing_input_fails_its_rule_condition_or_key() {
        assert_eq!(evaluate("mode", Some("test")), (true, Ok(None)));
        assert_eq!(evaluate("mode", None), (true, Err(InvalidValue)));
        assert_eq!(evaluate("project", None), (true, Err(InvalidValue)));
        assert!(!evaluate("role", Some("guest")).0 && !evaluate("role", None).0);
    }

    #[test]
    fn other_expressions_are_unknown() {
        let known = input("a");
        for source in [
            "request.headers['x-tier'] == 'gold'".to_owned(),
            format!("{known} == 'a' || {known} == 'b'"),
            format!("int({known}) + int({known})"),
            format!("{known}.lowerAscii()"),
        ] {
            assert_eq!(Form::of(&ExpressionSource::parse(&source).expect("it is short")), None, "{source}");
        }
    }
}
