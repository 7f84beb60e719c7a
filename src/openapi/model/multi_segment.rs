//! Finds the path parameters whose values have slashes, by their markers and their patterns.

use config::contract::Location;

use super::resource_name::{ResourceName, is_literal};
use super::{Api, Operation, Style, template};
use crate::Findings;

/// The error schema that grpc-gateway adds to a document, under each of its naming strategies.
const GRPC_STATUS_SCHEMAS: [&str; 4] =
    ["rpcStatus", "googleRpcStatus", "googlerpcStatus", "google.rpc.Status"];

impl<'d> Api<'d> {
    /// Sets `resource_names` and `multi_segment`. `pointer` is that of the operation's path.
    pub(super) fn find_multi_segment(
        &self,
        operation: &mut Operation<'d>,
        pointer: &str,
        findings: &mut Findings,
    ) {
        let mut names = Vec::new();
        let mut spanning = Vec::new();
        for (position, placeholder) in template::placeholders(operation.path).enumerate() {
            let mut parameters = operation.parameters.iter().filter(|it| it.location == Location::Path);
            let parameter = parameters.find(|it| operation.position(&it.name) == Some(position));
            let schema = parameter.filter(|it| it.style == Style::Simple).and_then(|it| it.schema.as_ref());
            let schemas = self.flatten(schema.map(|it| it.value), &["allOf"]);
            let pattern = schemas.iter().find_map(|it| it["pattern"].as_str());
            let is_marked =
                template::is_marked(placeholder) || parameter.is_some_and(|it| it.is_multi_segment);

            let inline = template::inline_resource_name(placeholder);
            let name = inline.or_else(|| self.resource_name(pattern?, is_marked));
            if name.as_ref().map_or(is_marked, |it| it.spanning_wildcard().is_some()) {
                spanning.push(position);
            }
            names.push(name);
        }

        if spanning.len() > 1 {
            findings.warning(
                pointer,
                "Only the last multi-segment parameter of a path matches several segments.",
            );
        }
        operation.multi_segment = spanning.last().map(|position| {
            let within = names[*position].as_ref().and_then(ResourceName::spanning_wildcard);
            ResourceName::count_wildcards(&names[..*position]) + within.unwrap_or(0)
        });
        operation.resource_names = names;

        if operation.template_shape().len() > template::PATH_BYTES_MAX {
            findings.warning(pointer, "The patterns of this path are too long to match several segments.");
            operation.resource_names.fill(None);
            operation.multi_segment = spanning.last().copied();
        }
    }

    fn resource_name(&self, pattern: &str, is_marked: bool) -> Option<ResourceName> {
        // A marker allows any number of segments, and an unanchored pattern may describe only some of them.
        let is_anchored = pattern.starts_with('^') && pattern.ends_with('$');
        if is_marked && !is_anchored {
            return None;
        }

        let schemas = &self.document["components"]["schemas"];
        let is_generated = GRPC_STATUS_SCHEMAS.iter().any(|name| schemas.get(name).is_some());
        if pattern.contains('/') {
            let mut name = ResourceName::from_pattern(pattern).filter(ResourceName::has_slash)?;
            // grpc-gateway omits the anchors, but means the whole value.
            name.is_partial = !is_anchored && !is_generated;
            return Some(name);
        }

        // grpc-gateway writes these for `{name=**}` and `{name=operations}`. Elsewhere, `.+` only means "not
        // empty".
        if is_generated && (pattern == ".+" || is_literal(pattern)) {
            return ResourceName::from_pattern(pattern);
        }
        None
    }
}
