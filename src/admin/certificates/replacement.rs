//! Compares an added certificate with those whose clients it takes over. Pure.

use auth::tls::chain::{self, ChainDefect};
use state::certificates::{StoredCertificate, StoredCertificates};
use world::UnixMs;

use super::coverage::covers;
use super::some_of;

#[derive(Debug, thiserror::Error)]
#[error(
    "{defect} Certificate {working} is still served. To replace it anyway, use `certificate add --force`."
)]
pub(super) struct BrokenChain {
    defect: ChainDefect,
    working: String,
}

/// Returns a warning if the chain is or may be broken.
///
/// # Errors
/// If a broken chain would replace a working one, unless `force` is set.
pub(super) fn check_chain(
    stored: &StoredCertificates,
    new: &StoredCertificate,
    force: bool,
    now: UnixMs,
) -> Result<Option<String>, BrokenChain> {
    // An exact name also takes over the clients of a wildcard.
    let wildcards: Vec<String> =
        new.hosts.iter().filter_map(|host| Some(format!("*.{}", host.split_once('.')?.1))).collect();
    let previous = stored
        .get(&new.name)
        .or_else(|| new.hosts.iter().chain(&wildcards).find_map(|host| stored.of_host(host).first()));
    let Some(previous) = previous else {
        return Ok(chain::defect(der(new), [], now).map(|defect| defect.to_string()));
    };

    let works = previous.is_valid_at(now) && chain::defect(der(previous), [], now).is_none();
    match chain::defect(der(new), der(previous), now) {
        Some(defect) if works && !force => Err(BrokenChain { defect, working: previous.name.clone() }),
        Some(defect) => Ok(Some(defect.to_string())),
        None if new.chain.len() == 1 && previous.chain.len() > 1 => Ok(Some(
            "Unlike the previous chain, this one has no intermediate certificate. Unless clients trust its \
             issuer directly, add it again with the full chain."
                .to_owned(),
        )),
        None => Ok(None),
    }
}

fn der(certificate: &StoredCertificate) -> impl Iterator<Item = &[u8]> {
    certificate.chain.iter().map(|der| der.0.as_slice())
}

pub(super) fn host_warnings(stored: &StoredCertificates, new: &StoredCertificate) -> Vec<String> {
    let previous = stored.get(&new.name).into_iter().flat_map(|previous| &previous.hosts);
    let dropped = some_of(previous.filter(|host| !covers(&new.hosts, host)))
        .map(|hosts| format!("The replaced certificate was also served for {hosts}. The new one is not."));
    let shared = new.hosts.iter().find_map(|host| {
        let other = stored.of_host(host).iter().find(|other| other.name != new.name)?;
        Some(format!(
            "Certificate {} also has the name {host}. Clients get the one that was issued last.",
            other.name
        ))
    });
    let was_listeners_only = stored.get(&new.name).is_some_and(|previous| previous.hosts.is_empty());
    let newly_served = if was_listeners_only { some_of(new.hosts.iter()) } else { None };
    let widened = newly_served.map(|hosts| {
        format!(
            "The replaced certificate was only for `listeners`. The new one is also served on `https`, for \
             {hosts}."
        )
    });
    dropped.into_iter().chain(shared).chain(widened).collect()
}
