//! The audit trail: records every change before it is made.
//!
//! The replicated trail is bounded, so each entry also goes to the log of the node that handles the request.

use std::collections::BTreeMap;
use std::time::Duration;

use api::config::YAML_BYTES_MAX;
use api::keys::KeyImport;
use api::operators::Role;
use api::usage::UsageKey;
use api::{AuditRule, AuditedErrors, BodyContent, Description};
use auth::jwt::pasted;
use auth::{api_key, secret_scan};
use axum::body::{Body, Bytes, HttpBody};
use axum::extract::{MatchedPath, Request};
use axum::http::{HeaderMap, Method, StatusCode, Uri, header};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use config::printable;
use config::redaction::REDACTED;
use gateway_io::redactor;
use http_body_util::{BodyExt, LengthLimitError, Limited};
use serde::Deserialize;
use serde_json::Value;
use state::audit::AuditEntry;
use state::keyring::Keyring;
use state::proposal::ProposeError;
use tokio::time::timeout;

use super::{Principal, authorization, dry_run, misplaced_secrets};
use crate::offload::Lane;
use crate::rejection::AdminRejection;
use crate::{AdminState, configuration, names, routes};

/// The largest configuration or tenant import that is read from a caller who may not send it.
const REJECTED_BYTES_MAX: usize = 4 << 20;
const BODY_TIMEOUT: Duration = Duration::from_secs(30);
/// How long an oversized body is discarded, so that a client that is still sending receives the error.
const DISCARD_FOR: Duration = Duration::from_secs(5);

/// The body fields that identify the target of a change and what it grants, in the order in which they are
/// recorded. A secret among them is redacted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Deserialize)]
#[serde(rename_all = "lowercase")]
enum Field {
    Name,
    Role,
    Tenant,
    Issuer,
    Subject,
    Token,
    Secret,
    Node,
    Old,
    New,
    Team,
    Certificate,
    Claim,
    Scopes,
    Endpoint,
    Drained,
    Undo,
    Force,
    Client,
    Route,
    Path,
    Group,
    All,
    Origin,
    Claims,
    Amount,
    Id,
    Plan,
    Limits,
    Model,
    Models,
    #[serde(rename = "billing_anchor")]
    Anchor,
    Reason,
    Sets,
    Quotas,
    Set,
    Paused,
    #[serde(rename = "valid_for")]
    Lifetime,
    #[serde(rename = "expires_at")]
    Expiry,
    #[serde(other)]
    Unrecorded,
}

/// Values are recorded as they were sent, even if the handler will reject them.
type Fields = BTreeMap<Field, Value>;

/// Each part of an entry has its own limit, so that padding one hides no other.
const PART_CHARS_MAX: usize = 400;
const PARAMETERS_MAX: usize = 8;
const PARAMETER_CHARS_MAX: usize = 80;
const TENANTS_NAMED_MAX: usize = 20;
const KEYS_NAMED_MAX: usize = 20;

/// Statuses with which a handler rejects a request before it proposes anything.
const REJECTED: [StatusCode; 3] =
    [StatusCode::BAD_REQUEST, StatusCode::FORBIDDEN, StatusCode::UNPROCESSABLE_ENTITY];

/// Handles an authenticated request. `denied` is set if the operator's role does not allow it.
pub async fn handle(
    admin: &AdminState,
    operation: &Description,
    principal: Principal,
    denied: Option<AdminRejection>,
    request: Request,
    next: Next,
) -> Response {
    try_handle(admin, operation, principal, denied, request, next).await.into_response()
}

async fn try_handle(
    admin: &AdminState,
    operation: &Description,
    mut principal: Principal,
    mut rejection: Option<AdminRejection>,
    mut request: Request,
    next: Next,
) -> Result<Response, AdminRejection> {
    // Before the switch, the view has no state, so a handler would report an empty cluster.
    let reads_state =
        operation.path.starts_with("/v1/") && !matches!(operation.path, "/v1/status" | "/v1/overview");
    if reads_state && let Some(pending) = admin.replica.pending_switch(admin.world.clock.boot()) {
        return Err(AdminRejection::new(StatusCode::SERVICE_UNAVAILABLE, pending));
    }

    // On the loopback listener, the caller states its own name.
    let keyring = admin.replica.view().keyring.clone();
    principal.name = secret_scan::redact(&keyring, &principal.name);
    request.extensions_mut().insert(principal.clone());
    if matches!(*request.method(), Method::GET | Method::HEAD) {
        return match rejection {
            Some(rejection) => Err(rejection),
            None => Ok(next.run(request).await),
        };
    }

    // The first rejection wins. It is returned only after it has been recorded with the body's fields.
    rejection = rejection.or_else(|| reject_undeclared(operation, &request));
    let (head, body) = request.into_parts();
    let limit = body_limit(operation, &head.headers, rejection.is_some());
    let body = read_body(body, limit, head.headers.contains_key(header::EXPECT)).await?;

    // The leader would reject both the change and its audit entry.
    if admin.replica.is_non_voter() && !operation.runs_on_non_voters {
        return Err(AdminRejection::forbidden(
            "This node is a non-voter, and its admin API is read-only. Send the request to a voter.",
        ));
    }
    rejection = rejection.or_else(|| dry_run::reject_invalid(operation, &head.uri, &body));
    // Handlers would read a JSON array as the fields in their order, which the entry would miss.
    if operation.body_content != BodyContent::Configuration && body.trim_ascii_start().starts_with(b"[") {
        rejection.get_or_insert_with(|| AdminRejection::invalid("The body must be a JSON object."));
    }

    // The entry of a rejected import has nothing from its body.
    let is_import = matches!(operation.body_content, BodyContent::Tenants | BodyContent::Keys);
    let searched = if is_import && rejection.is_some() { Bytes::new() } else { body.clone() };
    if let Some(misplaced) = misplaced_secrets::check(admin, operation, &head.uri, searched).await? {
        let what = format!("{} {} {REDACTED}", shortened(head.method.as_str(), 16), operation.path);
        let rejection = rejection.unwrap_or(misplaced);
        Entry::new(admin, principal, what).record_rejection(&rejection.detail).await;
        return Err(rejection);
    }

    let is_audited = is_audited(admin, operation, &principal);
    let mut fields = if is_audited || rejection.is_some() {
        recorded_fields(operation.body_content, &body)
    } else {
        Fields::new()
    };
    replace_secrets_with_key_name(&mut fields, &keyring);
    // Without issuers, a token ID can only be a secret, perhaps a mistyped one.
    if admin.replica.view().configuration.as_ref().is_none_or(|active| active.issuers.is_empty())
        && let Some(Value::String(token)) = fields.get_mut(&Field::Token)
    {
        REDACTED.clone_into(token);
    }
    let mut what = describe(&head.method, &head.uri, &fields);
    if rejection.is_none() {
        what += &describe_import(admin, operation, &body).await?;
    }

    // Only an owner may revoke the tokens of operators. The handler rejects a body that does not parse.
    if operation.body_content == BodyContent::Revocation
        && principal.role < Role::Owner
        && rejection.is_none()
        && let Ok(revocation) = serde_json::from_slice(&body)
    {
        let check = move || Ok(authorization::check_revocation(&keyring, &revocation));
        rejection = admin.offload.run(Lane::Reports, check).await?.err().map(AdminRejection::from);
    }

    let entry = Entry::new(admin, principal, what);
    if let Some(rejection) = rejection {
        entry.record_rejection(&rejection.detail).await;
        return Err(rejection);
    }

    // The entry comes first, so that no change is made without one.
    let is_recorded = is_audited && !dry_run::is_valid(operation, &head.uri);
    if is_recorded {
        entry.record(None).await.map_err(unavailable)?;
    }

    let response = next.run(Request::from_parts(head, body.into())).await;
    if let Some(reason) = reason_to_record(operation, &response, is_recorded) {
        entry.record_rejection(&reason).await;
    }
    Ok(response)
}

/// Whether the request gets an entry even if it is not rejected.
fn is_audited(admin: &AdminState, operation: &Description, principal: &Principal) -> bool {
    match operation.audit {
        AuditRule::Always => true,
        // Operators can use the controller's name, so this relies on `is_overwritten_by_controller` to reject
        // them.
        AuditRule::ExceptController => {
            admin.controller.is_none() || principal.name != api::config::CONTROLLER_NAME
        }
        AuditRule::Never => false,
    }
}

/// Summarizes the tenants or API keys of an import. Empty for other operations.
async fn describe_import(
    admin: &AdminState,
    operation: &Description,
    body: &Bytes,
) -> Result<String, AdminRejection> {
    match operation.body_content {
        BodyContent::Tenants => {
            let body = body.clone();
            admin.offload.run(Lane::Configuration, move || Ok(describe_tenants(&body))).await
        }
        BodyContent::Keys => Ok(describe_keys(body)),
        _ => Ok(String::new()),
    }
}

/// Why the handler rejected a request, if that belongs in the audit trail. `is_recorded`: the request already
/// has an entry, which is then marked as rejected.
fn reason_to_record(operation: &Description, response: &Response, is_recorded: bool) -> Option<String> {
    let status = response.status();
    let rejection = response.extensions().get::<AdminRejection>();
    if let Some(rejection) = rejection
        && status == StatusCode::FORBIDDEN
    {
        return Some(rejection.detail.clone());
    }

    let is_rejected = match operation.audited_errors {
        AuditedErrors::Invalid => REJECTED.contains(&status),
        AuditedErrors::All | AuditedErrors::AllWithDetail => status.is_client_error(),
    };
    if !is_recorded || !is_rejected {
        return None;
    }

    match rejection {
        Some(rejection) if operation.audited_errors == AuditedErrors::AllWithDetail => {
            Some(rejection.detail.clone())
        }
        // Other error messages may quote a secret from the body.
        _ => Some(status.to_string()),
    }
}

/// Rejects a write that matches no operation, so that no handler can write without declared rules.
fn reject_undeclared(operation: &Description, request: &Request) -> Option<AdminRejection> {
    if operation.id != routes::UNDECLARED.id {
        return None;
    }
    if request.extensions().get::<MatchedPath>().is_none() {
        return Some(AdminRejection::unknown_path());
    }
    let detail = "This path does not support the method. /v1/openapi.json lists all operations.";
    Some(AdminRejection::new(StatusCode::METHOD_NOT_ALLOWED, detail))
}

/// The operation's limit, or less for a request that is already rejected and for a configuration without
/// contracts.
fn body_limit(operation: &Description, headers: &HeaderMap, is_rejected: bool) -> usize {
    match operation.body_content {
        BodyContent::Configuration | BodyContent::Tenants if is_rejected => REJECTED_BYTES_MAX,
        BodyContent::Keys => operation.body_bytes_max,
        _ if is_rejected => Description::DEFAULT_BODY_BYTES_MAX,
        BodyContent::Configuration if !configuration::is_parsed(headers) => YAML_BYTES_MAX,
        _ => operation.body_bytes_max,
    }
}

/// The `key` of a grant or a reset is an object whose parts are recorded. Elsewhere, `key` is a secret.
fn recorded_fields(content: BodyContent, body: &[u8]) -> Fields {
    if matches!(content, BodyContent::Configuration | BodyContent::Tenants | BodyContent::Keys) {
        return Fields::new();
    }

    let mut fields: Fields = serde_json::from_slice(body).unwrap_or_default();
    // `certificate` is the name in an operator's certificate. A client may mistake it for `chain`, and send a
    // file that has the key too.
    if content != BodyContent::Operator {
        fields.remove(&Field::Certificate);
    }
    if content == BodyContent::Adjustment {
        #[derive(Deserialize)]
        struct Adjustment {
            key: UsageKey,
        }
        let key = serde_json::from_slice(body).and_then(|Adjustment { key }| serde_json::to_value(key));
        fields.extend(key.and_then(serde_json::from_value::<Fields>).unwrap_or_default());
    }
    fields
}

/// A revocation can select an API key by its secret.
fn replace_secrets_with_key_name(fields: &mut Fields, keyring: &Keyring) {
    for field in [Field::Token, Field::Secret] {
        let value = fields.get(&field).and_then(Value::as_str);
        let secret = value.and_then(|value| secret_scan::in_credential(keyring, value));
        let Some(hash) = secret.map(api_key::hash) else { continue };

        fields.insert(field, REDACTED.into());
        if let Some((key, _)) = keyring.find(&hash) {
            fields.insert(Field::Name, key.name.as_str().into());
        }
    }
}

fn unavailable(error: ProposeError) -> AdminRejection {
    let detail = match error {
        ProposeError::Unknown => {
            "Nothing was changed, because the request could not be recorded in the audit trail in time."
                .to_owned()
        }
        error => error.to_string(),
    };
    AdminRejection::new(StatusCode::SERVICE_UNAVAILABLE, detail)
}

/// Rejects a body with a larger `Content-Length` without buffering any of it.
async fn read_body(mut body: Body, limit: usize, awaits_continue: bool) -> Result<Bytes, AdminRejection> {
    let too_large = |size: String| {
        AdminRejection::new(
            StatusCode::PAYLOAD_TOO_LARGE,
            format!("The request body{size} exceeds the limit of {limit} bytes."),
        )
    };
    let declared = body.size_hint().lower();
    if declared > limit as u64 {
        if !awaits_continue {
            tokio::spawn(timeout(DISCARD_FOR, async move { while let Some(Ok(_)) = body.frame().await {} }));
        }
        return Err(too_large(format!(" of {declared} bytes")));
    }
    match timeout(BODY_TIMEOUT, Limited::new(body, limit).collect()).await {
        Ok(Ok(collected)) => Ok(collected.to_bytes()),
        Ok(Err(error)) if error.is::<LengthLimitError>() => Err(too_large(String::new())),
        Ok(Err(_)) => Err(AdminRejection::new(StatusCode::BAD_REQUEST, "The request body is incomplete.")),
        Err(_) => Err(AdminRejection::new(StatusCode::REQUEST_TIMEOUT, "The request body timed out.")),
    }
}

/// The entry for one request.
struct Entry<'a> {
    admin: &'a AdminState,
    act: AuditEntry,
}

impl<'a> Entry<'a> {
    /// A random id keeps two requests of the same millisecond apart, so that rejecting one cannot mark the
    /// other.
    fn new(admin: &'a AdminState, principal: Principal, what: String) -> Self {
        let mut id = [0; 4];
        admin.world.rng.fill(&mut id);
        let what = secret_scan::redact(&admin.replica.view().keyring, &what);
        let what = format!("{what} #{:08x}", u32::from_be_bytes(id));
        Self {
            admin,
            act: AuditEntry { at: admin.world.clock.wall(), by: principal.name, what, refused: None },
        }
    }

    async fn record(&self, refused: Option<String>) -> Result<(), ProposeError> {
        tracing::info!(by = self.act.by, request = self.act.what, refused, "audit");
        if self.admin.replica.view().cluster_id.is_none() {
            return Ok(());
        }
        self.admin.replica.record_audit(AuditEntry { refused, ..self.act.clone() }).await.map(drop)
    }

    async fn record_rejection(&self, reason: &str) {
        let reason = secret_scan::redact(&self.admin.replica.view().keyring, reason);
        if let Err(error) = self.record(Some(shortened(&reason, PART_CHARS_MAX))).await {
            tracing::warn!(%error, request = self.act.what, "a rejection is missing from the audit trail");
        }
    }
}

/// Such as `POST /v1/keys name=ci tenant=acme`.
fn describe(method: &Method, uri: &Uri, fields: &Fields) -> String {
    let mut what = format!("{} {}", shortened(method.as_str(), 16), shortened(uri.path(), PART_CHARS_MAX));

    let parameters = uri.query().unwrap_or_default().split('&').filter(|parameter| !parameter.is_empty());
    for (index, parameter) in parameters.take(PARAMETERS_MAX).enumerate() {
        what.push(if index == 0 { '?' } else { '&' });
        what += &shortened(parameter, PARAMETER_CHARS_MAX);
    }

    for (field, value) in fields {
        let Some(value) = describe_value(method, *field, value) else { continue };
        let name = format!("{field:?}").to_lowercase();
        what += &format!(" {name}={}", shortened(&value, PART_CHARS_MAX));
    }
    what
}

/// `None` if the entry omits the field.
fn describe_value(method: &Method, field: Field, value: &Value) -> Option<String> {
    if field == Field::Unrecorded {
        return None;
    }

    // In these fields, `null` or `false` changes a setting.
    let can_be_cleared = matches!(
        field,
        Field::Drained | Field::Plan | Field::Anchor | Field::Models | Field::Paused | Field::Expiry
    );
    let is_plain = |text: &str| text.bytes().all(|byte| byte.is_ascii_graphic() && byte != b'"');
    match value {
        Value::Null | Value::Bool(false) if !can_be_cleared => None,
        Value::Array(items) if items.is_empty() && method != Method::PATCH => None,
        _ if field == Field::Secret => Some(REDACTED.to_owned()),
        Value::String(text) if field == Field::Token && is_whole_token(text) => Some(REDACTED.to_owned()),
        Value::String(text) if is_plain(text) => Some(text.clone()),
        value => Some(value.to_string()),
    }
}

/// Whether a JWT, which may be encrypted, was sent instead of its ID.
fn is_whole_token(text: &str) -> bool {
    text.trim_start().starts_with("eyJ") || pasted::has_token(text)
}

/// The number of tenants in an import, and the first ids.
fn describe_tenants(body: &[u8]) -> String {
    let tenants = names::imported_tenants(BodyContent::Tenants, body);
    let named = tenants.iter().take(TENANTS_NAMED_MAX);
    let ids: String = named.map(|id| format!(" tenant={}", shortened(id, 128))).collect();
    match tenants.len().saturating_sub(TENANTS_NAMED_MAX) {
        0 => ids,
        more => format!("{ids} and {more} more"),
    }
}

/// The number of API keys in an import, and the first names.
fn describe_keys(body: &[u8]) -> String {
    let KeyImport { keys } = config::json::from_utf8(body).unwrap_or_default();
    let mut what = format!(" keys={}", keys.len());
    for key in keys.iter().take(KEYS_NAMED_MAX) {
        what += &format!(" name={}", shortened(&key.name, config::ids::NAME_LEN_BYTES_MAX));
    }
    what
}

/// One printable line. A longer text keeps its beginning and its end, so it is redacted while it is whole.
fn shortened(text: &str, chars_max: usize) -> String {
    let chars: Vec<char> = printable::line(&redactor::redact(text, REDACTED)).chars().collect();
    if chars.len() <= chars_max {
        return chars.into_iter().collect();
    }
    chars[..chars_max / 2].iter().chain(&['…']).chain(&chars[chars.len() - chars_max / 2..]).collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn entry(target: &str, body: Value) -> String {
        describe(
            &Method::POST,
            &target.parse().expect("a URI"),
            &serde_json::from_str(&body.to_string()).expect("an object"),
        )
    }

    #[test]
    fn an_entry_names_the_target_and_omits_secrets() {
        let key =
            json!({"name": "ci", "tenant": "acme", "key": "secret", "scopes": ["a"], "valid_for": null});
        assert_eq!(entry("/v1/keys", key), r#"POST /v1/keys name=ci tenant=acme scopes=["a"]"#);
        assert_eq!(
            entry("/r", json!({"token": "eyJ.a.b", "undo": true})),
            "POST /r token=(redacted) undo=true"
        );
        assert_eq!(describe_tenants(b"tenants: {a: {}, b: {}}"), " tenant=a tenant=b");
    }

    #[test]
    fn a_grant_is_recorded_with_its_key_amount_and_id() {
        let path = "/v1/quotas/spend/grants";
        let body = br#"{"id": "order-81", "amount": "2.5", "key": {"tenant": "acme", "client": "ci"}}"#;
        assert_eq!(
            describe(&Method::POST, &Uri::from_static(path), &recorded_fields(BodyContent::Adjustment, body)),
            "POST /v1/quotas/spend/grants tenant=acme client=ci amount=2.5 id=order-81"
        );
    }

    #[test]
    fn a_value_cannot_forge_a_field_or_a_line() {
        let forged = json!({"subject": "a tenant=b\n\u{9b}"});
        assert_eq!(entry("/r", forged), r#"POST /r subject="a tenant=b\n\u009b""#);
    }

    #[test]
    fn padding_hides_no_other_part() {
        let target = format!("/r?message={}{}revision=3", "x".repeat(900), "&".repeat(900));
        let what = entry(&target, json!({"name": "n".repeat(9_000), "tenant": "acme"}));
        assert!(
            what.contains("&revision=3 ") && what.ends_with(" tenant=acme") && what.len() < 600,
            "{what}"
        );
    }
}
