//! Late and metered costs: the scripts that a route's clients draw, and the amounts that follow from a
//! script.

use config::amount::{Decimal, Unit};
use config::cost::{ComputedCost, Cost, Settle};
use config::ids::UpstreamName;
use config::meter::{Api, Meter, Model};
use config::model_routing::ModelMatch;
use config::route::Route;

use crate::history::request::RequestedModel;
use crate::history::script::{Candidate, Failure, ModelCall, Outage, Script, Usage};
use crate::machine::random::Random;
use crate::revision::Revision;
use crate::setup::client::ResponsePlan;

/// The output that clients request, unless the model allows less.
const OUTPUT_TOKENS_MAX: u64 = 1_000;
/// Each failure of a client's plan affects one in this many requests.
const FAILURE_ONE_IN: u64 = 10;

/// An amount that is only known to be within bounds, in requests, tokens or billionths of a currency.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Bounds {
    pub min: u128,
    pub max: u128,
}

impl Bounds {
    /// The lowest and the highest amount, or 0 if there are none.
    pub fn spanning(amounts: impl Iterator<Item = u128> + Clone) -> Self {
        Self { min: amounts.clone().min().unwrap_or(0), max: amounts.max().unwrap_or(0) }
    }

    pub fn up_to(max: u128) -> Self {
        Self { min: 0, max }
    }
}

/// What one request reserves in one quota, and what it really costs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Price {
    pub reservation: Bounds,
    /// `None` if the response has no cost.
    pub cost: Option<Bounds>,
}

/// An amount in the integer unit of [`Bounds`]. A fraction of a request or of a token is rounded either way.
pub fn scaled(unit: Unit, amount: Decimal) -> Bounds {
    let divisor = if unit.is_money() { 1 } else { 1_000_000_000 };
    Bounds { min: amount.to_billionths() / divisor, max: amount.to_billionths().div_ceil(divisor) }
}

/// Whether a cost is final before the request is forwarded.
pub fn is_known_in_advance(cost: &Cost) -> bool {
    matches!(cost, Cost::Fixed(_) | Cost::Computed(_))
}

/// Where a route's responses report their costs.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct CostSources {
    /// Each header, with the reservation that it settles.
    headers: Vec<(String, Decimal)>,
    meter: Option<Meter>,
    model: Option<Model>,
    /// `None` is the first model, through the meter's first API.
    requested: Option<RequestedModel>,
    candidates: Vec<Candidate>,
}

impl CostSources {
    /// Those of a route in any revision. Of several meters, the first counts.
    pub fn of(revisions: &[Revision], route: &str, requested: Option<&RequestedModel>) -> Self {
        let mut sources = Self { requested: requested.cloned(), ..Self::default() };
        for revision in revisions {
            let Some(route) = revision.route(route) else { continue };
            for charge in &route.charges {
                let Cost::Late(late) = &charge.cost else { continue };
                let Settle::Header(header) = &late.settle;
                if sources.headers.iter().all(|(known, _)| known != header) {
                    sources.headers.push((header.clone(), late.reserve));
                }
            }

            if sources.meter.is_none() {
                sources.meter = route.meter.as_deref().cloned();
                sources.model = revision.called_model(route, requested).cloned();
            }
        }

        // Any revision may add fallbacks for the model.
        let Some(model) = sources.model_name() else { return sources };
        let api = requested.map(|model| model.api);
        for revision in revisions {
            let routes = revision.document.routes.iter().filter(|held| held.name.as_str() == route);
            for candidate in routes.flat_map(|route| revision.candidates(route, &model, api)) {
                if !sources.candidates.contains(&candidate) {
                    sources.candidates.push(candidate);
                }
            }
        }
        sources
    }

    fn model_name(&self) -> Option<String> {
        match &self.requested {
            Some(requested) => Some(requested.name.clone()),
            None => self.model.as_ref().map(requested_name),
        }
    }

    pub fn has_meter(&self) -> bool {
        self.meter.is_some()
    }

    /// Draws the script of one request.
    pub fn script(&self, plan: &ResponsePlan, random: &mut Random) -> Script {
        let time_ms = random.within(plan.time_ms.0..=plan.time_ms.1);
        let index = usize::try_from(random.within(0..=FAILURE_ONE_IN - 1)).expect("a small number");
        let failure = plan.failures.get(index).copied();
        let percent =
            if failure == Some(Failure::Overrun) { random.within(200..=400) } else { random.within(1..=100) };
        let gives_up = matches!(failure, Some(Failure::Disconnect | Failure::Deadline));
        let header = |(name, reserve): &(String, Decimal)| (name.clone(), share(*reserve, percent));
        Script {
            time_ms,
            headers_percent: plan.headers_percent.unwrap_or(25),
            logged_headers_ms: None,
            failure,
            give_up_ms: gives_up.then(|| random.within(1..=time_ms.max(10))),
            cost_headers: self.headers.iter().map(header).collect(),
            usage: self.usage(percent, plan.failures.contains(&Failure::Error), random),
        }
    }

    /// Usage of this percentage of the reservation, roughly.
    fn usage(&self, percent: u64, has_errors: bool, random: &mut Random) -> Option<Usage> {
        let meter = self.meter.as_ref()?;
        let Some(&api) = meter.api.first() else {
            return Some(Usage::AtPointer {
                pointer: meter.pointer.clone()?,
                cost: share(meter.reserve?, percent),
            });
        };

        let api = self.requested.as_ref().map_or(api, |model| model.api);
        let model = self.model.as_ref()?;
        let has_output = api != Api::OpenaiEmbeddings;
        let output_tokens_max = if has_output { model.max_output_tokens.min(OUTPUT_TOKENS_MAX) } else { 0 };
        let input_tokens = match percent {
            ..=100 => ModelCall::INPUT_TOKENS.min(model.max_input_tokens),
            _ => ModelCall::INPUT_RESERVED_MAX * percent / 100,
        };

        let is_streamed = has_output && !random.one_in(4);
        let mut candidates = self.candidates.clone();
        if has_errors && candidates.len() > 1 {
            for candidate in &mut candidates {
                candidate.outage = draw_outage(is_streamed, random);
            }
        }

        Some(Usage::Model(ModelCall {
            api,
            model: self.model_name()?,
            candidates,
            is_streamed,
            requests_usage: random.one_in(2),
            output_tokens_max,
            input_tokens,
            output_tokens: output_tokens_max * percent / 100,
        }))
    }
}

fn draw_outage(is_streamed: bool, random: &mut Random) -> Option<Outage> {
    match random.within(1..=20) {
        1 => Some(Outage::RateLimited),
        2..=5 if is_streamed => Some(Outage::ErrorEvent),
        2..=8 => Some(Outage::Unavailable),
        _ => None,
    }
}

/// The name by which clients call a model.
pub fn requested_name(model: &Model) -> String {
    model.name.as_str().replace('*', "any")
}

/// A percentage of an amount. It is a whole number if the amount is.
fn share(amount: Decimal, percent: u64) -> Decimal {
    let text = match amount.to_whole() {
        Some(whole) => (u128::from(whole) * u128::from(percent)).div_ceil(100).to_string(),
        None => format!("{}e-9", amount.to_billionths() * u128::from(percent) / 100),
    };
    Decimal::parse(&text).unwrap_or(amount)
}

impl Revision {
    /// The model that the clients of a metered route call: the first one with fallbacks, or else the first.
    pub fn first_model(&self, route: &Route) -> Option<&Model> {
        let meter = route.meter.as_ref()?;
        let api = *meter.api.first()?;
        let served =
            self.document.models.iter().filter(|model| meter.serves(&model.name) && model.supports(api));
        served.min_by_key(|model| model.fallbacks.is_empty())
    }

    /// The entry of `models` for a call, if the route serves it. By default it is [`Revision::first_model`].
    pub fn called_model(&self, route: &Route, requested: Option<&RequestedModel>) -> Option<&Model> {
        let Some(requested) = requested else { return self.first_model(route) };
        let model = ModelMatch::find(&self.document.models, &requested.name)?.model;
        route.meter.as_ref()?.apis_of(model).any(|api| api == requested.api).then_some(model)
    }

    /// The models that may serve a request for `name`, whatever the tenant's plan. The default `api` is the
    /// meter's first.
    pub fn candidates(&self, route: &Route, name: &str, api: Option<Api>) -> Vec<Candidate> {
        let models = &self.document.models;
        let candidate = |model: &str, provider_model: String, own: Option<&UpstreamName>| {
            let upstreams = match own {
                Some(own) => vec![own.to_string()],
                None => route.upstreams().map(ToString::to_string).collect(),
            };
            Candidate { model: model.to_owned(), provider_model, upstreams, outage: None }
        };

        let Some((meter, requested)) = route.meter.as_ref().zip(ModelMatch::find(models, name)) else {
            return vec![candidate(name, name.to_owned(), None)];
        };

        let all = std::iter::once(requested.clone()).chain(requested.fallbacks(models));
        let api = api.or(meter.api.first().copied());
        all.filter(|it| api.is_none_or(|api| meter.apis_of(it.model).any(|own| own == api)))
            .map(|it| candidate(it.model.name.as_str(), it.provider_model(), it.model.upstream.as_ref()))
            .collect()
    }

    /// The price of a request on a route, in a quota of this unit. `served_by` is the last model that it
    /// reached.
    pub fn price(
        &self,
        route: &Route,
        cost: &Cost,
        unit: Unit,
        script: Option<&Script>,
        served_by: Option<&Candidate>,
    ) -> Price {
        let reported = script.filter(|script| script.failure != Some(Failure::NoUsage));
        match (cost, script.and_then(|script| script.usage.as_ref())) {
            (Cost::Fixed(cost) | Cost::Computed(ComputedCost { max: cost, .. }), _) => {
                Price { reservation: scaled(unit, *cost), cost: Some(scaled(unit, *cost)) }
            }
            (Cost::Late(late), _) => {
                let Settle::Header(header) = &late.settle;
                let mut headers = reported.into_iter().flat_map(|script| &script.cost_headers);
                let cost = headers.find(|(name, _)| name == header).map(|(_, cost)| *cost);
                Price { reservation: scaled(unit, late.reserve), cost: cost.map(|cost| scaled(unit, cost)) }
            }
            (Cost::Metered, Some(Usage::Model(call))) => {
                let price = |model: &str| self.price_of_call(call, model, unit).unwrap_or_default();
                let (own, cost) = price(served_by.map_or(&call.model, |candidate| &candidate.model));

                // The reservation may be that of the most expensive candidate.
                let reservations = call.candidates.iter().map(|candidate| price(&candidate.model).0.max);
                let max = reservations.fold(own.max, u128::max);

                let is_free = served_by.is_some_and(|candidate| candidate.outage == Some(Outage::ErrorEvent));
                let cost = if is_free { Some(Bounds::default()) } else { reported.map(|_| cost) };
                Price { reservation: Bounds { max, ..own }, cost }
            }
            (Cost::Metered, usage) => {
                let reserve = route.meter.as_ref().and_then(|meter| meter.reserve).unwrap_or_default();
                let cost = match usage {
                    Some(Usage::AtPointer { cost, .. }) => reported.map(|_| scaled(unit, *cost)),
                    _ => None,
                };
                Price { reservation: scaled(unit, reserve), cost }
            }
        }
    }

    /// The reservation and the cost of a call. `None` if the model or its prices are unknown.
    fn price_of_call(&self, call: &ModelCall, model: &str, unit: Unit) -> Option<(Bounds, Bounds)> {
        let model = ModelMatch::find(&self.document.models, model)?.model;
        // In millionths of the integer unit, for each token.
        let [input, input_max, output] = if unit.is_money() {
            let prices = model.per_million.as_ref()?.for_api(call.api);
            [prices.input, prices.input_max(), prices.output.unwrap_or_default()].map(Decimal::to_billionths)
        } else {
            [1_000_000; 3]
        };

        let amount = |input_tokens: u64, input_price: u128, output_tokens: u64| {
            let millionths = u128::from(input_tokens) * input_price + u128::from(output_tokens) * output;
            Bounds { min: millionths / 1_000_000, max: millionths.div_ceil(1_000_000) }
        };
        let reserved = |input_tokens: u64| {
            let output_tokens = call.output_tokens_max.min(model.max_output_tokens);
            amount(input_tokens.min(model.max_input_tokens), input_max, output_tokens)
        };

        let reservation = Bounds {
            min: reserved(ModelCall::INPUT_TOKENS).min,
            max: reserved(ModelCall::INPUT_RESERVED_MAX).max,
        };
        Some((reservation, amount(call.input_tokens, input, call.output_tokens)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TEXT: &str = "
upstreams: {a: {endpoints: [\"http://a.example\"]}}
quotas: {spend: {key: all, unit: USD, limit: 5, period: day}}
models: {small: {max_input_tokens: 8000, max_output_tokens: 100, per_million: {input: 0.15, output: 0.60}}}
routes:
  - {name: chat, match: {path: /chat}, upstream: a, access: public, meter: {api: anthropic}, quotas: [spend]}
  - name: export
    match: {path: /export}
    upstream: a
    access: public
    quotas: [{quota: spend, cost: {reserve: 0.05, settle: {header: x-cost}}}]
";

    #[test]
    fn only_an_overrun_costs_more_than_its_reservation() {
        let revisions = [Revision::parse("text", TEXT).unwrap_or_else(|why| panic!("{why}"))];
        let document = &revisions[0].document;
        let plan = ResponsePlan {
            headers_percent: None,
            time_ms: (0, 0),
            failures: vec![Failure::Overrun, Failure::NoUsage],
        };

        // (400 + 256) tokens at 187.5 billionths, the price of cache writes, and 100 at 600; and 0.05.
        for (route, reserved) in document.routes.iter().zip([183_000, 50_000_000]) {
            let sources = CostSources::of(&revisions, route.name.as_str(), None);
            let mut random = Random::new(1, "test");
            for script in (0..100).map(|_| sources.script(&plan, &mut random)) {
                let unit = document.quotas[0].unit;
                let price = revisions[0].price(route, &route.charges[0].cost, unit, Some(&script), None);

                assert_eq!(price.reservation.max, reserved);
                let is_expected = match script.failure {
                    Some(Failure::NoUsage) => price.cost.is_none(),
                    Some(_) => price.cost.is_some_and(|cost| cost.min > reserved),
                    None => price.cost.is_some_and(|cost| cost.max <= price.reservation.min),
                };
                assert!(is_expected, "{script:?}: {price:?}");
            }
        }
    }
}
