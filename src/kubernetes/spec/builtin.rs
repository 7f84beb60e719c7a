//! Services, EndpointSlices, Secrets, ConfigMaps and label selectors.

use std::collections::BTreeMap;
use std::fmt;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde::Deserialize;
use serde_json::Value;

#[derive(Clone, Debug, Default, PartialEq, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct ServiceSpec {
    pub r#type: Option<String>,
    pub ports: Vec<Port>,
    pub selector: BTreeMap<String, String>,
    #[serde(rename = "clusterIPs")]
    pub cluster_ips: Vec<String>,
    /// The primary family comes first.
    pub ip_families: Vec<String>,
    #[serde(flatten)]
    pub others: BTreeMap<String, Value>,
}

impl ServiceSpec {
    /// The host of a Service of the type ExternalName, in lower case and without a trailing dot.
    pub(crate) fn external_name(&self) -> Option<String> {
        if self.r#type.as_deref() != Some("ExternalName") {
            return None;
        }
        let name = self.others.get("externalName").and_then(Value::as_str).unwrap_or_default();
        Some(name.trim_end_matches('.').to_ascii_lowercase())
    }
}

/// A port of a Service or of an EndpointSlice.
#[derive(Clone, Debug, Default, PartialEq, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct Port {
    pub name: String,
    pub port: u16,
    protocol: Option<String>,
    pub app_protocol: Option<String>,
    /// A number or a name.
    target_port: Value,
}

impl Port {
    pub(crate) fn tcp(port: u16) -> Self {
        Self { port, ..Self::default() }
    }

    pub(crate) fn is_tcp(&self) -> bool {
        self.protocol.as_ref().is_none_or(|protocol| protocol == "TCP")
    }

    pub(crate) fn target_number(&self) -> Option<u16> {
        self.target_port.as_u64()?.try_into().ok()
    }
}

#[derive(Clone, Debug, Default, PartialEq, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct EndpointSlice {
    pub ports: Vec<Port>,
    pub endpoints: Vec<SliceEndpoint>,
}

#[derive(Clone, Debug, Default, PartialEq, Deserialize)]
#[serde(default)]
pub(crate) struct SliceEndpoint {
    /// Only the first has a defined meaning.
    pub addresses: Vec<String>,
    pub conditions: EndpointConditions,
    pub zone: Option<String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Deserialize)]
#[serde(default)]
pub(crate) struct EndpointConditions {
    pub ready: bool,
    pub serving: bool,
    pub terminating: bool,
}

impl Default for EndpointConditions {
    fn default() -> Self {
        Self { ready: true, serving: true, terminating: false }
    }
}

/// The decoded entries of a Secret or a ConfigMap, without the binary ones.
#[derive(Clone, PartialEq)]
pub(crate) struct Entries(BTreeMap<String, String>);

impl Entries {
    pub(super) fn of_secret(secret: &Value) -> Self {
        Self::read(&secret["data"], &secret["stringData"])
    }

    pub(super) fn of_config_map(config_map: &Value) -> Self {
        Self::read(&config_map["binaryData"], &config_map["data"])
    }

    /// Does without serde, whose errors quote values.
    fn read(encoded: &Value, plain: &Value) -> Self {
        let decoded = encoded.as_object().into_iter().flatten().filter_map(|(key, value)| {
            let bytes = STANDARD.decode(value.as_str()?.replace(['\r', '\n'], "")).ok()?;
            Some((key.clone(), String::from_utf8(bytes).ok()?))
        });
        let plain = plain.as_object().into_iter().flatten();
        let plain = plain.filter_map(|(key, value)| Some((key.clone(), value.as_str()?.to_owned())));
        Self(decoded.chain(plain).collect())
    }

    pub(crate) fn get(&self, key: &str) -> Option<&str> {
        self.0.get(key).map(String::as_str)
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (&str, &str)> {
        self.0.iter().map(|(key, value)| (key.as_str(), value.as_str()))
    }
}

impl fmt::Debug for Entries {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Entries").finish_non_exhaustive()
    }
}

#[derive(Clone, Debug, Default, PartialEq, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "camelCase")]
pub(crate) struct LabelSelector {
    match_labels: BTreeMap<String, String>,
    match_expressions: Vec<Requirement>,
}

#[derive(Clone, Debug, PartialEq, Deserialize)]
#[serde(deny_unknown_fields)]
struct Requirement {
    key: String,
    operator: SelectorOperator,
    #[serde(default)]
    values: Vec<String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Deserialize)]
enum SelectorOperator {
    In,
    NotIn,
    Exists,
    DoesNotExist,
}

impl LabelSelector {
    pub(crate) fn keys(&self) -> impl Iterator<Item = &String> {
        self.match_labels.keys().chain(self.match_expressions.iter().map(|requirement| &requirement.key))
    }

    pub(crate) fn matches<'a>(&self, label: impl Fn(&str) -> Option<&'a str>) -> bool {
        let is_met = |requirement: &Requirement| {
            let value = label(&requirement.key);
            let is_listed = requirement.values.iter().any(|listed| Some(listed.as_str()) == value);
            match requirement.operator {
                SelectorOperator::In => is_listed,
                // Without values, the requirement is invalid.
                SelectorOperator::NotIn => !is_listed && !requirement.values.is_empty(),
                SelectorOperator::Exists => value.is_some(),
                SelectorOperator::DoesNotExist => value.is_none(),
            }
        };
        self.match_labels.iter().all(|(key, value)| label(key) == Some(value.as_str()))
            && self.match_expressions.iter().all(is_met)
    }
}
