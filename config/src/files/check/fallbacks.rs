//! Validates what a model refers to: its upstream, its name at the provider and its fallbacks.

use super::actions::check_upstream;
use super::names::{Names, texts};
use crate::configuration::PartialConfiguration;
use crate::findings::{Findings, ValuePath};
use crate::ids::ModelName;
use crate::yaml::quote;

pub(super) fn check(configuration: &PartialConfiguration, names: &Names<'_>, findings: &mut Findings<'_>) {
    const NO_WILDCARD: &str = "a name without `*`, because the model's own name has none";
    let models = ValuePath::section("models");
    let model_names = || configuration.models.iter().filter_map(|model| model.name.as_ref());

    for model in &configuration.models {
        let Some(name) = &model.name else { continue };
        let path = models.key(name.as_str());
        let has_unbound_wildcard = |other: &ModelName| other.is_pattern() && !name.is_pattern();

        if let Some(Some(upstream)) = &model.upstream {
            check_upstream(names, upstream.as_str(), &path.key("upstream"), findings);
        }

        if let Some(Some(provider_model)) = &model.provider_model
            && has_unbound_wildcard(provider_model)
        {
            findings.error(&path.key("provider_model"), quote(provider_model.as_str()), NO_WILDCARD);
        }

        let fallbacks = path.key("fallbacks");
        for (index, fallback) in model.fallbacks.iter().flatten().enumerate() {
            let path = fallbacks.index(index);
            if fallback == name {
                findings.error(&path, "the model itself", "another model");
            } else if has_unbound_wildcard(fallback) {
                findings.error(&path, quote(fallback.as_str()), NO_WILDCARD);
            } else if model_names().all(|defined| defined.capture(fallback.as_str()).is_none()) {
                findings.unknown(&path, fallback.as_str(), "a model", texts(&names.models));
            }
        }
    }
}
