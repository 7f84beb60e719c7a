//! The tenants, API keys and routes that a request names.
//!
//! A tenant needs no record, so a misspelled tenant is a valid one. Each operation declares where its names
//! are. The server looks them up, and reports the result in `matched` and `warnings` of the response.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Where a request has its names.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Names {
    /// The path parameter is a tenant.
    TenantInPath,
    /// The path parameter is an API key.
    KeyInPath,
    /// The query parameter `tenant`.
    InQuery,
    /// The fields `tenant` and `route` of the body.
    InBody,
    /// The `tenant` and `client` in the body's `key`, which is the key of a quota.
    QuotaKey,
    /// The tenants of all entries of an import.
    Import,
}

/// What happens to a request whose tenant is unknown, and differs from a known one only in case or invisible
/// characters.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OnLookalike {
    /// It gets the same warning as for any other unknown tenant.
    Warn,
    /// It gets 422, and changes nothing.
    Reject,
    /// It is applied, and the response has `missed`. A tenant of tokens may be unknown, and must still be stopped.
    ReportMiss,
}

/// A name in the request that the cluster knew before the request.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Matched {
    /// What the name stands for.
    pub kind: MatchedKind,
    /// The tenant ID, or the name of the API key, client or route.
    pub name: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum MatchedKind {
    Tenant,
    Key,
    Client,
    Route,
}
