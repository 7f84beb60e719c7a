//! The header parts of request-transformer and response-transformer.
//!
//! Kong's `replace` changes only a header that is present, and its `add` only one that is absent. Together
//! they are our `set`.

use std::collections::BTreeMap;

use serde_json::json;

use super::{Converter, Draft};
use crate::output::{distinct, non_empty};
use crate::source::{Item, Result};

impl<'a> Converter<'a> {
    /// `side` is `request` or `response`.
    pub(super) fn add_transformer(&mut self, side: &str, config: &Item<'a>, draft: &mut Draft) -> Result<()> {
        // The other parts may hide data, or keep a parameter from the upstream.
        draft.block_others(config, "remove replace add append")?;
        let removed = headers(&config.get("remove"), draft)?;
        let mut replaced = headers(&config.get("replace"), draft)?;
        let mut added = headers(&config.get("add"), draft)?;
        let appended = headers(&config.get("append"), draft)?;

        replaced.retain(|name, _| !removed.contains_key(name));
        if side == "request" {
            // Every request has a host.
            added.remove("host");
            if let Some(host) = replaced.remove("host") {
                draft.route["rewrite"]["host"] = json!(host);
            }
        }

        for (name, value) in added.iter().chain(&replaced) {
            let is_conditional = !removed.contains_key(name) && added.get(name) != replaced.get(name);
            let is_default = is_conditional && added.contains_key(name);
            if is_default && side == "response" && name == "cache-control" && !value.contains("no-store") {
                draft.block(config, "A default Cache-Control would replace the service's `private`.");
            } else if is_conditional {
                self.warn(
                    config,
                    format!("The header {name} is now always set, whether or not the {side} has it."),
                );
            }
            draft.route["headers"][side]["set"][name] = json!(value);
        }
        for (name, value) in &appended {
            draft.route["headers"][side]["add"][name] = json!(value);
        }

        let edits = &mut draft.route["headers"][side];
        let before = edits["remove"].as_array().cloned().unwrap_or_default();
        let names = before.iter().filter_map(|name| name.as_str()).chain(removed.keys().map(String::as_str));
        let names =
            distinct(names.filter(|name| !added.contains_key(*name) && !replaced.contains_key(*name)));
        edits["remove"] = json!(non_empty(names));
        Ok(())
    }
}

/// The `name:value` pairs of one operation.
fn headers<'a>(operation: &Item<'a>, draft: &mut Draft) -> Result<BTreeMap<String, &'a str>> {
    draft.block_others(operation, "headers")?;
    let mut headers = BTreeMap::new();
    for item in operation.get("headers").items()? {
        let text = item.required_text()?;
        let (name, value) = text.split_once(':').unwrap_or((text, ""));
        let value = value.trim();
        if value.contains("$(") || text.contains("{vault://") {
            draft.block(&item, "Templates and vault references are not converted.");
        } else if headers.insert(name.trim().to_ascii_lowercase(), value).is_some_and(|other| other != value)
        {
            draft.block(&item, "A header can get only one value.");
        }
    }
    Ok(headers)
}
