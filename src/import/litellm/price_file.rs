//! Looks up models in LiteLLM's price file.

use std::collections::BTreeMap;

use serde_json::Value;

use super::prices::{self, Fields};
use crate::Note;
use crate::source::{Item, Result, is_among};
use crate::warning_groups::WarningKind;

/// It is empty if the import has no price file.
#[derive(Default)]
pub(super) struct PriceFile<'a> {
    root: Option<Item<'a>>,
    /// The models that a meter can price, by provider, and then by the provider's name for them.
    metered: BTreeMap<&'a str, BTreeMap<&'a str, Item<'a>>>,
}

impl<'a> PriceFile<'a> {
    pub fn read(root: Option<Item<'a>>) -> Result<Self> {
        let Some(root) = root else { return Ok(Self::default()) };

        let mut metered = BTreeMap::<_, BTreeMap<_, _>>::new();
        for (name, entry) in root.others("sample_spec")? {
            let provider = entry.get("litellm_provider").text()?.unwrap_or_default();
            let has_price = !entry.get("input_cost_per_token").or(entry.get("tiered_pricing")).is_null();
            if has_price
                && entry.get("mode").text()?.is_none_or(|mode| is_among(mode, "chat responses embedding"))
            {
                let name = name.trim_prefix(&format!("{provider}/"));
                metered.entry(provider).or_default().insert(name, entry);
            }
        }
        Ok(Self { root: Some(root), metered })
    }

    pub fn provider_of(&self, model: &str) -> Option<&'a str> {
        self.root.as_ref()?.get(model).get("litellm_provider").text().ok()?
    }

    pub fn models_of(&self, provider: &str) -> Vec<&'a str> {
        self.metered.get(provider).into_iter().flat_map(BTreeMap::keys).copied().collect()
    }

    pub fn fields(&self, provider: &str, model: &str) -> Result<Fields<'a>> {
        let Some(root) = &self.root else { return Ok(Fields::new()) };
        let mut entry = root.get(&format!("{provider}/{model}")).or(root.get(model));

        // The file lists the fine-tuned model `ft:BASE:ORGANIZATION:SUFFIX:ID` as `ft:BASE`.
        if let Some((base, _)) = model.strip_prefix("ft:").and_then(|rest| rest.split_once(':')) {
            entry = entry.or(root.get(&format!("ft:{base}")));
        }
        Ok(Fields::from_iter(entry.entries()?))
    }

    /// Prices the features that the model supports without a price, because a meter would reject their use.
    pub fn add_supported_features(
        &self,
        provider: &str,
        fields: &Fields<'_>,
        model: &mut Value,
    ) -> Vec<Note> {
        let mut notes = Vec::new();
        if model["per_million"].is_null() {
            return notes;
        }
        let supported = |key: &str| fields.get(key).filter(|item| item.is_set());

        for (key, audio, text) in [
            ("supports_audio_input", "audio_input", "input"),
            ("supports_video_input", "audio_input", "input"),
            ("supports_audio_output", "audio_output", "output"),
        ] {
            if let Some(item) = supported(key)
                && model["per_million"][audio].is_null()
            {
                model["per_million"][audio] = model["per_million"][text].clone();
                notes.push(
                    item.note(format!("`{audio}` has no price, and gets that of text."))
                        .of_kind(WarningKind::Assumed),
                );
            }
        }

        if let Some(item) = supported("supports_web_search")
            && model["per_tool_call"]["web_search"].is_null()
        {
            if let Some(price) = self.usual_search_price(provider) {
                let message =
                    format!("A web search has no price, and gets the usual one of {provider}: {price}.");
                notes.push(item.note(message).of_kind(WarningKind::Assumed));
                model["per_tool_call"]["web_search"] = price;
            } else {
                let message = "Web searches are not billed, and cannot be required, \
                    until you set `per_tool_call.web_search`.";
                notes.push(item.note(message).of_kind(WarningKind::NotLimited));
            }
        }
        notes
    }

    /// The most frequent price among the provider's models.
    fn usual_search_price(&self, provider: &str) -> Option<Value> {
        let entries = self.metered.get(provider)?.values();
        let prices: Vec<Value> = entries
            .filter_map(|entry| prices::tool_price(&entry.get("search_context_cost_per_query")).ok())
            .collect();
        prices.iter().max_by_key(|price| prices.iter().filter(|other| other == price).count()).cloned()
    }
}
