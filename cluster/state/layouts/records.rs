//! Records in snapshots. Log entries hold tenant records and key settings in the same layouts.

use std::collections::BTreeMap;
use std::sync::Arc;

use config::amount::Amount;
use config::ids::{EndpointSetName, IssuerName, ModelName, PlanName, QuotaName, TenantId};
use config::period::BillingAnchor;
use config::quota::Limit;
use serde::{Deserialize, Serialize};

use crate::accounts::Minute;
use crate::certificates::{AcmeClient, AcmeHost, StoredCertificate};
use crate::endpoint_sets::EndpointSet;
use crate::idempotency::{IdempotencyRecord, StoredResponse};
use crate::ids::ClusterTime;
use crate::keyring::{KeyLimit, KeySettings, RevokedIssuer, RevokedSecret};
use crate::tenants::{PeriodEndPass, ScheduledChange, Slot, Suspension, TenantRecord, TenantStatus};

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum CertificatesPartV1 {
    Head { changed_at: u64, client: Arc<AcmeClient> },
    Certificates(Vec<Arc<StoredCertificate>>),
    AcmeHosts(Vec<(String, Arc<AcmeHost>)>),
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum EndpointSetsPartV1 {
    Head { changed_at: u64, removed_at: u64 },
    Sets(Vec<(EndpointSetName, EndpointSet)>),
}

/// The record's origin follows in a part of its own.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct IdempotencyRecordV1 {
    payload: [u8; 32],
    attempt: u128,
    until: ClusterTime,
    kept_until: ClusterTime,
    answer: Option<StoredResponse>,
    is_void: bool,
}

impl From<&IdempotencyRecord> for IdempotencyRecordV1 {
    fn from(record: &IdempotencyRecord) -> Self {
        let IdempotencyRecord { payload, attempt, until, kept_until, is_void, .. } = *record;
        Self { payload, attempt, until, kept_until, answer: record.answer.clone(), is_void }
    }
}

impl From<IdempotencyRecordV1> for IdempotencyRecord {
    fn from(stored: IdempotencyRecordV1) -> Self {
        let IdempotencyRecordV1 { payload, attempt, until, kept_until, answer, is_void } = stored;
        Self { payload, attempt, until, kept_until, answer, is_void, origin: None }
    }
}

#[derive(Serialize, Deserialize)]
#[serde(remote = "TenantRecord")]
struct TenantRecordV2 {
    id: TenantId,
    plan: Option<PlanName>,
    limits: Vec<(QuotaName, Limit)>,
    amounts: Vec<(QuotaName, Amount)>,
    billing_anchor: Option<BillingAnchor>,
}

#[derive(Serialize, Deserialize)]
#[serde(remote = "TenantStatus")]
struct TenantStatusV1 {
    suspension: Option<Suspension>,
    scheduled: Option<Arc<ScheduledChange>>,
    undo: Option<(Arc<ScheduledChange>, Option<Arc<TenantRecord>>)>,
}

#[derive(Serialize, Deserialize)]
#[serde(remote = "Slot")]
struct SlotV1 {
    at: Minute,
    page_order: u64,
    tenant: TenantId,
}

#[derive(Serialize, Deserialize)]
#[serde(remote = "PeriodEndPass")]
struct PeriodEndPassV1 {
    since: Minute,
    after: Option<Slot>,
}

#[derive(Serialize, Deserialize)]
#[serde(remote = "KeySettings")]
struct KeySettingsV1 {
    limits: BTreeMap<QuotaName, KeyLimit>,
    models: Option<Vec<ModelName>>,
}

#[derive(Serialize, Deserialize)]
#[serde(remote = "RevokedSecret")]
struct RevokedSecretV1 {
    tenant: Option<TenantId>,
    index: u64,
}

#[derive(Serialize, Deserialize)]
#[serde(remote = "RevokedIssuer")]
struct RevokedIssuerV1 {
    name: Option<IssuerName>,
    iss: Vec<String>,
    verifiers: Vec<u64>,
}

stored_as! {
    TenantRecord => TenantRecordV2,
    TenantStatus => TenantStatusV1,
    Slot => SlotV1,
    PeriodEndPass => PeriodEndPassV1,
    KeySettings => KeySettingsV1,
    RevokedSecret => RevokedSecretV1,
    RevokedIssuer => RevokedIssuerV1,
}
