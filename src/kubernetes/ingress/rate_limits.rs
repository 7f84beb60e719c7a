//! `limit-rps`, `limit-rpm` and `limit-connections`: quotas by client address, which belong to one Ingress.

use config::quota::Limit;
use serde_json::{Map, Value, json};

use super::annotations::AnnotationParser;
use super::catalog::Handling;
use crate::names;
use crate::object::ObjectKey;

const DEFAULT_BURST_MULTIPLIER: u64 = 5;

/// Each annotation with the limit of its quota.
#[derive(Default, PartialEq)]
pub(super) struct RateLimits(Vec<(&'static str, Value)>);

impl RateLimits {
    pub fn parse(parser: &mut AnnotationParser<'_>) -> Self {
        let if_invalid = Handling::ClosePaths("Write a whole number, such as \"10\".");
        let mut number =
            |name| parser.value(name, if_invalid, |value| value.parse::<u32>().ok()).map(u64::from);
        let multiplier = number("limit-burst-multiplier").unwrap_or(DEFAULT_BURST_MULTIPLIER);

        let mut limits = Vec::new();
        for (name, unit) in [("limit-rps", "s"), ("limit-rpm", "min")] {
            if let Some(rate @ 1..) = number(name) {
                // The burst of nginx counts the requests after the first.
                let burst = (rate * multiplier + 1).min(Limit::BURST_MAX);
                limits.push((name, json!({"limit": format!("{rate}/{unit}"), "burst": burst})));
            }
        }
        // nginx counts a connection only while it has a request in progress.
        if let Some(count @ 1..) = number("limit-connections") {
            limits.push(("limit-connections", json!({"concurrent": count})));
        }
        Self(limits)
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The quotas by name. They protect a Service from overload, so a loss of quorum must not take that
    /// Service down.
    pub fn quotas(&self, ingress: &ObjectKey) -> Map<String, Value> {
        let quota = |(annotation, mut quota): (&str, Value)| {
            quota["key"] = "address".into();
            quota["on_quorum_loss"] = "local-share".into();
            (names::generate(&[&ingress.namespace, &ingress.name, annotation], &[]), quota)
        };
        self.0.iter().cloned().map(quota).collect()
    }
}
