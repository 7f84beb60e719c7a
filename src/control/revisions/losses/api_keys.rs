//! Limits and models of API keys that would stop applying.

use std::collections::{BTreeMap, BTreeSet};

use config::gateway::GatewayConfiguration;
use config::ids::{KeyName, ModelName};
use config::quota::Quota;

use super::{Affected, Comparison, counted, keeps_limits};

pub(super) fn check(change: &Comparison<'_>, warnings: &mut Vec<String>) {
    let model_names = |config: &GatewayConfiguration| {
        config.models.iter().map(|model| model.name.clone()).collect::<BTreeSet<ModelName>>()
    };
    let removed_models = &model_names(change.before) - &model_names(change.after);
    let is_kept = |old: &Quota| {
        change
            .after
            .quotas
            .iter()
            .any(|new| new.original_name() == old.original_name() && keeps_limits(old, new))
    };
    let changed_quotas: Vec<&Quota> =
        change.before.quotas.iter().filter(|old| old.is_per_client() && !is_kept(old)).collect();
    if changed_quotas.is_empty() && removed_models.is_empty() {
        return;
    }

    let mut effects = BTreeMap::<String, BTreeSet<&KeyName>>::new();
    for (key, settings) in change.keyring.keys_with_settings() {
        for old in changed_quotas.iter().filter(|old| settings.limit(old).is_some()) {
            let mut quotas = change.after.quotas.iter();
            let successor = quotas
                .find(|new| new.original_name() == old.original_name() && settings.limit(new).is_some());
            let effect = match successor {
                None => "no longer applies",
                Some(new) if new.unit != old.unit || new.period != old.period => {
                    "now has another unit or period"
                }
                Some(_) => continue,
            };
            let effect = format!("the limit in quota \"{}\" {effect}", old.name);
            effects.entry(effect).or_default().insert(&key.name);
        }

        for model in settings.models.iter().flatten().filter(|model| removed_models.contains(*model)) {
            effects.entry(format!("the allowed model \"{model}\" is removed")).or_default().insert(&key.name);
        }
    }

    warnings.extend(effects.iter().map(|(effect, keys)| describe(effect, keys)));
}

fn describe(effect: &str, keys: &BTreeSet<&KeyName>) -> String {
    let mut named: Vec<&str> = keys.iter().take(Affected::NAMED_MAX).map(|name| name.as_str()).collect();
    if keys.len() > named.len() {
        named.push("…");
    }

    format!(
        "For {} ({}), {effect}. Change the keys with `quorumgate key set`.",
        counted(keys.len(), "API key"),
        named.join(", ")
    )
}
