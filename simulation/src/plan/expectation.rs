//! Expectations: user-defined bounds on the results of a run, such as admitted and rejected requests, quota
//! utilisation, bills, latency and recovery time.
//!
//! ```yaml
//! expect:
//!   - {admitted: at least 95%, tenant: acme, after: 5s}
//!   - {refused: 0, route: catalogue}
//!   - {utilisation: at least 98%, quota: per-tenant, tenant: globex}
//!   - {billed: 12.50 to 13, quota: monthly, tenant: acme}
//!   - {latency: at most 200ms, percentile: 99}
//!   - {recovery: at most 5s}
//! ```

use std::fmt;

use config::amount::Decimal;
use config::quota::{KeyPart, Quota};
use config::reader::{ConfigValue, Diagnostics, Expected, Fields, nearest};
use config::yaml::Value;

use crate::history::event::ResponseClass;
use crate::plan::duration;
use crate::plan::yaml;
use crate::revision;
use crate::setup::Setup;
use crate::setup::client::ClientPlan;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Measure {
    /// Requests that reached an upstream.
    Admitted,
    /// Requests with this outcome.
    Responses(ResponseClass),
    /// Admitted tokens, in percent of what the quota allowed: the bucket's initial level plus its refill.
    /// Covers one tenant if the quota is keyed by tenant, and otherwise all buckets that admitted anything.
    Utilisation,
    /// `used` plus `overage` of a calendar quota, in all periods of the run. Covers one tenant if the quota is
    /// keyed by tenant, and otherwise all keys.
    Billed,
    /// The latency of served requests.
    Latency,
    /// From the end of the last fault until every node is ready and serves the same revision.
    Recovery,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Unit {
    /// Of requests.
    Count,
    /// Of the requests that were sent, or of the tokens that were allowed.
    Percent,
    /// Milliseconds.
    Time,
    /// In the unit of a quota.
    Amount,
}

impl Measure {
    /// With their keys in plans.
    pub const ALL: [(&'static str, Self); 10] = [
        ("admitted", Self::Admitted),
        ("served", Self::Responses(ResponseClass::Served)),
        ("refused", Self::Responses(ResponseClass::OverQuota)),
        ("unauthorized", Self::Responses(ResponseClass::Unauthorized)),
        ("failed", Self::Responses(ResponseClass::Failed)),
        ("unanswered", Self::Responses(ResponseClass::None)),
        ("utilisation", Self::Utilisation),
        ("billed", Self::Billed),
        ("latency", Self::Latency),
        ("recovery", Self::Recovery),
    ];

    fn name(self) -> &'static str {
        Self::ALL.iter().find(|(_, measure)| *measure == self).expect("every measure has a key").0
    }

    /// Whether an expectation of this measure may have `filter`, which is one of [`FILTERS`].
    fn accepts(self, filter: &str) -> bool {
        match filter {
            "quota" => matches!(self, Self::Utilisation | Self::Billed),
            "percentile" => self == Self::Latency,
            "client" | "route" => !matches!(self, Self::Utilisation | Self::Billed | Self::Recovery),
            "after" | "before" => !matches!(self, Self::Billed | Self::Recovery),
            _ => self != Self::Recovery,
        }
    }

    fn units(self) -> (&'static [Unit], &'static str) {
        match self {
            Self::Admitted | Self::Responses(_) => (
                &[Unit::Count, Unit::Percent],
                "requests, or a percentage of those sent, such as `at least 95%`, `at most 3`, \
                 `40 to 45` or `0`",
            ),
            Self::Utilisation => (&[Unit::Percent], "a percentage, such as `at least 98%` or `90% to 101%`"),
            Self::Billed => (
                &[Unit::Amount],
                "an amount in the quota's unit, such as `50`, `at most 12.50` or `90 to 100`",
            ),
            Self::Latency | Self::Recovery => (&[Unit::Time], "a time, such as `at most 200ms`"),
        }
    }
}

/// The allowed range of a figure, both ends included. In thousandths of a request, of a percent or of a
/// millisecond, or in billionths of an amount.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Bound {
    low: Option<u64>,
    high: Option<u64>,
    unit: Unit,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Expectation {
    pub measure: Measure,
    pub bound: Bound,
    /// Only requests of this tenant.
    pub tenant: Option<String>,
    /// Only requests of this client.
    pub client: Option<String>,
    /// Only requests of this route.
    pub route: Option<String>,
    /// Only for utilisation and bills, which need it.
    pub quota: Option<String>,
    /// Only for latency.
    pub percentile: Option<u64>,
    /// Only requests that were sent after this time, counted from the start of the clients.
    pub after_ms: Option<u64>,
    /// Only requests that were sent before this time.
    pub before_ms: Option<u64>,
}

/// A measured figure.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Figure {
    /// Requests, tokens, milliseconds, or billionths of an amount.
    pub found: f64,
    /// The requests that were sent, or the tokens that were allowed; none for times and amounts.
    pub of: Option<f64>,
}

impl Bound {
    /// Whether a figure lies in the range. If nothing was sent, it never does.
    pub fn holds(&self, figure: Figure) -> bool {
        if figure.of == Some(0.0) {
            return false;
        }
        let Some(found) = self.of(figure) else { return false };

        // Tolerates rounding.
        let found = if self.unit == Unit::Amount { found } else { found * 1_000.0 };
        self.low.is_none_or(|low| found >= low as f64 - 1e-6)
            && self.high.is_none_or(|high| found <= high as f64 + 1e-6)
    }

    /// Only its lower end, if it has one.
    pub fn lower(self) -> Option<Self> {
        self.low.is_some().then_some(Self { high: None, ..self })
    }

    /// Only its upper end, if it has one.
    pub fn upper(self) -> Option<Self> {
        self.high.is_some().then_some(Self { low: None, ..self })
    }

    fn of(&self, Figure { found, of }: Figure) -> Option<f64> {
        match self.unit {
            Unit::Count | Unit::Time | Unit::Amount => Some(found),
            Unit::Percent => of.filter(|of| *of > 0.0).map(|of| found * 100.0 / of),
        }
    }

    /// A figure, in the unit of this range.
    pub fn show(&self, figure: Figure) -> String {
        let Figure { found, of } = figure;
        match (self.unit, self.of(figure), of) {
            (Unit::Time, _, _) => duration::show(found.round() as u64),
            (Unit::Amount, _, _) => Decimal::from_billionths(found as u64).to_string(),
            (_, None, _) => "no data".to_owned(),
            (Unit::Percent, Some(part), Some(of)) => format!("{part:.3}% ({found:.0} of {of:.0})"),
            (_, _, Some(of)) => format!("{found:.0} of {of:.0}"),
            _ => format!("{found:.0}"),
        }
    }

    fn parse(text: &str, measure: Measure) -> Option<Self> {
        let one = |text: &str| match measure {
            Measure::Billed => billed_amount(text),
            _ => amount(text.trim()),
        };
        let (low, high) = if let Some(low) = text.strip_prefix("at least ") {
            (Some(one(low)?), None)
        } else if let Some(high) = text.strip_prefix("at most ") {
            (None, Some(one(high)?))
        } else {
            let (low, high) = text.split_once(" to ").unwrap_or((text, text));
            (Some(one(low)?), Some(one(high)?))
        };

        let unit = low.or(high)?.1;
        let fits =
            low.is_none_or(|low| low.1 == unit && high.is_none_or(|high| high.1 == unit && low.0 <= high.0));
        fits.then(|| Self { low: low.map(|it| it.0), high: high.map(|it| it.0), unit })
    }
}

/// `50` or `12.50`, in billionths.
fn billed_amount(text: &str) -> Option<(u64, Unit)> {
    let billionths = Decimal::parse(text).ok()?.to_billionths();
    Some((u64::try_from(billionths).ok()?, Unit::Amount))
}

/// `40`, `99.5%` or `200ms`, in thousandths.
fn amount(text: &str) -> Option<(u64, Unit)> {
    if let Ok(ms) = duration::parse(text) {
        return Some((ms.checked_mul(1_000)?, Unit::Time));
    }

    let (number, unit) = text.strip_suffix('%').map_or((text, Unit::Count), |number| (number, Unit::Percent));
    let (whole, fraction) = number.split_once('.').unwrap_or((number, ""));
    let is_digits = |text: &str| !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit());
    if !is_digits(whole) {
        return None;
    }
    let has_valid_fraction = unit == Unit::Percent && is_digits(fraction) && fraction.len() <= 3;
    if number.contains('.') && !has_valid_fraction {
        return None;
    }

    let whole: u64 = whole.parse().ok()?;
    let thousandths: u64 = format!("{fraction:0<3}").parse().ok()?;
    Some((whole.checked_mul(1_000)?.checked_add(thousandths)?, unit))
}

impl fmt::Display for Bound {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let one = |scaled: u64| match self.unit {
            Unit::Count => (scaled / 1_000).to_string(),
            Unit::Amount => Decimal::from_billionths(scaled).to_string(),
            Unit::Time => duration::show(scaled / 1_000),
            Unit::Percent if scaled.is_multiple_of(1_000) => format!("{}%", scaled / 1_000),
            Unit::Percent => {
                let digits = format!("{}.{:03}", scaled / 1_000, scaled % 1_000);
                format!("{}%", digits.trim_end_matches('0'))
            }
        };
        match (self.low.map(one), self.high.map(one)) {
            (Some(low), Some(high)) if low == high => f.write_str(&low),
            (Some(low), Some(high)) => write!(f, "{low} to {high}"),
            (Some(low), None) => write!(f, "at least {low}"),
            (None, high) => write!(f, "at most {}", high.unwrap_or_default()),
        }
    }
}

/// The form in reports. [`Expectation::yaml`] is the form in plans.
impl fmt::Display for Expectation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { measure, bound, .. } = self;
        match self.percentile {
            Some(percentile) => write!(f, "p{percentile} {} {bound}", measure.name())?,
            None => write!(f, "{} {bound}", measure.name())?,
        }
        let names = [
            ("quota", &self.quota),
            ("tenant", &self.tenant),
            ("client", &self.client),
            ("route", &self.route),
        ];
        for (key, of) in names {
            if let Some(of) = of {
                write!(f, ", {key} {of}")?;
            }
        }
        for (key, ms) in [("after", self.after_ms), ("before", self.before_ms)] {
            if let Some(ms) = ms {
                write!(f, ", {key} {}", duration::show(ms))?;
            }
        }
        Ok(())
    }
}

const FILTERS: [&str; 7] = ["tenant", "client", "route", "quota", "percentile", "after", "before"];
pub const EXPECTATIONS_MAX: usize = 200;
const PERCENTILE: u64 = 99;

impl Expectation {
    /// The YAML form.
    pub fn yaml(&self) -> String {
        let mut fields = vec![format!("{}: {}", self.measure.name(), self.bound)];
        let names = [
            ("tenant", &self.tenant),
            ("client", &self.client),
            ("route", &self.route),
            ("quota", &self.quota),
        ];
        for (key, name) in names {
            fields.extend(name.as_ref().map(|name| format!("{key}: {}", yaml::word(name))));
        }
        fields.extend(self.percentile.map(|percentile| format!("percentile: {percentile}")));
        for (key, ms) in [("after", self.after_ms), ("before", self.before_ms)] {
            fields.extend(ms.map(|ms| format!("{key}: {}", duration::show(ms))));
        }
        format!("{{{}}}", fields.join(", "))
    }

    /// Parses a list of expectations for a run of `for_ms`.
    pub fn list(
        entry: &ConfigValue<'_>,
        diagnostics: &mut Diagnostics,
        setup: &Setup,
        for_ms: u64,
    ) -> Vec<Self> {
        let items = entry.items(diagnostics, EXPECTATIONS_MAX);
        items.iter().filter_map(|entry| Self::read(entry, diagnostics, setup, for_ms)).collect()
    }

    fn read(
        entry: &ConfigValue<'_>,
        diagnostics: &mut Diagnostics,
        setup: &Setup,
        for_ms: u64,
    ) -> Option<Self> {
        let keys: Vec<&'static str> = Measure::ALL.iter().map(|(key, _)| *key).chain(FILTERS).collect();
        let mut fields = entry.fields(diagnostics, &keys)?;
        let (measure, bound) = read_measure(entry, &mut fields, diagnostics)?;
        let mut is_consistent = check_filters(measure, &mut fields, diagnostics);

        // Each filter is `None` if it is absent, and `Some(None)` if it is invalid.
        let tenant =
            fields.optional("tenant").map(|entry| entry.parse(diagnostics, |text| known_tenant(setup, text)));
        let client =
            fields.optional("client").map(|entry| entry.parse(diagnostics, |text| known_client(setup, text)));
        let route =
            fields.optional("route").map(|entry| entry.parse(diagnostics, |text| known_route(setup, text)));
        let quota = if measure.accepts("quota") {
            let name = fields.required(diagnostics, "quota");
            Some(name.and_then(|name| name.parse(diagnostics, |text| known_quota(setup, measure, text))))
        } else {
            None
        };

        let percentile = if measure.accepts("percentile") {
            Some(fields.or(diagnostics, "percentile", PERCENTILE, |diagnostics, entry| {
                entry.integer(diagnostics, 1..=100)
            }))
        } else {
            None
        };
        let after_ms = time(&mut fields, diagnostics, "after", 0, for_ms);
        let earliest = after_ms.flatten().map_or(1, |after| after + 1);
        let before_ms = time(&mut fields, diagnostics, "before", earliest, for_ms);

        if let Some(Some(quota)) = &quota
            && counts_by_tenant(setup, quota) != tenant.is_some()
        {
            let wanted = if tenant.is_none() {
                "a `tenant`: the quota counts by tenant"
            } else {
                "no `tenant`: the quota does not count by tenant"
            };
            entry.report(diagnostics, wanted);
            is_consistent = false;
        }

        let is_selected = |sender: &ClientPlan| {
            selects(&tenant, &sender.tenant)
                && selects(&client, sender.name())
                && selects(&route, &sender.route)
        };
        let is_filtered = tenant.is_some() || client.is_some() || route.is_some();
        if is_filtered && !setup.clients.iter().any(is_selected) {
            entry.report(diagnostics, "tenant, client and route of one client in `traffic`");
            is_consistent = false;
        }

        // Every error has been reported by now.
        if !is_consistent {
            return None;
        }
        Some(Self {
            measure,
            bound: bound?,
            tenant: valid(tenant)?,
            client: valid(client)?,
            route: valid(route)?,
            quota: valid(quota)?,
            percentile,
            after_ms: valid(after_ms)?,
            before_ms: valid(before_ms)?,
        })
    }
}

/// Reads the only measure of an expectation, with its bound if that is valid.
fn read_measure(
    entry: &ConfigValue<'_>,
    fields: &mut Fields<'_>,
    diagnostics: &mut Diagnostics,
) -> Option<(Measure, Option<Bound>)> {
    let named: Vec<_> =
        Measure::ALL.iter().filter_map(|(key, measure)| Some((*measure, fields.optional(key)?))).collect();
    let [(measure, bound)] = named.as_slice() else {
        let measures: Vec<&str> = Measure::ALL.iter().map(|(key, _)| *key).collect();
        entry.report(diagnostics, format!("one of {}, and only one", measures.join(", ")));
        return None;
    };
    Some((*measure, read_bound(bound, *measure, diagnostics)))
}

/// Removes and reports the filters that `measure` does not accept. Returns `true` if there were none.
fn check_filters(measure: Measure, fields: &mut Fields<'_>, diagnostics: &mut Diagnostics) -> bool {
    let mut is_valid = true;
    for key in FILTERS {
        if !measure.accepts(key)
            && let Some(entry) = fields.optional(key)
        {
            entry.report_key(
                diagnostics,
                format!("`{key}`"),
                format!("no `{key}` beside `{}`", measure.name()),
            );
            is_valid = false;
        }
    }
    is_valid
}

/// An absent or invalid filter selects every name.
fn selects(filter: &Option<Option<String>>, name: &str) -> bool {
    match filter {
        Some(Some(wanted)) => wanted == name,
        _ => true,
    }
}

/// Returns `None` if the key is present but its value is invalid.
fn valid<T>(field: Option<Option<T>>) -> Option<Option<T>> {
    match field {
        Some(None) => None,
        Some(read) => Some(read),
        None => Some(None),
    }
}

fn read_bound(entry: &ConfigValue<'_>, measure: Measure, diagnostics: &mut Diagnostics) -> Option<Bound> {
    let (units, wanted) = measure.units();
    // In YAML, `refused: 0` is a number.
    let read = match entry.value() {
        Value::Integer(number) => Bound::parse(&number.to_string(), measure),
        Value::Float(number) if measure == Measure::Billed => Bound::parse(&number.to_string(), measure),
        Value::Text(text) => Bound::parse(text, measure),
        _ => None,
    };
    let fits = read.filter(|bound| units.contains(&bound.unit));
    if fits.is_none() {
        entry.report(diagnostics, wanted);
    }
    fits
}

fn time(
    fields: &mut Fields<'_>,
    diagnostics: &mut Diagnostics,
    key: &str,
    low_ms: u64,
    high_ms: u64,
) -> Option<Option<u64>> {
    let between = |text: &str| {
        let ms = duration::parse(text).ok().filter(|ms| (low_ms..=high_ms).contains(ms));
        let ends = (duration::show(low_ms), duration::show(high_ms));
        ms.ok_or_else(|| {
            Expected::from(format!("a time from {} to {}, the end of the run", ends.0, ends.1).as_str())
        })
    };
    fields.optional(key).map(|entry| entry.parse(diagnostics, between))
}

/// Whether the quota is keyed by tenant in some revision.
fn counts_by_tenant(setup: &Setup, quota: &str) -> bool {
    let mut held = setup.gateway.iter().filter_map(|revision| revision.quota(quota));
    held.any(|quota| quota.key.contains(&KeyPart::Tenant))
}

fn known_tenant(setup: &Setup, text: &str) -> Result<String, Expected> {
    let known = || setup.clients.iter().map(|client| client.tenant.as_str());
    match known().any(|tenant| tenant == text) {
        true => Ok(text.to_owned()),
        false => Err(Expected {
            expected: "the tenant of a client in `traffic`".to_owned(),
            help: nearest(text, known()),
        }),
    }
}

fn known_client(setup: &Setup, text: &str) -> Result<String, Expected> {
    let known = || setup.clients.iter().map(ClientPlan::name);
    match known().any(|client| client == text) {
        true => Ok(text.to_owned()),
        false => Err(Expected {
            expected: "the client name of a client in `traffic`".to_owned(),
            help: nearest(text, known()),
        }),
    }
}

/// Accepts any name if no configuration could be read.
fn known_route(setup: &Setup, text: &str) -> Result<String, Expected> {
    if setup.gateway.is_empty() {
        return Ok(text.to_owned());
    }
    revision::known_route(&setup.gateway, text)
}

/// Accepts any name if no configuration could be read.
fn known_quota(setup: &Setup, measure: Measure, text: &str) -> Result<String, Expected> {
    if setup.gateway.is_empty() {
        return Ok(text.to_owned());
    }

    let quotas = || setup.gateway.iter().flat_map(|revision| &revision.document.quotas);
    let is_billed = measure == Measure::Billed;
    let can_be_measured = |quota: &&Quota| !is_billed || quota.records_usage();
    let known = || quotas().filter(can_be_measured).map(|quota| quota.name.as_str());
    let expected =
        if is_billed { "the name of a calendar quota that has usage rows" } else { "the name of a quota" };
    match known().any(|quota| quota == text) {
        true => Ok(text.to_owned()),
        false => Err(Expected { expected: expected.to_owned(), help: nearest(text, known()) }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bounds_round_trip() {
        for text in
            ["at least 95%", "at most 99.5%", "40 to 45", "0", "at most 200ms", "1.500s to 2s", "100%"]
        {
            assert_eq!(
                Bound::parse(text, Measure::Admitted).map(|bound| bound.to_string()).as_deref(),
                Some(text)
            );
        }
        for text in ["", "least 5", "45 to 40", "1 to 2%", "1.5", "-1", "5 %%", "at least", "1.%", "1.2345%"]
        {
            assert_eq!(Bound::parse(text, Measure::Admitted), None, "{text}");
        }
    }

    #[test]
    fn amounts_keep_all_their_decimal_places() {
        let shown = |text| Bound::parse(text, Measure::Billed).map(|bound| bound.to_string());
        for text in ["0", "50", "at most 12.5", "0.000000001 to 0.0042"] {
            assert_eq!(shown(text).as_deref(), Some(text));
        }
        for text in ["5%", "5s", "-1", "2 to 1.5", "0.0000000001", "99999999999"] {
            assert_eq!(shown(text), None, "{text}");
        }
    }

    #[test]
    fn a_figure_is_in_a_bound_or_it_is_not() {
        let holds = |text: &str, found: f64, of: Option<f64>| {
            Bound::parse(text, Measure::Admitted).expect("it is one").holds(Figure { found, of })
        };
        assert!(holds("at least 95%", 95.0, Some(100.0)) && !holds("at least 95%", 94.9, Some(100.0)));
        assert!(holds("40 to 45", 45.0, Some(9.0)) && !holds("40 to 45", 46.0, Some(9.0)));
        assert!(holds("0", 0.0, None) && !holds("0", 1.0, None));
        assert!(!holds("at most 5%", 0.0, Some(0.0)) && !holds("0", 0.0, Some(0.0)), "nothing was sent");
        assert!(holds("at most 200ms", 200.0, None) && !holds("at most 200ms", 200.5, None));
    }
}
