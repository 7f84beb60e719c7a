//! Validates models, and the routes that meter them.

use std::collections::{BTreeMap, BTreeSet};

use super::charges::check_reservation;
use super::names::Names;
use super::quotas::kind_of;
use crate::amount::{Decimal, Unit};
use crate::configuration::PartialConfiguration;
use crate::cost::Cost;
use crate::cost::OnDisconnect;
use crate::findings::{Findings, ValuePath};
use crate::ids::ModelName;
use crate::meter::{Api, Estimate, Meter, Model};
use crate::prices::Prices;
use crate::quota::QuotaKind;
use crate::route::Route;
use crate::section::Partial;
use crate::yaml::quote;

/// How the metered routes use one model.
#[derive(Default)]
struct ModelUse {
    /// The currencies of their metered quotas.
    currencies: BTreeSet<Unit>,
    /// Whether a route that generates output serves it, and whether such a route lists it by name.
    generates: bool,
    is_listed_to_generate: bool,
    embeds: bool,
}

impl ModelUse {
    /// Records that a route serves `model` through `meter`, and charges quotas in `units`.
    fn record(&mut self, model: &Partial<Model>, meter: &Meter, units: &BTreeSet<Unit>) {
        let model_apis = model.api.as_deref().unwrap_or_default();
        let apis = || meter.api.iter().filter(|api| model_apis.is_empty() || model_apis.contains(api));
        if apis().next().is_none() {
            return;
        }

        // On a route with several APIs, an output price shows that the model is not for embeddings.
        let output_price = model.per_million.iter().flatten().find_map(|prices| prices.output);
        let generates = apis().count() > 1 && output_price.is_some_and(|price| price.to_billionths() > 0);
        let embeds = !generates && apis().any(|api| *api == Api::OpenaiEmbeddings);

        // Several currencies on one route are already reported.
        self.currencies.extend(units.iter().find(|unit| unit.is_money()));
        self.embeds |= embeds;
        self.generates |= !embeds;
        self.is_listed_to_generate |= !embeds && !meter.models.is_empty();
    }
}

pub(super) fn check(configuration: &PartialConfiguration, names: &Names<'_>, findings: &mut Findings<'_>) {
    let routes = ValuePath::section("routes");
    let mut uses: BTreeMap<&str, ModelUse> = BTreeMap::new();
    for (index, route) in configuration.routes.iter().enumerate() {
        let Some(Some(meter)) = &route.meter else { continue };
        let path = routes.index(index);
        check_conflicts(route, &path, findings);
        if meter.estimate == Estimate::Tight && route.on_disconnect == Some(OnDisconnect::Cancel) {
            findings.warning(
                &path.key("on_disconnect"),
                "With `estimate: tight`, a client that disconnects before the usage arrives can spend four \
                 times its budget.",
                "remove `on_disconnect: cancel`, or use `estimate: worst-case`",
            );
        }

        let units = check_meter(names, route, meter, &path.key("meter"), findings);
        for model in &configuration.models {
            let Some(name) = model.name.as_ref().filter(|name| meter.serves(name)) else { continue };
            uses.entry(name.as_str()).or_default().record(model, meter, &units);
        }
    }

    let models = ValuePath::section("models");
    for model in &configuration.models {
        let Some(name) = &model.name else { continue };
        let path = models.key(name.as_str());
        check_model(model, &uses.remove(name.as_str()).unwrap_or_default(), &path, findings);
    }
}

/// A metered request reaches an upstream once, and its response is that upstream's.
fn check_conflicts(route: &Partial<Route>, path: &ValuePath<'_>, findings: &mut Findings<'_>) {
    const REPEATS: &str = "the provider would charge for a second request that no quota counts";
    const REPLAYS: &str = "a replayed response would report usage that did not occur";
    let conflicts = [
        ("hedge_after", route.hedge_after.is_some(), REPEATS),
        ("mirror", route.mirror.is_some(), REPEATS),
        ("idempotent", route.idempotent == Some(true), REPEATS),
        ("stale_if_error", route.stale_if_error.is_some(), REPLAYS),
        ("idempotency_keys", route.idempotency_keys.is_some(), REPLAYS),
        ("upgrades", route.upgrades.iter().flatten().next().is_some(), "a meter cannot read a WebSocket"),
    ];
    for (key, _, reason) in conflicts.into_iter().filter(|(_, is_set, _)| *is_set) {
        findings
            .key_error(&path.key(key), format!("`{key}` together with `meter`"), "only one of them")
            .help = Some(reason.to_owned());
    }
}

/// Returns the units of the quotas that the meter charges.
fn check_meter(
    names: &Names<'_>,
    route: &Partial<Route>,
    meter: &Meter,
    path: &ValuePath<'_>,
    findings: &mut Findings<'_>,
) -> BTreeSet<Unit> {
    let charges = route.charges.iter().flatten().filter(|charge| charge.cost == Cost::Metered);
    let quotas = charges.filter_map(|charge| names.quotas.get(charge.quota.as_str()));
    let quotas: Vec<(QuotaKind, Unit)> =
        quotas.filter_map(|quota| Some((kind_of(quota)?, quota.unit?))).collect();
    let units: BTreeSet<Unit> = quotas.iter().map(|(_, unit)| *unit).collect();

    if meter.is_llm() {
        if names.models.is_empty() {
            findings.key_error(path, "a meter, but no `models`", "the models that the route serves").help =
                Some("add `models: {NAME: {max_input_tokens: 128000, max_output_tokens: 4096}}`".into());
        } else {
            check_model_names(names, &meter.models, &path.key("models"), findings);
        }
        if units.iter().filter(|unit| unit.is_money()).count() > 1 {
            let found = format!("quotas in {}", listed(units.iter().filter(|unit| unit.is_money())));
            findings.key_error(path, found, "one currency, because prices are not converted");
        }
    } else if meter.pointer.is_some() && units.len() > 1 {
        let found = format!("quotas in {}", listed(&units));
        findings.key_error(path, found, "one unit, because `pointer` yields one number");
    } else if let Some(reserve) = meter.reserve {
        // A rate limit has the stricter bounds.
        let strictest = quotas.iter().find(|(kind, _)| *kind == QuotaKind::Rate).or(quotas.first());
        if let Some((kind, unit)) = strictest {
            check_reservation(reserve, *kind, *unit, &path.key("reserve"), findings);
        }
    }

    units
}

pub(super) fn check_model_names(
    names: &Names<'_>,
    models: &[ModelName],
    path: &ValuePath<'_>,
    findings: &mut Findings<'_>,
) {
    for (index, model) in
        models.iter().enumerate().filter(|(_, model)| !names.models.contains(model.as_str()))
    {
        findings.unknown(&path.index(index), model.as_str(), "a model", names.models.iter().copied());
    }
}

fn check_model(model: &Partial<Model>, used: &ModelUse, path: &ValuePath<'_>, findings: &mut Findings<'_>) {
    let (Some(name), Some(_)) = (&model.name, model.max_input_tokens) else { return };
    let name = quote(name.as_str());

    let has_output = model.max_output_tokens.is_some_and(|tokens| tokens > 0);
    if !has_output && (used.is_listed_to_generate || (used.generates && !used.embeds)) {
        let found = format!("{name} without `max_output_tokens`");
        findings.key_error(path, found, "a maximum, because a route serves the model to generate output");
    }
    if used.currencies.len() > 1 {
        let found = format!("{name}, which routes charge in {}", listed(&used.currencies));
        findings.key_error(path, found, "one currency, because prices are not converted");
    }

    check_price_overrides(model, has_output, path, findings);
    if has_output && !used.currencies.is_empty() {
        check_cache_price(model, path, findings);
    }

    match (&model.per_million, used.currencies.first()) {
        (Some(Some(prices)), _) => check_prices(prices, has_output, &path.key("per_million"), findings),
        (_, Some(currency)) => {
            let expected = format!("prices, because a route that serves it charges a quota in {currency}");
            findings.key_error(path, format!("{name} without `per_million`"), expected).help =
                Some("add them, or leave the model out of the route's `meter.models`".into());
        }
        _ => {}
    }
}

fn check_cache_price(model: &Partial<Model>, path: &ValuePath<'_>, findings: &mut Findings<'_>) {
    let Some(Some(prices)) = &model.per_million else { return };
    if prices.input != Decimal::ZERO && prices.cache_read.is_none() {
        findings.warning(
            &path.key("per_million"),
            "Without `cache_read`, cached input is billed at the `input` price, often ten times too high.",
            "add the provider's price, or repeat `input` if it has none",
        );
    }
}

fn check_price_overrides(
    model: &Partial<Model>,
    has_output: bool,
    path: &ValuePath<'_>,
    findings: &mut Findings<'_>,
) {
    let overrides = model.price_overrides.as_deref().unwrap_or_default();
    let has_surcharges = !overrides.is_empty()
        || model.region_factors.as_ref().is_some_and(|factors| !factors.is_empty())
        || matches!(model.per_tool_call, Some(Some(_)));
    if has_surcharges && !matches!(model.per_million, Some(Some(_))) {
        findings.key_error(path, "special prices without `per_million`", "the standard prices too");
    }

    let list = path.key("price_overrides");
    // The standard prices already apply without a tier, from 0 tokens.
    let mut conditions = BTreeSet::from([(None, 0)]);
    for (index, entry) in overrides.iter().enumerate() {
        let path = list.index(index);
        if !conditions.insert((entry.tier.as_deref(), entry.above_input_tokens)) {
            findings.error(
                &path,
                "a second set of prices for the same requests",
                "another `tier` or `above_input_tokens`",
            );
        }
        check_prices(&entry.per_million, has_output, &path.key("per_million"), findings);
    }
}

fn check_prices(prices: &Prices, has_output: bool, path: &ValuePath<'_>, findings: &mut Findings<'_>) {
    if has_output && prices.output.is_none() {
        findings.key_error(path, "no `output`", "the price of output tokens, which may be 0");
    }
    for (key, price) in prices.entries() {
        if let Some(price) = price.filter(|price| *price > Prices::MAX) {
            findings.error(&path.key(key), price.to_string(), format!("a price of at most {}", Prices::MAX));
        }
    }
}

fn listed<'a>(units: impl IntoIterator<Item = &'a Unit>) -> String {
    units.into_iter().map(Unit::as_str).collect::<Vec<_>>().join(" and ")
}
