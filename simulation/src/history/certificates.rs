//! The events of stored certificates and of the simulated CA. A certificate is identified by its expiry in
//! Unix milliseconds, because its key does not follow from the seed.

use std::collections::BTreeMap;

use crate::machine::addresses::HostNumber;

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CertificateEvent {
    /// The CA received any request.
    Requested,
    /// The CA received a request for a new order.
    Ordered {
        host: String,
        replaces: bool,
    },
    /// A node fetched an open order, so the cluster has stored it.
    OrderFetched {
        host: String,
    },
    /// The validation failed.
    OrderInvalid {
        host: String,
    },
    /// A node responded to the CA's HTTP-01 request.
    Challenged {
        node: HostNumber,
        is_correct: bool,
    },
    /// The CA rejected a new order with `Retry-After`.
    RateLimited {
        host: String,
        for_ms: u64,
    },
    /// The CA rejected a request of a deactivated account.
    AccountRejected {
        account: usize,
    },
    /// The CA suggested a renewal within this time.
    RenewalSuggested {
        host: String,
        within_ms: u64,
    },
    Downloaded {
        host: String,
        expires: u64,
    },
    /// The operator begins to add or remove a certificate.
    ChangeSent {
        name: String,
    },
    /// `expires` is `None` for a removal. `may_recur`: an earlier attempt had no clear result, and may still
    /// be applied.
    ChangeAccepted {
        name: String,
        expires: Option<u64>,
        may_recur: bool,
    },
    /// A node's certificates, by name.
    Listed {
        node: HostNumber,
        certificates: BTreeMap<String, ListedCertificate>,
    },
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ListedCertificate {
    pub expires: Option<u64>,
    /// Whether an order is due or in progress.
    pub is_due: bool,
    pub has_error: bool,
}
