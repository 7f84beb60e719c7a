//! Converts LiteLLM's price file into `models`, or its proxy configuration into a gateway with one metered
//! route.

mod deployment;
mod fallbacks;
mod model_list;
mod price_file;
mod prices;
mod providers;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use serde_json::{Value, json};

use self::price_file::PriceFile;
use crate::source::{Item, Result, is_among};
use crate::warning_groups::WarningKind;
use crate::{Imported, Note, SourceFile, output};

/// As many as a gateway configuration can have.
const MODELS_MAX: usize = 1_000;
const MAIN_PROVIDERS: [&str; 3] = ["openai", "anthropic", "gemini"];

/// Looks up an environment variable. Only those for model names and `api_base` are read.
pub type Environment = fn(&str) -> Option<String>;

/// - `prices`: the price file in which the models of a `model_list` are looked up.
/// - `providers`: selects models of a price file. If it is empty and not all fit, those of the three main
///   providers are selected.
///
/// # Errors
/// If the file is of neither kind, or none of its models can be converted.
pub fn import(
    file: &SourceFile,
    prices: Option<&SourceFile>,
    providers: &[String],
    environment: Environment,
) -> Result<Imported> {
    let root = file.root();
    match (root.get("model_list").is_null(), prices) {
        (true, None) => price_file(&root, providers.iter().map(String::as_str).collect()),
        (true, Some(_)) => Err(root.expected("a `model_list` together with --prices")),
        (false, _) if !providers.is_empty() => Err(root.expected("a price file together with --provider")),
        (false, _) => model_list::import(&root, &PriceFile::read(prices.map(SourceFile::root))?, environment),
    }
}

fn price_file(root: &Item<'_>, mut providers: Vec<&str>) -> Result<Imported> {
    let mut warnings = Vec::new();
    let mut entries = Vec::new();
    for (name, entry) in root.others("sample_spec")? {
        entries.push((name, entry.get("litellm_provider").text()?.unwrap_or_default(), entry));
    }

    if let Some(unknown) =
        providers.iter().find(|wanted| !entries.iter().any(|(_, provider, _)| provider == *wanted))
    {
        return Err(root.note(format!("No model has the `litellm_provider` {unknown}.")));
    }
    if providers.is_empty() && entries.len() > MODELS_MAX {
        providers = MAIN_PROVIDERS.to_vec();
        let message = format!(
            "Only {MODELS_MAX} models fit, so only those of {} are converted. Select others with --provider.",
            providers.join(", ")
        );
        warnings.push(root.note(message).of_kind(WarningKind::NotServed).about("other providers"));
    }
    entries.retain(|(_, provider, _)| providers.is_empty() || providers.contains(provider));
    // A name without a prefix is taken first.
    entries.sort_by_key(|(name, ..)| name.matches('/').count());

    let file = PriceFile::read(Some(root.clone()))?;
    let mut models = BTreeMap::new();
    for (full_name, provider, entry) in entries {
        let own_name = full_name.trim_prefix(&format!("{provider}/"));
        let name = if models.contains_key(own_name) { full_name } else { own_name };
        match convert_model(&file, &entry, provider, name, own_name, &mut warnings) {
            Ok(model) => _ = models.insert(name, model),
            Err(reason) => warnings.push(left_out(reason).about(full_name)),
        }
    }

    if models.is_empty() {
        return Err(
            root.expected("a `model_list`, or a price file with a model that has prices and token limits")
        );
    }
    output::finish(root, &json!({"models": models, "routes": []}), warnings)
}

/// Converts an entry of a price file. Clients request the model as `name`, and its provider knows it as
/// `own_name`.
fn convert_model(
    file: &PriceFile<'_>,
    entry: &Item<'_>,
    provider: &str,
    name: &str,
    own_name: &str,
    warnings: &mut Vec<Note>,
) -> Result<Value> {
    if entry.get("mode").text()?.is_some_and(|mode| !is_among(mode, "chat responses embedding")) {
        return Err(entry.note("Only chat, responses and embeddings are metered."));
    }

    let fields = prices::Fields::from_iter(entry.entries()?);
    let mut model = prices::model(provider, &fields, warnings)?;
    if model["per_million"].is_null()
        || model["max_input_tokens"].is_null()
        || model["max_output_tokens"].is_null()
    {
        return Err(entry.note("A price per token or a token limit is missing."));
    }

    let notes = file.add_supported_features(provider, &fields, &mut model);
    warnings.extend(notes.into_iter().map(|note| note.about(name)));
    model["provider_model"] = json!((name != own_name).then_some(own_name));
    output::validate(entry, json!({"models": {name: model}}))?;
    Ok(model)
}

fn left_out(mut reason: Note) -> Note {
    reason.message += " The model is left out.";
    reason.of_kind(WarningKind::NotServed)
}

/// The variable that a value such as `os.environ/MODEL` refers to.
fn variable_of<'a>(item: &Item<'a>) -> Option<&'a str> {
    item.text().ok()??.strip_prefix("os.environ/")
}

/// A string of the file, or the value of the variable that it refers to.
fn resolve(item: &Item<'_>, environment: Environment) -> Result<String> {
    match variable_of(item) {
        Some(name) => {
            environment(name).ok_or_else(|| item.note(format!("Set {name} while you run the import.")))
        }
        None => item.required_text().map(str::to_owned),
    }
}
