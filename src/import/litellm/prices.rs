//! The prices and token limits of one model.
//!
//! The name of a LiteLLM price has up to three parts, as in `input_cost_per_token` `_above_200k_tokens`
//! `_priority`.

use std::collections::BTreeMap;

use serde_json::{Value, json};

use crate::Note;
use crate::output::push;
use crate::source::{Item, Result, is_among};
use crate::warning_groups::WarningKind;

pub(super) type Fields<'a> = BTreeMap<&'a str, Item<'a>>;
/// By service tier and prompt length, and then by our name of the price.
type PriceTable<'a> = BTreeMap<(Option<&'a str>, i64), BTreeMap<&'static str, f64>>;

/// Where several have the same name here, the highest price applies.
const TOKEN_PRICES: [(&str, &str); 12] = [
    ("input_cost_per_token", "input"),
    ("output_cost_per_token", "output"),
    ("output_cost_per_reasoning_token", "output"),
    ("cache_read_input_token_cost", "cache_read"),
    ("input_cost_per_token_cache_hit", "cache_read"),
    ("cache_creation_input_token_cost", "cache_write"),
    ("cache_creation_input_token_cost_above_1hr", "cache_write_1h"),
    ("cache_creation_input_token_cost_above_12hr", "cache_write_12h"),
    ("input_cost_per_audio_token", "audio_input"),
    ("output_cost_per_audio_token", "audio_output"),
    ("input_cost_per_image_token", "image_input"),
    ("output_cost_per_image_token", "image_output"),
];
const TOOL_PRICES: [(&str, &str); 3] = [
    ("search_context_cost_per_query", "web_search"),
    ("google_maps_grounding_cost_per_query", "maps"),
    ("code_interpreter_cost_per_session", "code_execution"),
];

pub(super) fn is_price(key: &str) -> bool {
    ["cost", "pricing", "multiplier"].iter().any(|word| key.contains(word))
}

pub(super) fn is_embedding(fields: &Fields<'_>) -> bool {
    fields.get("mode").is_some_and(|mode| mode.text() == Ok(Some("embedding")))
}

/// A model without the prices and limits that `fields` lacks.
pub(super) fn model(provider: &str, fields: &Fields<'_>, warnings: &mut Vec<Note>) -> Result<Value> {
    let tokens = |key: &str| fields.get(key).or(fields.get("max_tokens")).map_or(Ok(None), Item::count);
    let mut model = json!({
        "max_input_tokens": tokens("max_input_tokens")?,
        "max_output_tokens": if is_embedding(fields) { Some(0) } else { tokens("max_output_tokens")? },
        "max_tokens_field": is_among(provider, "ollama ollama_chat deepseek mistral").then_some("max_tokens"),
    });

    // OpenAI's reasoning models reject `max_tokens`, and Mistral rejects the other field.
    let is_reasoning = fields.get("supports_reasoning").is_some_and(Item::is_set);
    if !is_embedding(fields)
        && (is_among(provider, "azure mistral") || (provider == "openai" && is_reasoning))
    {
        model["rename_max_tokens"] = json!(true);
    }

    let mut table = read_prices(fields, &mut model, warnings)?;
    apply_factors(fields, &mut table, &mut model)?;

    let is_complete = |prices: &&BTreeMap<_, _>| {
        prices.contains_key("input") && (prices.contains_key("output") || is_embedding(fields))
    };
    let Some(standard) = table.get(&(None, 0)).filter(is_complete) else {
        model["per_tool_call"] = Value::Null;
        model["region_factors"] = Value::Null;
        return Ok(model);
    };

    for (&(tier, above), prices) in &table {
        let inherited = standard.iter().filter(|(name, _)| matches!(**name, "input" | "output"));
        let per_million: Value =
            inherited.chain(prices).map(|(name, price)| (*name, decimal(price * 1e6))).collect();
        if (tier, above) == (None, 0) {
            model["per_million"] = per_million;
        } else {
            let above = (above > 0).then_some(above);
            push(
                &mut model["price_overrides"],
                json!({"tier": tier, "above_input_tokens": above, "per_million": per_million}),
            );
        }
    }
    Ok(model)
}

/// Returns the prices of tokens, and adds those of tool calls to `model`.
fn read_prices<'a>(
    fields: &Fields<'a>,
    model: &mut Value,
    warnings: &mut Vec<Note>,
) -> Result<PriceTable<'a>> {
    let mut table = PriceTable::new();
    for (key, item) in fields {
        // Batches do not pass through a metered route.
        if !is_price(key) || key.ends_with("_batches") || item.is_null() {
            continue;
        }

        if let Some((_, tool)) = TOOL_PRICES.iter().find(|(name, _)| name == key) {
            model["per_tool_call"][*tool] = tool_price(item)?;
        } else if *key == "tiered_pricing" {
            for range in item.items()? {
                let start = range.get("range").items()?.first().map_or(Ok(None), Item::count)?;
                let start = start.ok_or_else(|| range.expected("a `range` of tokens"))?;
                for (key, item) in range.others("range")? {
                    add_price(&mut table, start, key, &item, warnings)?;
                }
            }
        } else {
            add_price(&mut table, 0, key, item, warnings)?;
        }
    }
    Ok(table)
}

/// The factor `fast` gives the prices of a service tier. Any other factor is that of a region.
fn apply_factors<'a>(fields: &Fields<'a>, table: &mut PriceTable<'a>, model: &mut Value) -> Result<()> {
    let Some(factors) = fields.get("provider_specific_entry") else { return Ok(()) };

    for (name, factor) in factors.entries()? {
        let Ok(Some(factor)) = factor.number() else { continue };
        if name == "fast" {
            for ((_, above), mut prices) in table.clone().into_iter().filter(|((tier, _), _)| tier.is_none())
            {
                prices.values_mut().for_each(|price| *price *= factor);
                table.entry((Some(name), above)).or_insert(prices);
            }
        } else {
            model["region_factors"][name] = decimal(factor);
        }
    }
    Ok(())
}

/// Splits `NAME_above_200k_tokens` into `NAME` and 200,000.
fn split_threshold(key: &str) -> Option<(&str, i64)> {
    let (name, thousands) = key.strip_suffix("k_tokens")?.rsplit_once("_above_")?;
    Some((name, i64::from(thousands.parse::<u32>().ok()?) * 1_000))
}

fn add_price<'a>(
    table: &mut PriceTable<'a>,
    start: i64,
    key: &'a str,
    item: &Item<'_>,
    warnings: &mut Vec<Note>,
) -> Result<()> {
    let (key, tier) = match key.rsplit_once('_') {
        Some((key, tier)) if is_among(tier, "priority flex fast ultrafast balanced") => (key, Some(tier)),
        _ => (key, None),
    };
    let (key, above) = split_threshold(key).unwrap_or((key, start));

    let Some((_, name)) = TOKEN_PRICES.iter().find(|(theirs, _)| *theirs == key) else {
        if item.is_set() {
            warnings.push(
                item.note("This price is not converted, so the provider's bill can differ.")
                    .of_kind(WarningKind::Price),
            );
        }
        return Ok(());
    };

    let price = price(item)?;
    let known = table.entry((tier, above)).or_default().entry(name).or_insert(price);
    if *known != price {
        warnings.push(
            item.note(format!("The model has two prices for `{name}`. The higher one applies."))
                .of_kind(WarningKind::Price),
        );
        *known = known.max(price);
    }
    Ok(())
}

/// The price of one call. Of the prices for several context sizes, the highest applies.
pub(super) fn tool_price(item: &Item<'_>) -> Result<Value> {
    let sizes = if item.is_map() { item.entries()? } else { vec![("", item.clone())] };
    sizes.iter().try_fold(0.0, |highest, (_, size)| price(size).map(|price| price.max(highest))).map(decimal)
}

fn price(item: &Item<'_>) -> Result<f64> {
    item.number()?.filter(|price| *price >= 0.0).ok_or_else(|| item.expected("a price of at least 0"))
}

/// Rounds to the nine decimal places of money, which removes noise such as that of `4.0000000000000003e-07`.
fn decimal(number: f64) -> Value {
    json!((number * 1e9).round() / 1e9)
}
