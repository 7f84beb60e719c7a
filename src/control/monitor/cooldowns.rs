//! The alert for a model that stays in a cooldown. Its fallbacks hide the outage, and may cost more.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use api::monitoring::{Alert, AlertRule, ModelCooldown, NodeOverview};
use config::node::Severity;

const ALERT_AFTER_MINUTES: u64 = 2;
const REPORTED_MAX: usize = 20;

/// The cooldowns that a node reports to its peers.
pub(super) fn longest(mut cooldowns: Vec<ModelCooldown>) -> Vec<ModelCooldown> {
    cooldowns.sort_by_key(|cooldown| Reverse(cooldown.duration_s));
    cooldowns.truncate(REPORTED_MAX);
    cooldowns
}

/// One alert for each model.
pub(super) fn alerts(nodes: &[NodeOverview]) -> impl Iterator<Item = Alert> {
    let mut upstreams_by_model = BTreeMap::<&str, BTreeSet<&str>>::new();
    for cooldown in nodes.iter().flat_map(|node| &node.state.cooldowns) {
        if cooldown.duration_s >= ALERT_AFTER_MINUTES * 60 {
            upstreams_by_model.entry(&cooldown.model).or_default().insert(&cooldown.upstream);
        }
    }

    upstreams_by_model.into_iter().map(|(model, upstreams)| {
        let upstreams = Vec::from_iter(upstreams).join(", ");
        let summary = format!("Model {model} has been in a cooldown for over {ALERT_AFTER_MINUTES} minutes");
        Alert::new(AlertRule::ModelCooldown, model, Severity::Warning, &summary)
            .with_detail("If it has fallbacks, they serve its requests at their own prices")
            .with_detail(format!("Check the provider and the account of upstream {upstreams}"))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_long_cooldown_raises_one_alert_for_all_nodes() {
        let nodes = [("short", 119), ("long", 120), ("long", 500)].map(|(model, duration_s)| {
            let mut node = NodeOverview::default();
            node.state.cooldowns.push(ModelCooldown {
                model: model.to_owned(),
                upstream: "a".to_owned(),
                duration_s,
            });
            node
        });

        assert_eq!(Vec::from_iter(alerts(&nodes).map(|alert| alert.key)), ["model-cooldown/long"]);
    }
}
