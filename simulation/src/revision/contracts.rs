//! Replaces the OpenAPI documents of a configuration, because simulated clients follow no contract.

use config::contract::Mode;
use config::gateway::GatewayConfiguration;
use serde_json::json;
use state::contracts::ContractChunk;

/// Gives all contracts one generated document and returns it, and makes their routes only report violations.
///
/// Each `version` is a new document of two chunks, which the cluster has to replicate before the revision.
pub fn replace(configuration: &mut GatewayConfiguration, version: &str) -> Option<String> {
    if configuration.contracts.is_empty() {
        return None;
    }
    let info = json!({"version": version, "description": "x".repeat(ContractChunk::TEXT_BYTES)});
    let document = json!({"openapi": "3.1.0", "info": info, "paths": {"/": {"get": {}}}}).to_string();
    for contract in &mut configuration.contracts {
        contract.sha256 = Some(openapi::contract::store::sha256(&document));
        contract.publish = None;
    }
    for contract in configuration.routes.iter_mut().filter_map(|route| route.contract.as_mut()) {
        contract.mode = Mode::Report;
        contract.costs.clear();
    }
    Some(document)
}
