//! Turns the descriptors of a `RateLimitRequest` into a [`Check`].

use std::fmt::NumBuffer;
use std::sync::Arc;

use bytes::Bytes;
use message::rejection::Rejection;
use quota::named_key::KeyEntry;
use router::charging::named_quotas::{Check, NamedQuotas, Purpose};
use smallvec::SmallVec;

use super::matched;
use super::messages::{Descriptor, Entry, RateLimitRequest};
use crate::pipeline::quota_service::{grpc, invalid};

pub(super) const MODE: &str = "mode";
pub(super) const REPORT: &str = "report";

pub(super) struct Call {
    pub(super) check: Arc<Check>,
    /// The result of adding the descriptors to `check`.
    pub(super) built: Result<(), Rejection>,
}

impl Call {
    /// Decodes `message` and builds its check, or takes that from the cache. An invalid descriptor is
    /// reported in `built`, so that the call can still be attributed to its tenant.
    pub(super) fn of(quotas: &NamedQuotas, message: Bytes) -> Result<Self, Rejection> {
        if let Some(check) = quotas.cache.get(&message) {
            return Ok(Self { check, built: Ok(()) });
        }

        let request: RateLimitRequest = grpc::decode(message.clone())?;
        let mut check = Check::new(quotas, purpose(&request));
        let built = match quotas.domains.get(&request.domain) {
            Some(tree) => matched::add_all(quotas, tree, &request, &mut check),
            None => {
                request.descriptors.iter().try_for_each(|it| add(quotas, &mut check, it, request.hits_addend))
            }
        };
        let check = Arc::new(check);

        // The costs of reports vary, so they would only evict other messages.
        if built.is_ok() && check.purpose == Purpose::Admit {
            quotas.cache.insert(&message, &check);
        }
        Ok(Self { check, built })
    }
}

fn purpose(request: &RateLimitRequest) -> Purpose {
    if request.descriptors.iter().any(is_report) { Purpose::Report } else { Purpose::Admit }
}

fn is_report(descriptor: &Descriptor) -> bool {
    descriptor.entries.iter().any(|entry| entry.key == MODE && entry.value == REPORT)
}

/// Adds a descriptor that names its quota, such as `[quota: hourly, tenant: acme, cost: 2]`. The entries
/// other than the quota, the cost and the mode form the key.
///
/// `generic_key`, `remote_address` and `masked_remote_address` are the keys that Envoy's actions of these
/// names produce.
fn add(
    quotas: &NamedQuotas,
    check: &mut Check,
    descriptor: &Descriptor,
    hits_addend: u32,
) -> Result<(), Rejection> {
    validate(descriptor)?;
    // Otherwise a report without `apply_on_stream_done` would lift the request's other limits.
    if check.purpose == Purpose::Report && !is_report(descriptor) {
        return Err(invalid(
            "Add `mode: report` to every descriptor with apply_on_stream_done, and to no other.",
        ));
    }

    let mut quota = None;
    let mut cost = None;
    let mut has_mode = false;
    let mut key = SmallVec::<KeyEntry<'_>, 4>::new();
    for Entry { key: name, value } in &descriptor.entries {
        match (name.as_str(), value.as_str()) {
            ("quota" | "generic_key", value) if quota.is_none() => quota = Some(value),
            ("cost", value) if cost.is_none() => cost = Some(value),
            (MODE, "check" | REPORT) => has_mode = true,
            (MODE, _) => return Err(invalid("The entry `mode` must be `check` or `report`.")),
            ("remote_address", value) => key.push(("address", value)),
            ("masked_remote_address", value) => key.push(("address", network_address(value))),
            entry => key.push(entry),
        }
    }
    let quota = quota.ok_or_else(|| {
        invalid("The domain is not in `descriptors`, so each descriptor needs an entry `quota`.")
    })?;

    let hits = hits(descriptor, hits_addend);
    check.descriptors.push(Some(check.entries.len()));
    // A cost without a mode may be meant as a report, so its denial logs a warning.
    check.may_be_report |= !has_mode && (hits > 1 || cost.is_some());
    check.add(quotas, quota, &key, cost.unwrap_or(hits.format_into(&mut NumBuffer::new())))
}

pub(super) fn validate(descriptor: &Descriptor) -> Result<(), Rejection> {
    if descriptor.limit.is_some() {
        return Err(invalid("A descriptor cannot override a limit. Use a plan or a tenant's own limit."));
    }
    if descriptor.is_negative_hits {
        return Err(invalid(
            "Hits cannot be negative. Check with 0 hits, and send the cost with `mode: report`.",
        ));
    }
    Ok(())
}

/// The descriptor's own `hits_addend`, or else the request's, for which 0 means 1.
pub(super) fn hits(descriptor: &Descriptor, hits_addend: u32) -> u64 {
    descriptor.hits_addend.unwrap_or(hits_addend.max(1).into())
}

/// `10.0.0.0` for `10.0.0.0/8`.
pub(super) fn network_address(value: &str) -> &str {
    value.split_once('/').map_or(value, |(address, _)| address)
}
