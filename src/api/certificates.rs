//! `/v1/certificates`: the TLS certificates that the cluster stores. No response contains a private key.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::operators::Role;
use super::{AuditedErrors, EmptyBody, NoQuery, Operation, PageSize};

pub const LIST_CERTIFICATES: Operation<CertificateQuery, EmptyBody, CertificateList> = Operation::get(
    "listCertificates",
    "/v1/certificates",
    "List stored certificates and ACME hosts by name.",
    Role::Viewer,
)
.open_to_controller();

pub const PUT_CERTIFICATE: Operation<NoQuery, PutCertificateRequest, CertificateChanged> = Operation::put(
    "putCertificate",
    "/v1/certificates/{name}",
    "Add a certificate, or replace the one with this name.",
    Role::Operator,
)
.open_to_controller()
.audit_errors(AuditedErrors::All);

pub const DELETE_CERTIFICATE: Operation<NoQuery, EmptyBody, CertificateChanged> = Operation::delete(
    "deleteCertificate",
    "/v1/certificates/{name}",
    "Remove a certificate.",
    Role::Operator,
)
.open_to_controller()
.audit_errors(AuditedErrors::All);

pub const RENEW_CERTIFICATE: Operation<NoQuery, RenewCertificateRequest, CertificateChanged> =
    Operation::post(
        "renewCertificate",
        "/v1/certificates/{name}/renew",
        "Order the certificate of an ACME host now.",
        Role::Operator,
    )
    .open_to_controller()
    .audit_errors(AuditedErrors::All);

#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct CertificateQuery {
    /// Return only names that sort after this one.
    pub after: Option<String>,
    /// The maximum number of certificates to return. Default: 1000.
    pub limit: Option<PageSize>,
}

/// One page of certificates.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct CertificateList {
    /// The certificates, sorted by name.
    pub certificates: Vec<CertificateInfo>,
    /// Whether more certificates follow. Pass the last name as `after` to get them.
    pub is_more: bool,
}

/// A certificate. Its fingerprints and its expiry are null while an ACME host has none yet.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct CertificateInfo {
    /// `acme:HOST` for a certificate from ACME.
    pub name: String,
    /// Its DNS names, and `*` if it is a default certificate. Empty with `listeners_only`.
    pub hosts: Vec<String>,
    /// The SHA-256 of the server's certificate in DER, in hexadecimal.
    pub fingerprint: Option<String>,
    /// The SHA-256 of the concatenated chain, which also changes with an intermediate certificate.
    pub chain_fingerprint: Option<String>,
    /// In Unix milliseconds.
    pub expires_ms: Option<u64>,
    /// The CA that signed the server's certificate, such as `C=US, O=Let's Encrypt, CN=R11`.
    pub issuer: Option<String>,
    /// The hosts for which this node serves another certificate, with the name or the file of that
    /// certificate.
    pub superseded_by: BTreeMap<String, String>,
    /// Whether it is from ACME, and its host or its CA is no longer configured. Every other valid certificate
    /// then takes precedence.
    pub is_retired: bool,
    /// Null unless `acme.hosts` lists the host.
    pub acme: Option<AcmeStatus>,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct AcmeStatus {
    /// When the next renewal or retry is due, in Unix milliseconds. Null while it is due or in progress.
    pub next_attempt_ms: Option<u64>,
    /// Why the last attempt failed.
    pub error: Option<String>,
}

// Without `Debug`, because of the key.
#[derive(Clone, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct PutCertificateRequest {
    /// The server's certificate in PEM, followed by intermediate certificates.
    pub chain: String,
    /// Its private key in PEM.
    pub key: String,
    /// Whether to serve it also to clients whose server name matches no certificate.
    #[serde(default)]
    pub default: bool,
    /// Whether to serve it only where the configuration's `listeners` name it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub listeners_only: bool,
    /// Whether it may replace a working certificate although it has a missing or expired intermediate, or
    /// leaves a route's host without a certificate.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub force: bool,
}

#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct RenewCertificateRequest {}

#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct CertificateChanged {
    pub certificate: CertificateInfo,
    /// Effects of the change that may be unintended, such as a host that loses its certificate.
    pub warnings: Vec<String>,
    /// Nodes that did not acknowledge the change.
    pub unconfirmed: Vec<String>,
}
