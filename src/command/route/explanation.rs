//! The result of `route explain`, as JSON and as text.

use std::collections::BTreeMap;

use config::printable;
use message::rejection::Rejection;
use serde::Serialize;

#[derive(Debug, Default, Serialize)]
pub(super) struct Explanation {
    /// The matching route.
    pub route: Option<String>,
    #[serde(rename = "answer")]
    pub summary: String,
    #[serde(skip)]
    pub is_rejected: bool,
    /// The names of the matching route's rules, if the request meets them all.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub rules: Vec<String>,
    /// The results of its `values`. `None` is an empty optional.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub values: BTreeMap<String, Option<String>>,
    /// The quotas that its expressions skip for this request.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub skipped: Vec<String>,
    /// What the matching route charges, one description per quota.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub charges: Vec<String>,
    /// Where the matching route sends the requests for each of its models.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub models: Vec<String>,
    /// What the matching route's `cache` does with the request.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub cache: Vec<String>,
    /// The path and query that the upstream receives, if the route rewrites them.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub target: Option<String>,
    /// The effective values of the other keys that can have a default.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub settings: BTreeMap<&'static str, String>,
    pub others: Vec<OtherRoute>,
}

impl Explanation {
    pub(super) fn reject(&mut self, rejection: &Rejection) {
        self.summary +=
            &format!(", but rejects the request with {}: {rejection}", rejection.status().as_u16());
        self.is_rejected = true;
    }
}

#[derive(Debug, Serialize)]
pub(super) struct OtherRoute {
    pub route: String,
    #[serde(rename = "why")]
    pub reason: String,
}

pub(super) fn render(explanation: &Explanation) -> String {
    let mut text = format!("{}\n", printable::line(&explanation.summary));
    if let Some(target) = &explanation.target {
        text += &format!("  forwards as {target}\n");
    }
    for (key, value) in &explanation.settings {
        text += &format!("  {key}: {value}\n");
    }

    for rule in &explanation.rules {
        text += &format!("  meets the rule {rule}\n");
    }
    for (name, value) in &explanation.values {
        text += &format!("  value {name}: {}\n", printable::line(value.as_deref().unwrap_or("(none)")));
    }

    for quota in &explanation.skipped {
        text += &format!("  skips {quota}\n");
    }
    for charge in &explanation.charges {
        text += &format!("  charges {charge}\n");
    }
    for line in &explanation.cache {
        text += &format!("  cache: {line}\n");
    }
    for model in &explanation.models {
        text += &format!("  {model}\n");
    }

    for other in &explanation.others {
        text += &format!("  not {}: {}\n", other.route, printable::line(&other.reason));
    }
    text
}
