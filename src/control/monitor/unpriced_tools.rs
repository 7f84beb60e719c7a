//! The alert for tool calls that a provider charges for, and that no budget counts.

use std::collections::{BTreeMap, BTreeSet};

use api::monitoring::{Alert, AlertRule, NodeOverview};
use config::node::Severity;

const LISTED_MODELS_MAX: usize = 10;

/// One alert for each tool.
pub(super) fn alerts(nodes: &[NodeOverview]) -> impl Iterator<Item = Alert> {
    let mut models_by_tool = BTreeMap::<&str, BTreeSet<&str>>::new();
    for unpriced in nodes.iter().flat_map(|node| &node.state.unpriced_tools) {
        let model = unpriced.model.as_deref().unwrap_or("the models in the nodes' logs");
        models_by_tool.entry(&unpriced.tool).or_default().insert(model);
    }

    models_by_tool.into_iter().map(|(tool, models)| {
        let models = Vec::from_iter(models.into_iter().take(LISTED_MODELS_MAX)).join(", ");
        let summary =
            format!("Calls of the tool {tool} were not billed in the last hour, because it has no price");
        Alert::new(AlertRule::UnpricedTool, tool, Severity::Warning, &summary)
            .with_detail(format!("Set `per_tool_call.{tool}` for {models}"))
            .with_detail("To reject requests that offer such a tool, set `meter.unpriced_tools: reject`")
    })
}
