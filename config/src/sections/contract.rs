//! OpenAPI contracts in the gateway configuration, and how a route applies one.
//!
//! A configuration holds only the hash of each document. The cluster stores the documents beside the
//! revisions.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::access::parse_scope;
use crate::declare::section;
use crate::diagnostic::Expected;
use crate::gateway::GatewayConfiguration;
use crate::ids::{ContractName, IssuerName};
use crate::kind::{
    Boolean, Kind, Number, Size, Words, any_text, map, name, plain_text, short_or, text, texts,
};
use crate::path::{parse_exact, parse_prefix};
use crate::quota::Limit;
use crate::reader::{Diagnostics, Fields};
use crate::section::{OwnName, Partial, Section, Source, section};
use crate::shape::Key;

section! {
    /// An OpenAPI document that routes validate requests against.
    stored pub struct Contract {
        /// The name that routes refer to.
        name: ContractName = OwnName(ContractName::parse),
        /// The document, in YAML or JSON. `apply` reads it relative to the configuration, and stores it in
        /// the cluster.
        file: String = any_text().required(),
        /// The path that precedes the document's paths in requests to the gateway.
        base: Option<String> = text(parse_prefix).like("^/").optional("the path of the first of `servers`"),
        /// The path at which the document is served, without authentication. A route with this contract must
        /// match it.
        publish: Option<String> = text(parse_exact).like("^/").optional("not published"),
        /// The SHA-256 of the bundled document, in hexadecimal. Never read from a file.
        sha256: Option<String> = FilledIn,
    }
}

impl Contract {
    /// The largest document, as JSON without whitespace.
    pub const BYTES_MAX: usize = 16 << 20;
    /// The limit for all documents of one configuration.
    pub const TOTAL_BYTES_MAX: usize = 32 << 20;
}

/// A value that only the canonical JSON has.
struct FilledIn;

impl Source for FilledIn {
    type Value = Option<String>;

    fn keys(&self, _: &'static str, _: &'static str) -> Vec<Key> {
        Vec::new()
    }

    fn read(&self, _: &'static str, _: &Fields<'_>, _: &mut Diagnostics) -> Option<Self::Value> {
        None
    }

    fn absent(&self) -> Option<Self::Value> {
        Some(None)
    }
}

section! {
    /// Request validation for one route.
    stored pub struct RouteContract {
        /// One of `contracts`.
        name: ContractName = name(ContractName::parse).required(),
        /// `enforce` rejects invalid requests. `report` forwards them, and only counts the violations.
        mode: Mode = Words(&Mode::ALL).or("enforce"),
        /// The costs of operations, by `operationId`. They replace the fixed `cost` in those of the route's
        /// quotas that count requests. On a protected route, a rate limit that depends on neither the caller
        /// nor the body keeps its own.
        costs: BTreeMap<String, u64> =
            map(plain_text, Number(1..=Limit::COST_MAX), 1_000).or_empty("the route's costs"),
        /// The largest JSON or form body, which is buffered for validation.
        body_bytes_max: u64 = Size(1 << 10..=32 << 20).or("4MiB"),
        /// Deviations from the document to accept.
        tolerate: Vec<Tolerance> = texts(Words(&Tolerance::ALL), 16).or_empty("none"),
        /// Whether operations without a security requirement need no credential. Such requests skip the
        /// quotas by tenant, client or claim.
        allow_anonymous: bool = Boolean.or("false"),
        /// Settings of single operations, by `operationId`.
        operations: BTreeMap<String, OperationSettings> =
            map(plain_text, section(), 1_000).or_empty("none"),
        /// Settings of the document's security schemes, by name.
        schemes: BTreeMap<String, SchemeSettings> = map(plain_text, section(), 64).or_empty("none"),
    }
}

impl RouteContract {
    /// The effective mode of the operation with this `operationId`.
    pub fn mode_of(&self, operation: &str) -> Mode {
        self.operations.get(operation).and_then(|it| it.mode).unwrap_or(self.mode)
    }
}

section! {
    /// How one operation of a contract is validated.
    stored pub struct OperationSettings {
        /// Replaces the route's `mode`. If the route enforces security requirements, they stay enforced.
        mode: Option<Mode> = Words(&Mode::ALL).optional("the route's"),
        /// The path parameter that can contain slashes.
        multi_segment: Option<String> = text(plain_text).optional("as in the document"),
    }
}

section! {
    /// Which of a route's credentials meet a security scheme.
    stored pub struct SchemeSettings {
        /// Tokens of these issuers meet the scheme.
        issuers: Vec<IssuerName> =
            texts(name(IssuerName::parse), 64).or_empty("by the scheme's type"),
        /// Whether API keys meet the scheme, whatever its type.
        api_keys: bool = Boolean.or("false"),
        /// Scopes that the credential needs, besides those in the document.
        scopes: Vec<String> = texts(text(parse_scope), 64).or_empty("none"),
        /// `false` leaves the scheme to the upstream or to forward auth.
        verify: bool = Boolean.or("true"),
    }
}

/// A deviation from the document that common frameworks accept.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Tolerance {
    ReadOnly,
    BooleanSpellings,
    #[serde(rename = "iso-8601")]
    Iso8601,
    UnexpectedBody,
}

impl Tolerance {
    pub const ALL: [(&'static str, Self); 4] = [
        ("read-only", Self::ReadOnly),
        ("boolean-spellings", Self::BooleanSpellings),
        ("iso-8601", Self::Iso8601),
        ("unexpected-body", Self::UnexpectedBody),
    ];
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Mode {
    Enforce,
    Report,
}

impl Mode {
    const ALL: [(&'static str, Self); 2] = [("enforce", Self::Enforce), ("report", Self::Report)];
}

/// `orders`, or `{name: orders, mode: report}`.
pub(crate) fn route_contract() -> impl Kind<Value = RouteContract> {
    let named = |text: &str| -> Result<RouteContract, Expected> {
        let partial =
            Partial::<RouteContract> { name: Some(ContractName::parse(text)?), ..Default::default() };
        Ok(RouteContract::complete(partial).expect("all other keys have a default"))
    };
    short_or(text(named), section())
}

impl GatewayConfiguration {
    pub fn contract(&self, name: &ContractName) -> Option<&Contract> {
        self.contracts.iter().find(|contract| contract.name == *name)
    }

    /// The hash of each contract's document, by name.
    pub fn contract_hashes(&self) -> BTreeMap<String, String> {
        self.contracts.iter().filter_map(|it| Some((it.name.to_string(), it.sha256.clone()?))).collect()
    }

    /// Gives each contract without a document that of the contract in `other` with the same name and file.
    pub fn copy_contract_hashes(&mut self, other: &Self) {
        for contract in self.contracts.iter_mut().filter(|contract| contract.sha256.is_none()) {
            let known = other.contract(&contract.name).filter(|known| known.file == contract.file);
            contract.sha256 = known.and_then(|known| known.sha256.clone());
        }
    }
}

/// Where a request carries a parameter.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Location {
    Path,
    Query,
    Header,
    Cookie,
}

impl Location {
    pub const ALL: [Self; 4] = [Self::Path, Self::Query, Self::Header, Self::Cookie];

    pub fn as_str(self) -> &'static str {
        ["path", "query", "header", "cookie"][self as usize]
    }
}

/// What a change of a contract means for its clients.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Impact {
    Breaking,
    /// It may or may not break clients.
    Unclassified,
}

/// The changes of one operation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OperationChanges {
    /// In the old version.
    pub id: String,
    /// Such as `GET /v1/orders/{id}`.
    pub endpoint: String,
    /// The breaking ones first.
    pub changes: Vec<(Impact, String)>,
}

/// Escapes one segment of a JSON pointer.
pub fn escape(key: &str) -> String {
    key.replace('~', "~0").replace('/', "~1")
}
