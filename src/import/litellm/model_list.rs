//! Converts LiteLLM's proxy configuration into upstreams, models, a budget and one route.

use serde_json::{Value, json};

use super::deployment::{Deployment, EntryConverter, capture, unconverted};
use super::price_file::PriceFile;
use super::providers::Upstreams;
use super::{Environment, MODELS_MAX, fallbacks, left_out, variable_of};
use crate::output::{self, distinct};
use crate::source::{Item, Result, is_among};
use crate::warning_groups::WarningKind;
use crate::{Imported, Note};

/// The callbacks of LiteLLM that reject or redact a request.
const FILTERING_CALLBACKS: &str = "presidio hide_secrets llamaguard_moderations llmguard_moderations \
    openai_moderations google_text_moderation lakera_prompt_injection aporia_prompt_injection \
    detect_prompt_injection blocked_user_check banned_keywords";

pub(super) fn import<'a>(
    root: &Item<'a>,
    prices: &PriceFile<'a>,
    environment: Environment,
) -> Result<Imported> {
    let list = root.get("model_list");
    let mut converter = EntryConverter {
        root: root.clone(),
        prices,
        environment,
        upstreams: Upstreams::default(),
        warnings: Vec::new(),
    };
    let mut deployments = Vec::new();
    for item in list.items()? {
        match converter.convert(&item) {
            Ok(converted) => deployments.extend(converted),
            Err(reason) => {
                let name = item.get("model_name").required_text().unwrap_or("model_name");
                converter.warnings.push(left_out(reason).about(name));
            }
        }
    }
    let EntryConverter { mut upstreams, mut warnings, .. } = converter;
    if deployments.is_empty() {
        return without_models(root, environment, warnings);
    }

    let unit = complete_prices(&mut deployments, &mut warnings);
    add_aliases(root, &mut deployments, &mut warnings)?;
    let mut deployments = with_distinct_names(deployments, &mut warnings);
    fallbacks::add(root, &mut deployments, &mut warnings)?;
    warnings.extend(general_warnings(root)?);

    // The nodes would need the key of an upstream whose models are all left out.
    if let Some(sections) = upstreams.sections.as_object_mut() {
        sections.retain(|name, _| deployments.iter().any(|it| it.model["upstream"] == **name));
    }

    let route = route(root, &deployments, &mut warnings);
    let budget = json!({
        "key": "tenant",
        "unit": unit,
        "limit": "unlimited",
        "period": "month",
        "overdraft": "one-request",
        "on_crash": "forgive",
    });
    let document = json!({
        "upstreams": upstreams.sections,
        "models": deployments.into_iter().map(|it| (it.name, it.model)).collect::<Value>(),
        "quotas": {"budget": budget},
        "routes": [route],
    });
    output::finish(root, &document, warnings)
}

/// An error, unless a model only lacks its environment variable. The route is then closed.
fn without_models(root: &Item<'_>, environment: Environment, mut warnings: Vec<Note>) -> Result<Imported> {
    let list = root.get("model_list");
    warnings.retain(|note| note.kind == Some(WarningKind::NotServed));
    let lacks_variable = |item: &Item<'_>| {
        let params = item.get("litellm_params");
        let values = [item.get("model_name"), params.get("model"), params.get("api_base")];
        values.iter().filter_map(variable_of).any(|name| environment(name).is_none())
    };
    if !list.items()?.iter().any(lacks_variable) {
        return Err(warnings.into_iter().next().unwrap_or_else(|| list.expected("at least one model")));
    }

    let reason = list.note("No model is converted, so the route responds with 503 until you import again.");
    warnings.push(reason.of_kind(WarningKind::NotServed));
    let route =
        json!({"name": "llm", "match": {"path": "/"}, "respond": {"status": 503}, "access": "public"});
    output::finish(root, &json!({"routes": [route]}), warnings)
}

/// Copies the deployments that `model_group_alias` gives another name.
fn add_aliases(
    root: &Item<'_>,
    deployments: &mut Vec<Deployment<'_>>,
    warnings: &mut Vec<Note>,
) -> Result<()> {
    for (alias, item) in root.get("router_settings").get("model_group_alias").entries()? {
        let group = item.get("model").or(item.clone()).required_text()?;
        let copy = |it| Deployment { group: alias.to_owned(), name: alias.to_owned(), ..it };
        let copies: Vec<_> = deployments.iter().filter(|it| it.group == group).cloned().map(copy).collect();
        if copies.is_empty() || config::ids::ModelName::parse(alias).is_err() {
            warnings.push(left_out(item.expected("a valid name for a converted model")).about(alias));
            continue;
        }

        deployments.retain(|it| it.group != alias);
        deployments.extend(copies);
    }
    Ok(())
}

/// Resolves the names that several entries claim. An exact name wins over a wildcard, and a longer wildcard
/// over a shorter one. Entries with the same `model_name` are numbered.
fn with_distinct_names<'a>(mut all: Vec<Deployment<'a>>, warnings: &mut Vec<Note>) -> Vec<Deployment<'a>> {
    all.sort_by_key(|it| it.listed_name.contains('*').then_some(std::cmp::Reverse(it.listed_name.len())));

    let mut kept = Vec::<Deployment<'a>>::new();
    for mut deployment in all {
        let Deployment { group, listed_name, .. } = &deployment;
        let serves_group = |it: &Deployment<'_>| {
            it.group == *group || (it.group.contains('*') && capture(&it.group, group).is_some())
        };
        if kept.iter().any(|it| it.listed_name != *listed_name && serves_group(it)) {
            continue;
        }
        if kept.len() == MODELS_MAX {
            warnings
                .push(left_out(deployment.item.note(format!("Only {MODELS_MAX} models fit."))).about(group));
            continue;
        }

        let earlier = kept.iter().filter(|it| it.group == *group).count();
        if earlier > 0 {
            deployment.name = format!("deployment-{}/{group}", earlier + 1);
            let message = "Deployments are not load balanced. The later ones become fallbacks of the first.";
            warnings.push(deployment.warning(WarningKind::Routing, message));
        }
        if deployment.name == deployment.provider_model {
            deployment.model["provider_model"] = Value::Null;
        }
        kept.push(deployment);
    }
    kept
}

/// Returns the unit of the budget. If any model costs money, a self-hosted model without a price is free, and
/// any other is left out, because no budget would limit what its provider charges.
fn complete_prices(deployments: &mut Vec<Deployment<'_>>, warnings: &mut Vec<Note>) -> &'static str {
    let costs_money = |it: &Deployment<'_>| {
        ["input", "output"].iter().any(|key| it.model["per_million"][*key].as_f64() > Some(0.0))
    };
    if !deployments.iter().any(costs_money) {
        let message = "No model has a price, so the budget counts tokens. \
            For dollars, use --prices or add `per_million`.";
        warnings.extend(deployments.iter().map(|it| it.warning(WarningKind::NotLimited, message)));
        return "tokens";
    }

    deployments.retain_mut(|deployment| {
        if !deployment.model["per_million"].is_null() {
            return true;
        }
        if !deployment.is_self_hosted {
            let message = "The price is unknown. Use a newer price file, or set `input_cost_per_token` and \
                           `output_cost_per_token` in `litellm_params`, to 0 if the server is your own.";
            warnings.push(left_out(deployment.item.note(message)).about(&deployment.group));
            return false;
        }

        deployment.model["per_million"] =
            json!({"input": 0, "output": 0, "audio_input": 0, "audio_output": 0});
        let message = "A self-hosted model is free. To charge for it, set `per_million`.";
        warnings.push(deployment.warning(WarningKind::Assumed, message));
        true
    });
    "USD"
}

fn general_warnings(root: &Item<'_>) -> Result<Vec<Note>> {
    let settings = [
        root.others("model_list router_settings litellm_settings general_settings guardrails")?,
        root.get("router_settings")
            .others("fallbacks default_fallbacks model_group_alias timeout stream_timeout cooldown_time")?,
        root.get("litellm_settings").others("fallbacks default_fallbacks guardrails request_timeout")?,
        root.get("general_settings").entries()?,
    ];
    let set = settings.iter().flatten().filter(|(_, item)| item.is_set());
    let mut warnings: Vec<Note> = set.map(|(key, item)| unconverted(key, item)).collect();

    let list = root.get("model_list");
    let budgets = "LiteLLM keeps keys and budgets in its database. \
        Set a limit in the quota `budget`, and create API keys.";
    let apis = "APIs are not translated. A model serves only those in its `api`, as far as its provider \
        implements them.";
    warnings.push(list.note(budgets).of_kind(WarningKind::NotLimited));
    warnings.push(list.note(apis).of_kind(WarningKind::Routing));
    Ok(warnings)
}

fn route(root: &Item<'_>, deployments: &[Deployment<'_>], warnings: &mut Vec<Note>) -> Value {
    let route = json!({
        "name": "llm",
        "match": {"path": "/"},
        "upstream": deployments[0].model["upstream"],
        "access": {"api_keys": true},
        "meter": {"api": distinct(deployments.iter().flat_map(|it| it.apis))},
        "quotas": ["budget"],
    });
    let Some(restriction) = unconverted_restriction(root) else { return route };

    let reason = restriction
        .note("This restriction is not converted, so the route responds with 503 until you edit it.");
    warnings.push(reason.clone().of_kind(WarningKind::NotServed));
    output::closed_route(&route, &[reason])
}

/// A setting with which LiteLLM rejects or filters requests that have a valid key.
fn unconverted_restriction<'a>(root: &Item<'a>) -> Option<Item<'a>> {
    let settings = root.get("litellm_settings");
    let general = root.get("general_settings");
    let mut candidates = vec![root.get("guardrails")];
    candidates
        .extend(["guardrails", "blocked_user_list", "banned_keywords_list"].map(|key| settings.get(key)));
    candidates.extend(["allowed_ips", "allowed_routes"].map(|key| general.get(key)));

    let callbacks = settings.get("callbacks").items().unwrap_or_default();
    candidates.extend(callbacks.into_iter().filter(|callback| {
        callback.text().is_ok_and(|name| name.is_some_and(|name| is_among(name, FILTERING_CALLBACKS)))
    }));
    candidates.into_iter().find(Item::is_set)
}
