//! The alert for tool calls that a provider charges for, and that no budget counts.

use std::collections::{BTreeMap, BTreeSet};

use api::monitoring::{Alert, AlertRule, NodeOverview, UnpricedTool};
use config::gateway::GatewayConfiguration;
use config::node::Severity;

const LISTED_MODELS_MAX: usize = 10;

/// Omits the tools whose model has since been removed, or has got a price for them.
pub(super) fn still_unpriced(
    mut tools: Vec<UnpricedTool>,
    configuration: Option<&GatewayConfiguration>,
) -> Vec<UnpricedTool> {
    tools.retain(|unpriced| {
        configuration.into_iter().flat_map(|it| &it.models).any(|model| {
            unpriced.model.as_deref().is_none_or(|name| name == model.name.as_str())
                && serde_json::json!(model.per_tool_call)[unpriced.tool.as_str()].is_null()
        })
    });
    tools
}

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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_price_or_the_removal_of_the_model_ends_the_alert() {
        let text = "{upstreams: {}, routes: [], models: {m: {max_input_tokens: 1000, max_output_tokens: 100, \
                    per_million: {input: 1, output: 1}, per_tool_call: {web_search: 0.01}}}}";
        let configuration = config::gateway::parse(text).expect("it is valid").value;

        for (model, tool, count) in [("m", "maps", 1), ("m", "web_search", 0), ("removed", "maps", 0)] {
            let called = vec![UnpricedTool { model: Some(model.to_owned()), tool: tool.to_owned() }];
            assert_eq!(still_unpriced(called, Some(&configuration)).len(), count, "{model} {tool}");
        }
    }
}
