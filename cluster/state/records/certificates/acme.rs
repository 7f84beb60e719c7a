//! The progress of the ACME client. The leader commits each step before it takes the next one, so its
//! successor continues the same order and keeps the same waits.
//!
//! Each value is replaced by compare-and-swap on its version, so a deposed leader cannot overwrite its
//! successor's progress.

use serde::{Deserialize, Serialize};
use world::UnixMs;

use crate::blob::Blob;

/// What all hosts share.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct AcmeClient {
    pub version: u64,
    /// The most recent accounts, so that a rollback to another CA finds its account again.
    pub accounts: Vec<AcmeAccount>,
    /// The CA to which `backoff` applies.
    pub directory: String,
    /// The other settings with which the attempts failed, in an opaque form.
    pub settings: String,
    /// Delays all requests to the CA.
    pub backoff: Backoff,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AcmeAccount {
    pub directory: String,
    /// The key ID of its external account binding.
    pub external_id: Option<String>,
    pub email: Option<String>,
    pub url: String,
    /// PKCS #8.
    pub key: Blob,
}

/// The progress for one host.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct AcmeHost {
    pub version: u64,
    /// The CA to which `backoff` and `order` apply.
    pub directory: String,
    pub backoff: Backoff,
    pub order: Option<AcmeOrder>,
    /// `None`: a new certificate is due.
    pub renewal: Option<Renewal>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Backoff {
    /// Attempts since the last success.
    pub attempts: u32,
    /// The end of the client's own delay, which an operator may skip.
    pub until: UnixMs,
    /// The end of the CA's `Retry-After`.
    pub retry_after: UnixMs,
    /// Why the last attempt failed.
    pub error: Option<String>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AcmeOrder {
    pub url: String,
    /// The private key of the ordered certificate, as PKCS #8.
    pub key: Blob,
    /// The response to the HTTP-01 challenge: `TOKEN.THUMBPRINT`.
    pub key_authorization: Option<String>,
}

/// When a host's certificate is renewed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Renewal {
    /// The CA that issued the certificate.
    pub directory: String,
    pub at: UnixMs,
    /// Whether `at` comes from the CA's renewal information (RFC 9773).
    pub is_suggested: bool,
    /// When to fetch the renewal information next.
    pub check_at: UnixMs,
}
