//! `/v1/certificates`: adds, lists, removes and renews stored certificates.

mod coverage;
mod inventory;
mod replacement;

use std::collections::BTreeSet;
use std::sync::Arc;

use api::certificates::{
    AcmeStatus, CertificateChanged, CertificateInfo, CertificateList, CertificateQuery,
    PutCertificateRequest, RenewCertificateRequest,
};
use api::rfc3339;
use auth::tls::stored::{self, CertificateScope, InvalidCertificate};
use axum::Json;
use axum::extract::{Path, Query, State};
use config::gateway::GatewayConfiguration;
use control::acme::Schedule;
use control::clocks::TimeRange;
use state::certificates::{CertificateChange, StoredCertificate};

use self::inventory::Inventory;
use super::extract::JsonBody;
use super::offload::Lane;
use super::rejection::AdminRejection;
use super::{AdminState, time};

const NAMED_HOSTS_MAX: usize = 5;

#[derive(Debug, thiserror::Error)]
enum InvalidRequest {
    /// The parser's own message could quote the key.
    #[error(
        "The body must be a JSON object with the strings `chain` and `key`, and optionally the booleans \
         `force` and one of `default` and `listeners_only`."
    )]
    Body,
    #[error(transparent)]
    Certificate(#[from] InvalidCertificate),
}

pub async fn put(
    State(admin): State<Arc<AdminState>>,
    Path(name): Path<String>,
    body: String,
) -> Result<Json<CertificateChanged>, AdminRejection> {
    let now = time::now(&admin).await?;
    let stored = admin.replica.view().certificates.clone();
    let active = admin.replica.view().configuration.clone().unwrap_or_default();
    let inventory = Inventory::of(&admin);
    let check = move || {
        let request =
            serde_json::from_str(&body).map_err(|_| AdminRejection::invalid(InvalidRequest::Body))?;
        let certificate = validate(&name, &request, now).map_err(AdminRejection::invalid)?;

        if !request.force {
            let coverage = coverage::check(&active, &stored, &inventory.selection(), &certificate);
            coverage.map_err(AdminRejection::invalid)?;
        }

        let mut warnings = replacement::host_warnings(&stored, &certificate);
        let chain = replacement::check_chain(&stored, &certificate, request.force, now.earliest);
        warnings.extend(chain.map_err(AdminRejection::invalid)?);
        Ok((Arc::new(certificate), warnings))
    };
    let (certificate, mut warnings) = admin.offload.run(Lane::Configuration, check).await?;

    if !certificate.hosts.is_empty() && listeners_with(&admin, &certificate.name).is_none() {
        warnings.extend(listener_warning(&admin));
    }

    // Proposed even if it seems unchanged, because this node's view may lag.
    let unconfirmed = commit(&admin, CertificateChange::Put(certificate.clone())).await?;
    let certificate = Inventory::of(&admin).info(&certificate);
    tracing::info!(name = certificate.name, sha256 = certificate.fingerprint, "stored a certificate");
    Ok(Json(CertificateChanged { certificate, warnings, unconfirmed }))
}

fn validate(
    name: &str,
    request: &PutCertificateRequest,
    now: TimeRange,
) -> Result<StoredCertificate, InvalidRequest> {
    let scope = match (request.default, request.listeners_only) {
        (false, false) => CertificateScope::OwnHosts,
        (true, false) => CertificateScope::Default,
        (false, true) => CertificateScope::ListenersOnly,
        (true, true) => return Err(InvalidRequest::Body),
    };
    Ok(stored::validate(name, &request.chain, &request.key, scope, now.earliest..=now.latest)?)
}

/// The listeners of the active revision that name a certificate. `None` if there is none.
fn listeners_with(admin: &AdminState, certificate: &str) -> Option<String> {
    let view = admin.replica.view();
    let all = view.configuration.iter().flat_map(|active| &active.listeners);
    let users = all.filter(|listener| listener.certificate_names().any(|name| name == certificate));
    some_of(Vec::from_iter(users.map(|listener| listener.name.to_string())).iter())
}

fn listener_warning(admin: &AdminState) -> Option<String> {
    (!admin.serves_https).then(|| {
        format!(
            "{} has no HTTPS listener, so it serves no certificate. Set https.listen in its node file.",
            admin.name
        )
    })
}

/// What an operator must know about a configuration change that affects `acme`.
pub fn acme_warnings(
    admin: &AdminState,
    before: &GatewayConfiguration,
    after: &GatewayConfiguration,
) -> Vec<String> {
    if before.acme == after.acme {
        return Vec::new();
    }

    let [old_hosts, new_hosts] = [before, after]
        .map(|document| BTreeSet::from_iter(document.acme.iter().flat_map(|acme| &acme.hosts)));
    let [old_ca, new_ca] =
        [before, after].map(|document| document.acme.as_ref().map(|acme| acme.directory_url()));

    let mut warnings = Vec::new();
    if let Some(hosts) = some_of(old_hosts.difference(&new_hosts).copied()) {
        warnings.push(format!(
            "ACME stops renewing the certificates of {hosts}. Until they expire, they are served only if no \
             other certificate has the host."
        ));
    }
    if old_ca != new_ca
        && let Some(hosts) = some_of(old_hosts.intersection(&new_hosts).copied())
    {
        warnings
            .push(format!("acme.directory changes, so the new CA's certificates replace those of {hosts}."));
    }
    if new_ca.is_some_and(|ca| ca.contains("staging")) {
        warnings.extend(staging_warning(admin, new_hosts.difference(&old_hosts).copied()));
    }

    if !new_hosts.is_empty() {
        if !admin.serves_http {
            warnings.push(format!(
                "{} has no HTTP listener for the CA's challenges. Set http.listen in its node file.",
                admin.name
            ));
        }
        warnings.extend(listener_warning(admin));
    }
    warnings
}

fn staging_warning<'a>(admin: &AdminState, added: impl Iterator<Item = &'a String>) -> Option<String> {
    let inventory = Inventory::of(admin);
    let has_other = |host: &&String| {
        inventory.served(host).is_some_and(|name| name != StoredCertificate::acme_name(host))
    };
    let hosts = some_of(added.filter(has_other))?;
    Some(format!(
        "Clients do not trust a staging CA, and its certificates will replace those of {hosts}. Try it on a \
         host without users."
    ))
}

/// Lists the first few names. `None` if there is none.
pub(super) fn some_of<'a>(mut hosts: impl Iterator<Item = &'a String>) -> Option<String> {
    let named = Vec::from_iter(hosts.by_ref().take(NAMED_HOSTS_MAX).map(String::as_str)).join(", ");
    match hosts.count() {
        0 => (!named.is_empty()).then_some(named),
        more => Some(format!("{named} and {more} more")),
    }
}

pub async fn delete(
    State(admin): State<Arc<AdminState>>,
    Path(name): Path<String>,
) -> Result<Json<CertificateChanged>, AdminRejection> {
    let view = admin.replica.view();
    if let Some(host) = StoredCertificate::acme_host(&name)
        && Schedule::of(&view).is_some_and(|schedule| schedule.lists(host))
    {
        return Err(AdminRejection::conflict(format!(
            "Remove {host} from acme.hosts first. To replace its certificate, run `quorumgate certificate \
             renew {host}`."
        )));
    }

    // Proposed even if it seems unknown, because this node's view may lag.
    let unconfirmed = commit(&admin, CertificateChange::Remove(name.clone())).await?;
    let removed = view.certificates.get(&name).ok_or_else(|| {
        AdminRejection::not_found(format!(
            "There is no certificate {name:?}. `quorumgate certificate list` shows all names."
        ))
    })?;

    let warning = listeners_with(&admin, &name).map(|listeners| {
        format!("These listeners still name the certificate, so their handshakes may fail: {listeners}.")
    });
    Ok(Json(CertificateChanged {
        certificate: Inventory::of(&admin).info(removed),
        warnings: Vec::from_iter(warning),
        unconfirmed,
    }))
}

pub async fn renew(
    State(admin): State<Arc<AdminState>>,
    Path(name): Path<String>,
    JsonBody(RenewCertificateRequest {}): JsonBody<RenewCertificateRequest>,
) -> Result<Json<CertificateChanged>, AdminRejection> {
    let host = StoredCertificate::acme_host(&name).unwrap_or(&name);
    let view = admin.replica.view();
    let schedule = Schedule::of(&view).filter(|schedule| schedule.lists(host));
    let schedule =
        schedule.ok_or_else(|| AdminRejection::not_found(format!("acme.hosts does not list {host:?}.")))?;
    for change in schedule.renew_now(host) {
        commit(&admin, change).await?;
    }
    let now = admin.world.clock.wall();
    let retry_after = schedule.progress(host).backoff.retry_after.max(schedule.client.backoff.retry_after);
    let next_attempt = Some(retry_after).filter(|at| *at > now);
    let warning = next_attempt
        .map(|at| format!("The order waits until {}, as the CA's Retry-After requires.", rfc3339(at)));
    let acme = AcmeStatus { next_attempt_ms: next_attempt.map(|at| at.0), error: None };
    let certificate =
        CertificateInfo { acme: Some(acme), ..Inventory::of(&admin).acme_info(&schedule, host) };
    Ok(Json(CertificateChanged { certificate, warnings: Vec::from_iter(warning), unconfirmed: Vec::new() }))
}

/// Returns the nodes that did not acknowledge the change.
async fn commit(admin: &AdminState, change: CertificateChange) -> Result<Vec<String>, AdminRejection> {
    let applied = admin.replica.change_certificates(change).await;
    let if_unknown = "Check the result with `quorumgate certificate list`.";
    Ok(applied.map_err(|error| AdminRejection::proposal(&error, if_unknown))?.unconfirmed)
}

pub async fn list(
    State(admin): State<Arc<AdminState>>,
    Query(query): Query<CertificateQuery>,
) -> Json<CertificateList> {
    let view = admin.replica.view();
    let schedule = Schedule::of(&view);
    let hosts = schedule.iter().flat_map(|schedule| &schedule.settings.hosts);
    let listed: BTreeSet<String> = hosts.map(|host| StoredCertificate::acme_name(host)).collect();
    let names = view.certificates.all().map(|certificate| &certificate.name).chain(&listed);
    let names: BTreeSet<&String> = names.filter(|name| Some(*name) > query.after.as_ref()).collect();

    let inventory = Inventory::of(&admin);
    let describe = |name: &String| match &schedule {
        Some(schedule) if listed.contains(name) => {
            Some(inventory.acme_info(schedule, StoredCertificate::acme_host(name)?))
        }
        _ => Some(inventory.info(view.certificates.get(name)?)),
    };

    let page_size = query.limit.unwrap_or_default().get();
    Json(CertificateList {
        is_more: names.len() > page_size,
        certificates: names.into_iter().take(page_size).filter_map(describe).collect(),
    })
}
