//! `/v1/keys`: creates, imports, finds, changes, rotates, lists and deletes API keys. A secret is returned
//! only once.

mod import;
mod listing;
mod reused_names;
mod revoked_secrets;
mod rotation;
pub(crate) mod scopes;
mod settings;
mod unspent_credit;
mod update;

use std::sync::Arc;

use api::keys::{
    CreateKeyRequest, FindKeyRequest, KeyChanged, KeyFound, KeyInfo, KeyList, KeyPatch, KeyQuery, KeySecret,
};
use auth::api_key::{self, InvalidKeyHash};
use auth::jwt::pasted;
use auth::secret_scan;
use axum::Json;
use axum::extract::{Path, Query, State};
use axum::http::Uri;
use config::date::{BadDate, DateOrTime};
use config::ids::{BadName, KeyName, PlanName, TenantId};
use state::keyring::{ApiKey, KeyHash, KeySettings, Keyring, KeyringChange};
use state::view::View;
use world::UnixMs;

pub use self::import::import;
pub use self::rotation::rotate;
use self::scopes::{InvalidScopes, normalize_scopes};
pub use self::update::update;
use super::access::{Principal, provisioner};
use super::extract::{JsonBody, later, optional_duration, reject_misspelled_filters};
use super::offload::Lane;
use super::rejection::AdminRejection;
use super::{AdminState, data_loss, time};

const IF_UNKNOWN: &str = "Check the result with `quorumgate key list`.";
/// A shorter secret could be guessed.
const IMPORTED_BYTES_MIN: usize = 20;
const IMPORTED_BYTES_MAX: usize = 1_024;

#[derive(Debug, thiserror::Error)]
pub(crate) enum InvalidKey {
    #[error("The name of the API key is not valid: {0}.")]
    Name(BadName),
    #[error("The tenant ID is not valid: {0}.")]
    Tenant(BadName),
    #[error(
        "The name {0:?} is reserved: the name of an API key must not begin with {prefix:?}.",
        prefix = ApiKey::OPERATOR_PREFIX
    )]
    ReservedName(String),
    /// Omits the text, which may be a real secret.
    #[error(
        "An imported key must have {IMPORTED_BYTES_MIN} to {IMPORTED_BYTES_MAX} visible ASCII characters and \
         must not look like a token (three parts joined by dots). This one has {len} bytes."
    )]
    Secret { len: usize },
    #[error(transparent)]
    Hash(#[from] InvalidKeyHash),
    #[error("Specify either `key` or `sha256`, not both.")]
    SecretAndHash,
    #[error("`expires_at` cannot be {text:?}: {cause}.")]
    Expiry { text: String, cause: BadDate },
    #[error("`expires_at` must be after 1970-01-01, not {0:?}. Leave it out if the key never expires.")]
    ExpiryAtEpoch(String),
    #[error(transparent)]
    Scopes(#[from] InvalidScopes),
}

impl From<InvalidKey> for AdminRejection {
    fn from(error: InvalidKey) -> Self {
        Self::invalid(error)
    }
}

pub async fn create(
    State(admin): State<Arc<AdminState>>,
    principal: Principal,
    JsonBody(request): JsonBody<CreateKeyRequest>,
) -> Result<Json<KeySecret>, AdminRejection> {
    let (secret, hash) = secret_of(&admin, &request)?;
    let now = time::of_issue(&admin, request.valid_for.is_some()).await?;
    let mut key = ApiKey {
        scopes: normalize_scopes(request.scopes).map_err(InvalidKey::from)?,
        name: parse_name(&request.name)?,
        tenant: parse_tenant(request.tenant.as_deref())?,
        created: now,
        expires: optional_duration(request.valid_for.as_deref())?.map(|valid_for| later(now, valid_for)),
        hash,
        replaced: None,
        last_used: None,
    };
    provisioner::check_key(&principal, &key)?;

    let view = admin.replica.view();
    let stored = view.keyring.key(&key.name).filter(|stored| stored.has_same_access(&key));
    let mut warnings = Vec::from_iter(stored.and_then(|stored| why_rejected(&view, stored, now)));
    if request.migrate && stored.is_some() {
        return Ok(Json(KeySecret { name: request.name, key: secret, warnings, ..KeySecret::default() }));
    }

    let mut losses = Vec::from_iter(revoked_secrets::loss(&principal, &view, std::slice::from_ref(&key))?);
    let accounts = admin.monitor.accounts();
    if reused_names::can_be_inherited(&accounts) {
        let view = Arc::clone(&view);
        let keys = [key.clone()];
        let search = move || Ok(reused_names::loss(&view, &accounts, &keys));
        losses.extend(admin.offload.run(Lane::Configuration, search).await?);
    }
    data_loss::check(losses, request.allow_data_loss)?;

    let patch = KeyPatch { limits: request.limits, models: Some(request.models), ..KeyPatch::default() };
    let update = settings::read(&view, &patch, &KeySettings::default()).map_err(AdminRejection::invalid)?;
    let settings = update.applied_to(KeySettings::default()).map_err(AdminRejection::invalid)?;
    warnings.extend(settings::warnings(&view, key.tenant.as_ref(), &settings));
    warnings.extend(scopes::warnings(&view, &key.scopes));
    warnings.extend(view.configuration.as_ref().and_then(|active| scopes::no_route(active, &key.scopes)));
    if stored.is_none() {
        warnings.extend(suspension_warning(&view, &key));
    }

    // A repetition is proposed too, because the first request may not have reached every node yet.
    if request.sha256.is_some()
        && let Some(original) = repeated_key(&view.keyring, &key, &settings)
    {
        key = original;
    }
    let change = match settings == KeySettings::default() {
        true => KeyringChange::Create(key),
        false => KeyringChange::CreateWith(Box::new(key), settings),
    };
    let unconfirmed = commit(&admin, change).await?;
    Ok(Json(KeySecret { name: request.name, key: secret, warnings, unconfirmed, ..KeySecret::default() }))
}

/// Why the requests of a stored key are rejected, if they are.
fn why_rejected(view: &View, key: &ApiKey, now: UnixMs) -> Option<String> {
    let name = &key.name;
    if key.is_revoked() {
        Some(format!("API key {name} was revoked, so its requests get 401. Delete it and create a new one."))
    } else if key.expires.is_some_and(|expires| expires <= now) {
        Some(format!(
            "API key {name} has expired, so its requests get 401. To extend it, run `quorumgate key set \
             {name} --valid-for DURATION`."
        ))
    } else if view.keyring.is_paused(name) {
        Some(format!(
            "API key {name} is paused, so its requests get 401 until you run `quorumgate key resume {name}`."
        ))
    } else {
        suspension_warning(view, key)
    }
}

fn suspension_warning(view: &View, key: &ApiKey) -> Option<String> {
    let tenant = key.tenant.as_ref().filter(|tenant| view.tenants.suspension(tenant).is_some())?;
    Some(format!(
        "Tenant {tenant} is suspended, so the key's requests get 403 until you run `quorumgate tenant \
         resume`."
    ))
}

/// The secret and its hash. The secret is empty if the request has only the hash.
fn secret_of(admin: &AdminState, request: &CreateKeyRequest) -> Result<(String, KeyHash), InvalidKey> {
    let secret = match (&request.key, &request.sha256) {
        (Some(_), Some(_)) => return Err(InvalidKey::SecretAndHash),
        (None, Some(hash)) => return Ok((String::new(), api_key::parse_hash(hash)?)),
        (Some(imported), None) => validate_imported(imported.clone(), request.migrate)?,
        (None, None) => api_key::generate(admin.world.rng.as_ref()),
    };
    let hash = api_key::hash(&secret);
    Ok((secret, hash))
}

/// The key that the same request has created earlier, if it is still valid.
fn repeated_key(keyring: &Keyring, key: &ApiKey, settings: &KeySettings) -> Option<ApiKey> {
    let stored = keyring.key(&key.name)?;
    let stored_settings = keyring.settings(&key.name).cloned().unwrap_or_default();
    let lifetime_ms = |key: &ApiKey| key.expires.map(|expires| expires.0.saturating_sub(key.created.0));

    let is_same = stored.has_same_access(key)
        && *stored_settings == *settings
        && lifetime_ms(stored) == lifetime_ms(key);
    let is_valid = stored.expires.is_none_or(|expires| expires > key.created);
    if is_same && is_valid { Some(ApiKey::clone(stored)) } else { None }
}

fn validate_imported(secret: String, allows_short: bool) -> Result<String, InvalidKey> {
    let bytes_min = if allows_short { 1 } else { IMPORTED_BYTES_MIN };
    let is_valid = (bytes_min..=IMPORTED_BYTES_MAX).contains(&secret.len())
        && secret.bytes().all(|byte| byte.is_ascii_graphic())
        && api_key::may_be_api_key(&secret);
    if is_valid { Ok(secret) } else { Err(InvalidKey::Secret { len: secret.len() }) }
}

pub async fn delete(
    State(admin): State<Arc<AdminState>>,
    Path(name): Path<String>,
    principal: Principal,
) -> Result<Json<KeyChanged>, AdminRejection> {
    let key_name = parse_name(&name)?;
    provisioner::check_stored_key(&principal, &admin.replica.view().keyring, &key_name)?;

    // The deletion is proposed regardless, because this node's view may lag.
    let known = admin.replica.view().keyring.key(&key_name).map(|key| key.tenant.clone());
    let unconfirmed = commit(&admin, KeyringChange::Delete(key_name)).await?;
    let Some(tenant) = known else {
        return Err(AdminRejection::not_found(format!(
            "API key \"{name}\" does not exist, and no node accepts a key with this name. `quorumgate key \
             list` shows all keys."
        )));
    };
    let mut warnings = unspent_credit::warnings(&admin, name.clone(), tenant).await;
    let (stale_nodes, _) = super::stale_nodes::find(&admin, &unconfirmed).await;
    warnings.extend(stale_nodes.iter().map(|node| node.warning("the key")));
    warnings.extend(auth_service_warning(&admin));
    Ok(Json(KeyChanged { name, warnings, unconfirmed, ..KeyChanged::default() }))
}

/// Once the cluster has forgotten an imported secret, a route passes it to its issuer's service.
fn auth_service_warning(admin: &AdminState) -> Option<String> {
    let document = admin.replica.view().configuration.clone()?;
    let mut with_keys =
        document.routes.iter().filter(|route| route.access.credentials().is_some_and(|it| it.api_keys));
    let (issuer, _) = with_keys.find_map(|route| route.access.issuer_service(&document.issuers))?;
    Some(format!(
        "If the old secret was imported from the service of issuer {}, delete it there too. Otherwise that \
         service still accepts it.",
        issuer.name
    ))
}

/// Returns the nodes that did not acknowledge the change.
async fn commit(admin: &AdminState, change: KeyringChange) -> Result<Vec<String>, AdminRejection> {
    let applied = admin.replica.change_keyring(change).await;
    Ok(applied.map_err(|error| AdminRejection::proposal(&error, IF_UNKNOWN))?.unconfirmed)
}

pub async fn list(
    State(admin): State<Arc<AdminState>>,
    Query(query): Query<KeyQuery>,
    uri: Uri,
) -> Result<Json<KeyList>, AdminRejection> {
    reject_misspelled_filters(&uri, &["tenant", "prefix"])?;

    let view = admin.replica.view();
    let now = admin.world.clock.wall();
    let mut matching = listing::matching_keys(&view.keyring, &query);
    let page = matching.by_ref().take(query.limit.unwrap_or_default().get());
    let keys = page.map(|key| key_info(&admin, &view, key, now)).collect();
    Ok(Json(KeyList { keys, is_more: matching.next().is_some(), ..KeyList::default() }))
}

pub async fn find(
    State(admin): State<Arc<AdminState>>,
    JsonBody(request): JsonBody<FindKeyRequest>,
) -> Result<Json<KeyFound>, AdminRejection> {
    let view = admin.replica.view();
    check_single_credential(&view.keyring, &request.secret)?;
    let (key, hash) = by_secret(&view.keyring, &request.secret)?;
    let info = key_info(&admin, &view, key, admin.world.clock.wall());
    Ok(Json(KeyFound { key: info, is_previous_secret: key.hash != hash }))
}

/// Acting on one of several credentials would report success, and leave the others valid.
pub(crate) fn check_single_credential(keyring: &Keyring, text: &str) -> Result<(), AdminRejection> {
    let secrets = secret_scan::find(keyring, text);
    let count = secrets.len() + pasted::token_ids(text).len();
    if count > 1 && !secrets.contains(text.trim()) {
        return Err(AdminRejection::invalid(format!(
            "Nothing was changed, because the value has {count} tokens or secrets. Give one at a time."
        )));
    }
    Ok(())
}

/// The API key that has this secret, and the hash of the secret. The error does not quote it.
pub(crate) fn by_secret<'k>(
    keyring: &'k Keyring,
    secret: &str,
) -> Result<(&'k ApiKey, KeyHash), AdminRejection> {
    let hash = api_key::hash(secret_scan::in_credential(keyring, secret).unwrap_or(secret));
    if let Some(operator) = keyring.find_operator(&hash) {
        return Err(AdminRejection::not_found(format!(
            "This is the token of operator {0}, and not an API key. To stop it, run `quorumgate operator \
             remove {0}`.",
            operator.name.as_str()
        )));
    }

    match keyring.find(&hash) {
        Some((key, _)) => Ok((key.as_ref(), hash)),
        None if keyring.is_revoked(&hash) => {
            Err(AdminRejection::not_found("This secret was revoked earlier, and no API key has it any more."))
        }
        None => Err(AdminRejection::not_found(
            "No API key has this secret. Check that it is complete, and that this is the right cluster. Its \
             key may also have been deleted or rotated.",
        )),
    }
}

fn key_info(admin: &AdminState, view: &View, key: &ApiKey, now: UnixMs) -> KeyInfo {
    let ms = |time: Option<UnixMs>| time.map(|time| time.0);
    let own = view.keyring.settings(&key.name);
    KeyInfo {
        limits: own.map_or_default(|own| settings::limits(view, own)),
        models: own
            .and_then(|own| own.models.as_ref())
            .map(|models| models.iter().map(ToString::to_string).collect()),
        name: key.name.to_string(),
        tenant: key.tenant.as_ref().map(ToString::to_string),
        plan: key.tenant.as_ref().and_then(|tenant| plan_of(view, tenant)).map(ToString::to_string),
        scopes: key.scopes.clone(),
        made_ms: key.created.0,
        ends_ms: ms(key.expires),
        paused: view.keyring.is_paused(&key.name),
        replaced_until_ms: ms(key.replaced.map(|(_, until)| until).filter(|until| *until > now)),
        used_ms: ms(key.last_used.max(admin.tokens.api_key_usage().last_used(key.name.as_str()))),
    }
}

fn plan_of<'v>(view: &'v View, tenant: &TenantId) -> Option<&'v PlanName> {
    Some(&view.tenants.effective(view.configuration.as_ref()?, tenant).plan()?.name)
}

fn parse_name(text: &str) -> Result<KeyName, InvalidKey> {
    if text.starts_with(ApiKey::OPERATOR_PREFIX) {
        return Err(InvalidKey::ReservedName(text.to_owned()));
    }
    KeyName::parse(text).map_err(InvalidKey::Name)
}

fn parse_tenant(text: Option<&str>) -> Result<Option<TenantId>, InvalidKey> {
    text.map(TenantId::parse).transpose().map_err(InvalidKey::Tenant)
}

/// A date without a time means the start of that day in UTC.
fn parse_expiry(text: String) -> Result<UnixMs, InvalidKey> {
    match DateOrTime::parse(&text).map(DateOrTime::unix_ms) {
        // Some databases use the epoch for "never", while an expiry of 0 means "revoked" here.
        Ok(0) => Err(InvalidKey::ExpiryAtEpoch(text)),
        Ok(ms) => Ok(UnixMs(ms)),
        Err(cause) => Err(InvalidKey::Expiry { text, cause }),
    }
}
