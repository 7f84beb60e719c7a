//! `/v1/contracts`: the OpenAPI contracts of a revision. Also the changes between two versions of a contract.

use std::collections::BTreeMap;
use std::fmt;

use config::contract::{Impact, OperationChanges};
use config::printable;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

use super::config::RevisionQuery;
use super::operators::Role;
use super::{EmptyBody, Operation};

pub const LIST_CONTRACTS: Operation<RevisionQuery, EmptyBody, ContractList> = Operation::get(
    "listContracts",
    "/v1/contracts",
    "List the OpenAPI contracts of a revision.",
    Role::Viewer,
)
.open_to_controller();

pub const GET_CONTRACT: Operation<RevisionQuery, EmptyBody, ContractDocument> = Operation::get(
    "getContract",
    "/v1/contracts/{name}",
    "Get the stored document of an OpenAPI contract, with its internal operations.",
    Role::Viewer,
)
.open_to_controller();

#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct ContractList {
    /// The SHA-256 of each contract's document, by name.
    pub contracts: BTreeMap<String, String>,
}

/// An OpenAPI document, with the files that it refers to bundled into it.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct ContractDocument(pub Map<String, Value>);

/// The changes of one operation that can break its clients.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct OperationChange {
    /// The name of the contract that has the operation before the change.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub contract: String,
    /// Its `operationId`, or else its method and path.
    pub operation: String,
    /// Such as `GET /v1/orders/{id}`.
    pub endpoint: String,
    /// A description of each change that breaks clients.
    pub breaking: Vec<String>,
    /// Changes that may or may not break clients.
    pub unclassified: Vec<String>,
    pub callers: Callers,
}

/// The tenants that called an operation in the last 24 hours.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct Callers {
    /// The busiest ones, at most 50.
    pub tenants: Vec<Caller>,
    /// Whether more tenants called the operation than are listed.
    pub has_more: bool,
}

impl Callers {
    pub const LEN_MAX: usize = 50;
}

#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct Caller {
    /// Null for requests without a tenant.
    pub tenant: Option<String>,
    /// Its requests since the nodes started.
    pub requests: u64,
    /// The time of its last request, in Unix milliseconds.
    pub last_ms: u64,
}

impl OperationChange {
    /// `contract` is empty for documents that are not part of a configuration.
    pub fn new(contract: &str, OperationChanges { id, endpoint, changes }: OperationChanges) -> Self {
        let with = |impact| changes.iter().filter(|it| it.0 == impact).map(|it| it.1.clone()).collect();
        Self {
            contract: contract.to_owned(),
            operation: id,
            endpoint,
            breaking: with(Impact::Breaking),
            unclassified: with(Impact::Unclassified),
            callers: Callers::default(),
        }
    }

    pub fn is_breaking(&self) -> bool {
        !self.breaking.is_empty()
    }
}

/// A heading, and an indented line for each change and for the callers.
impl fmt::Display for OperationChange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { contract, operation, endpoint, callers, .. } = self;
        let has_id = !operation.starts_with(endpoint.split('/').next().unwrap_or_default());
        let id = if has_id { format!(" ({operation})") } else { String::new() };
        let within = if contract.is_empty() { "" } else { " in contract " };
        writeln!(f, "{}{within}{contract}", printable::line(&format!("{endpoint}{id}")))?;
        for (impact, changes) in [("breaking", &self.breaking), ("unclassified", &self.unclassified)] {
            changes.iter().try_for_each(|change| writeln!(f, "  {impact}: {}", printable::line(change)))?;
        }
        let show = |it: &Caller| {
            format!("{} ({})", it.tenant.as_deref().unwrap_or("callers without a tenant"), it.requests)
        };
        let tenants = callers.tenants.iter().map(show).chain(callers.has_more.then(|| "and more".to_owned()));
        match tenants.collect::<Vec<_>>().join(", ") {
            _ if contract.is_empty() => Ok(()),
            none if none.is_empty() => writeln!(f, "  no calls were recorded in the last 24 hours"),
            tenants => writeln!(f, "  called in the last 24 hours by: {tenants}"),
        }
    }
}
