//! Builds the [`Check`] of a call whose domain has descriptor rules. Pure.

use std::borrow::Cow;
use std::collections::BTreeSet;
use std::fmt::NumBuffer;

use config::descriptor::DescriptorRule;
use config::ids::QuotaName;
use config::quota::KeyPart;
use message::rejection::{CallError, Rejection};
use quota::named_key::name_of;
use router::charging::named_quotas::{Check, DescriptorTree, NamedQuotas, Purpose};

use super::descriptors::{MODE, REPORT, hits, network_address, validate};
use super::messages::{Descriptor, Entry, RateLimitRequest};

/// Stands for an empty value, which a quota key cannot have. A client can cause one with an empty header.
const EMPTY: &str = "(empty)";

struct MatchedDescriptor<'a> {
    descriptor: &'a Descriptor,
    rule: Option<&'a DescriptorRule>,
    /// The value of a last entry `mode`, unless a rule matches that entry itself.
    mode: Option<&'a str>,
}

struct MatchedCharge<'a> {
    quota: &'a QuotaName,
    key: Vec<(Cow<'static, str>, &'a str)>,
    hits: u64,
}

impl<'a> MatchedDescriptor<'a> {
    fn new(tree: &'a DescriptorTree, descriptor: &'a Descriptor) -> Self {
        let find =
            |entries: &'a [Entry]| tree.find(entries.iter().map(|it| (it.key.as_str(), it.value.as_str())));

        let rule = find(&descriptor.entries);
        if rule.is_none()
            && let Some((last, rest)) = descriptor.entries.split_last()
            && last.key == MODE
            && matches!(last.value.as_str(), "check" | REPORT)
        {
            return Self { descriptor, rule: find(rest), mode: Some(&last.value) };
        }
        Self { descriptor, rule, mode: None }
    }

    /// `None`: no rule matches, or the rule has no quota.
    fn charge(&self, hits_addend: u32) -> Option<MatchedCharge<'a>> {
        let rule = self.rule?;

        let mut key = Vec::new();
        for (matched, entry) in rule.entries.iter().zip(&self.descriptor.entries) {
            let Some(part) = &matched.counts_as else { continue };
            let value = match part {
                KeyPart::Address => network_address(&entry.value),
                _ if entry.value.is_empty() => EMPTY,
                _ => &entry.value,
            };
            key.push((name_of(part), value));
        }
        key.sort_unstable();

        Some(MatchedCharge { quota: rule.quota.as_ref()?, key, hits: hits(self.descriptor, hits_addend) })
    }
}

/// Adds the quotas of the matching rules to an empty check. Descriptors with the same quota and key add up.
pub(super) fn add_all(
    quotas: &NamedQuotas,
    tree: &DescriptorTree,
    request: &RateLimitRequest,
    check: &mut Check,
) -> Result<(), Rejection> {
    let all: Vec<_> = request.descriptors.iter().map(|it| MatchedDescriptor::new(tree, it)).collect();

    // If only some descriptors have `mode: report`, that entry may come from a client's header, and must not
    // lift the other limits.
    let is_report = all.iter().all(|matched| matched.mode == Some(REPORT));
    check.purpose = if is_report { Purpose::Report } else { Purpose::Admit };

    let replaced: BTreeSet<_> = all.iter().filter_map(|it| it.rule).flat_map(|rule| &rule.replaces).collect();
    let mut charges = Vec::<MatchedCharge<'_>>::new();
    for matched in &all {
        validate(matched.descriptor)?;
        let Some(charge) = matched.charge(request.hits_addend).filter(|it| !replaced.contains(it.quota))
        else {
            // The descriptor is unlimited, but still gets a status in the response.
            check.descriptors.push(None);
            continue;
        };
        // A cost without a mode may be meant as a report, so its denial logs a warning.
        check.may_be_report |= matched.mode.is_none() && charge.hits > 1;

        let same = charges.iter().position(|other| other.quota == charge.quota && other.key == charge.key);
        check.descriptors.push(Some(same.unwrap_or(charges.len())));
        match same {
            Some(index) => charges[index].hits = charges[index].hits.saturating_add(charge.hits),
            None if charges.len() == Check::QUOTAS_MAX => {
                return Err(CallError::QuotaCount(Check::QUOTAS_MAX).into());
            }
            None => charges.push(charge),
        }
    }

    for charge in &charges {
        let key: Vec<_> = charge.key.iter().map(|(name, value)| (&**name, *value)).collect();
        check.add(quotas, charge.quota.as_str(), &key, charge.hits.format_into(&mut NumBuffer::new()))?;
    }
    Ok(())
}
