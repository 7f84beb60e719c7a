//! Rejects a change that has the secret of an API key, an operator's token or a JWT in place of a name or a
//! value. The audit trail and the Raft log would keep it, and every viewer could read it.

use std::borrow::Cow;
use std::collections::BTreeSet;

use api::{BodyContent, Description};
use auth::{api_key, secret_scan};
use axum::body::Bytes;
use axum::http::Uri;
use config::ids::{KeyName, TenantId};
use gateway_io::redactor;
use percent_encoding::percent_decode_str;
use serde::Deserialize;
use serde_json::Value;
use state::keyring::{Keyring, RevocationScope};
use state::revisions::RevisionNote;
use state::view::View;

use crate::configuration::source::VerifiedSource;
use crate::offload::Lane;
use crate::rejection::AdminRejection;
use crate::{AdminState, known_tenants};

/// A shorter secret may equal an ordinary word.
const DISTINCT_BYTES_MIN: usize = 16;
/// Bounds the work for a name such as `key-legacy-SECRET`.
const PREFIX_PARTS_MAX: usize = 8;

/// The rejection for a request with a misplaced secret.
///
/// # Errors
/// The node is too busy to search a large body.
pub async fn check(
    admin: &AdminState,
    operation: &Description,
    uri: &Uri,
    body: Bytes,
) -> Result<Option<AdminRejection>, AdminRejection> {
    let view = admin.replica.view();
    let target = percent_decode_str(&uri.to_string()).decode_utf8_lossy().into_owned();
    // A configuration may have the secrets of other services. See `check_configuration`.
    let body = if operation.body_content == BodyContent::Configuration { Bytes::new() } else { body };

    let is_large = body.len() > Description::DEFAULT_BODY_BYTES_MAX;
    let secret_fields = operation.secret_fields;
    let imports_keys = operation.body_content == BodyContent::Keys || secret_fields.contains(&"key");
    let search = move || {
        let text = format!("{target}\n{}", text_of(&body, secret_fields));
        if imports_keys && repeats_imported_secret(&body, &text) {
            return Ok(Some(AdminRejection::invalid(
                "The request has the secret that it imports in a name, a tenant or a scope, which every \
                 viewer can read. Nothing was changed, and the secret was not recorded. Choose a value that \
                 does not contain the secret.",
            )));
        }
        Ok(reject(&view, &text).or_else(|| reject_jwt(&view, &text)))
    };
    if is_large { admin.offload.run(Lane::Configuration, search).await } else { search() }
}

/// The secrets in a request that creates or imports keys. The keyring does not know them yet.
#[derive(Deserialize)]
struct ImportedSecrets {
    name: Option<String>,
    tenant: Option<String>,
    scopes: Option<Vec<String>>,
    key: Option<String>,
    sha256: Option<String>,
    #[serde(default)]
    keys: Vec<ImportedSecrets>,
    #[serde(default)]
    migrate: bool,
}

impl ImportedSecrets {
    fn shows_own_secret(&self) -> bool {
        let hashed = self.sha256.as_deref().and_then(|hash| api_key::parse_hash(hash).ok());
        let Some(hash) = hashed.or(self.key.as_deref().map(api_key::hash)) else { return false };
        let mut visible = self.name.iter().chain(&self.tenant).chain(self.scopes.iter().flatten());
        visible.any(|text| api_key::hash(text) == hash)
    }
}

/// Whether a line of `text` is, or ends with, a secret that `body` imports.
fn repeats_imported_secret(body: &[u8], text: &str) -> bool {
    let Ok(request) = serde_json::from_slice::<ImportedSecrets>(body) else { return false };
    let plain = request.key.as_deref().filter(|secret| !secret.is_empty());
    if plain.is_some_and(|secret| secret.len() >= DISTINCT_BYTES_MIN && text.contains(secret)) {
        return true;
    }

    let hashed = request.keys.iter().chain([&request]).filter_map(|key| key.sha256.as_deref());
    let hashes = hashed.filter_map(|hash| api_key::parse_hash(hash).ok()).chain(plain.map(api_key::hash));
    let hashes: BTreeSet<[u8; 32]> = hashes.map(|hash| hash.0).collect();

    // Another gateway may have a consumer `demo` with the key `demo`, which a migration must keep.
    if !request.migrate && request.keys.iter().chain([&request]).any(ImportedSecrets::shows_own_secret) {
        return true;
    }

    // A short secret may equal the name or the tenant of another key by chance.
    let suffixes = text.lines().flat_map(|line| {
        line.match_indices(['-', '_', ':']).take(PREFIX_PARTS_MAX).map(move |(at, _)| &line[at + 1..])
    });
    let mut candidates = text.lines().chain(suffixes).filter(|it| it.len() >= DISTINCT_BYTES_MIN);
    candidates.any(|candidate| hashes.contains(&api_key::hash(candidate).0))
}

fn reject(view: &View, text: &str) -> Option<AdminRejection> {
    // A key or tenant that already has such a name can still be changed and deleted.
    let is_name = |secret: &str| {
        KeyName::parse(secret).is_ok_and(|name| view.keyring.key(&name).is_some())
            || TenantId::parse(secret).is_ok_and(|id| known_tenants::is_declared(view, &id))
    };
    let is_only_in_names = |secret: &str| {
        let words = text.split(|char: char| !char.is_ascii_alphanumeric() && !"-_.".contains(char));
        let mut words = words.filter(|word| word.contains(secret)).peekable();
        words.peek().is_some() && words.all(is_name)
    };
    let mut secrets = secret_scan::find(&view.keyring, text).into_iter();
    let secret = secrets.find(|secret| !is_name(secret) && !is_only_in_names(secret))?;

    Some(AdminRejection::invalid(format!(
        "The request has {} in place of a name or a value. Nothing was changed, and the secret was not \
         recorded. If it has leaked, run {}.",
        describe(&view.keyring, secret),
        remedy(&view.keyring, secret)
    )))
}

fn reject_jwt(view: &View, text: &str) -> Option<AdminRejection> {
    // A record that already has such a name can still be removed.
    let is_stored = |token: &str| {
        let mut revoked = view.keyring.revocations().map(|revocation| revocation.scope);
        revoked.any(|scope| matches!(scope, RevocationScope::Subject(subject) if subject.contains(token)))
            || TenantId::parse(token).is_ok_and(|id| known_tenants::is_declared(view, &id))
    };
    if redactor::tokens(text).all(is_stored) {
        return None;
    }

    Some(AdminRejection::invalid(
        "The request has a JWT in place of a name or a value. Nothing was changed, and the token was not \
         recorded. If it has leaked, run `quorumgate revoke --token-from-stdin`, or revoke its `sub` claim \
         with `--subject`.",
    ))
}

/// Returns a warning if a configuration has one of the cluster's own secrets, but must be accepted: an earlier
/// revision has stored the secret already, or it is an example in a contract.
///
/// # Errors
/// The configuration would store such a secret. That is no error for the Kubernetes controller, because the
/// object of one namespace would then block the changes of all others.
pub fn check_configuration(
    view: &View,
    source: &VerifiedSource,
    is_from_controller: bool,
) -> Result<Option<String>, AdminRejection> {
    let keyring = &view.keyring;
    let text = source.text().map_or_else(|| source.document().to_canonical_json().into(), Cow::Borrowed);
    let secrets = Vec::from_iter(own_secrets(keyring, &text));

    if !is_from_controller && let Some(secret) = first_unstored(view, secrets.clone()) {
        return Err(AdminRejection::invalid(format!(
            "The configuration has {}, which operators, teams and backups would reveal. Nothing was changed, \
             and the secret was not recorded. Remove it, also from comments. If an upstream needs it, keep it \
             in a file, as the upstream's `credential`.",
            describe(keyring, secret)
        )));
    }

    let in_contracts = source.contracts().iter().flat_map(|contract| own_secrets(keyring, contract));
    Ok(secrets.into_iter().chain(in_contracts).next().map(|secret| {
        format!(
            "The configuration has {}, which operators and teams can read in its history. Replace that \
             secret, and keep the new one in a file, as in an upstream's `credential`.",
            describe(keyring, secret)
        )
    }))
}

/// The tokens of the cluster's operators in `text`, and the secrets of its API keys unless they are revoked.
fn own_secrets<'t>(keyring: &Keyring, text: &'t str) -> impl Iterator<Item = &'t str> {
    secret_scan::find(keyring, text).into_iter().filter(|secret| {
        let hash = api_key::hash(secret);
        keyring.find_operator(&hash).is_some()
            || (keyring.find(&hash).is_some() && !keyring.is_revoked(&hash))
    })
}

/// One of `secrets` that no revision has. Otherwise a provisioner could block every change, by importing a
/// route's name as a secret.
fn first_unstored<'t>(view: &View, mut secrets: Vec<&'t str>) -> Option<&'t str> {
    for revision in view.history.iter().rev() {
        if secrets.is_empty() {
            break;
        }
        let json = revision.json();
        let yaml = revision.note.as_deref().and_then(RevisionNote::yaml).unwrap_or_default();
        secrets.retain(|secret| !json.contains(secret) && !yaml.contains(secret));
    }
    secrets.first().copied()
}

fn describe(keyring: &Keyring, secret: &str) -> String {
    let hash = api_key::hash(secret);
    if let Some(operator) = keyring.find_operator(&hash) {
        return format!("the token of operator {}", operator.name.as_str());
    }
    match keyring.find(&hash) {
        Some((key, _)) => format!("the secret of API key {}", key.name),
        None => "the secret of an API key".to_owned(),
    }
}

fn remedy(keyring: &Keyring, secret: &str) -> String {
    match keyring.find_operator(&api_key::hash(secret)) {
        Some(operator) => format!("`quorumgate operator remove {}`", operator.name.as_str()),
        None => "`quorumgate revoke --token-from-stdin`".to_owned(),
    }
}

/// The names and strings of a JSON body without their escapes, or else the body itself.
fn text_of(body: &[u8], secret_fields: &[&str]) -> String {
    let body = String::from_utf8_lossy(body);
    let Ok(mut json) = serde_json::from_str::<Value>(&body) else { return body.into_owned() };
    if let Value::Object(fields) = &mut json {
        fields.retain(|name, value| !(value.is_string() && secret_fields.contains(&name.as_str())));
    }

    let mut strings = BTreeSet::new();
    let mut pending = vec![&json];
    while let Some(value) = pending.pop() {
        match value {
            Value::String(text) => drop(strings.insert(text.as_str())),
            Value::Array(items) => pending.extend(items),
            Value::Object(fields) => {
                strings.extend(fields.keys().map(String::as_str));
                pending.extend(fields.values());
            }
            Value::Null | Value::Bool(_) | Value::Number(_) => {}
        }
    }
    Vec::from_iter(strings).join("\n")
}
