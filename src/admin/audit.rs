//! `/v1/audit`: lists the audit trail, which [`super::access`] records.

use std::sync::Arc;

use api::operators::{AuditRecord, AuditTrail};
use axum::Json;
use axum::extract::State;
use state::audit::AuditEntry;

use super::AdminState;

pub async fn list(State(admin): State<Arc<AdminState>>) -> Json<AuditTrail> {
    let view = admin.replica.view();
    let quorum = admin.quorum();
    let record = |entry: &AuditEntry| AuditRecord {
        at_ms: entry.at.0,
        by: entry.by.clone(),
        what: entry.what.clone(),
        refused: entry.refused.clone(),
    };
    Json(AuditTrail {
        quorum: quorum.is_held(),
        view_age_ms: quorum.confirmed.map(|age| age.as_millis() as u64),
        entries: view.audit_log.iter().rev().map(record).collect(),
    })
}
