//! `/v1/audit`: lists the audit trail, which [`super::access`] records.

use std::sync::Arc;

use api::operators::{AuditRecord, AuditTrail};
use auth::secret_scan;
use axum::Json;
use axum::extract::State;
use config::redaction::REDACTED;
use state::audit::AuditEntry;
use state::keyring::Keyring;

use super::AdminState;

pub async fn list(State(admin): State<Arc<AdminState>>) -> Json<AuditTrail> {
    let view = admin.replica.view();
    let quorum = admin.quorum();
    let record = |entry: &AuditEntry| AuditRecord {
        at_ms: entry.at.0,
        by: redact(&view.keyring, &entry.by),
        what: redact(&view.keyring, &entry.what),
        refused: entry.refused.as_deref().map(|reason| redact(&view.keyring, reason)),
    };
    Json(AuditTrail {
        quorum: quorum.is_held(),
        view_age_ms: quorum.confirmed.map(|age| age.as_millis() as u64),
        entries: view.audit_log.iter().rev().map(record).collect(),
    })
}

/// An entry that an earlier release has stored can contain a secret.
fn redact(keyring: &Keyring, text: &str) -> String {
    let mut text = secret_scan::redact(keyring, text);
    // A search finds only long secrets.
    if let Some(token) = text.split(' ').find_map(|word| word.strip_prefix("token="))
        && secret_scan::in_credential(keyring, token).is_some()
    {
        text = text.replace(&format!("token={token}"), &format!("token={REDACTED}"));
    }
    text
}
