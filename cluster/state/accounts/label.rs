//! The readable name of an account. Keys are hashes, so usage could not be attributed without it.

use std::borrow::Cow;

use config::quota::{KeyPart, Quota};
use serde::{Deserialize, Serialize};
use smol_str::SmolStr;

use crate::ids::{Key, LimitId};
use crate::key::{ClientOrigin, KeyValues, unshared_key_in};
use crate::secret::SecretKey;

/// ASCII's unit separator. Control characters in values are replaced, so it cannot occur in one.
const SEPARATOR: char = '\u{1f}';
/// Longer values are truncated.
const VALUE_BYTES_MAX: usize = 256;
/// The named parts, and the most claims, headers and addresses that a quota key can have.
const VALUES_MAX: usize = NAMED_PARTS + 6;
const NAMED_PARTS: usize = 4;

/// The values of a quota key. Those that the quota is not keyed by are `None`.
#[derive(Clone, Copy, Debug, Default)]
pub struct LabelParts<'a> {
    pub tenant: Option<&'a str>,
    pub client: Option<&'a str>,
    /// Where the client's name is defined: `api-key`, `basic-auth`, `certificate`, or `issuer:NAME`.
    pub origin: Option<&'a str>,
    pub route: Option<&'a str>,
    /// The address, claims, headers and model, in the order of the quota's key.
    pub others: &'a [Option<&'a str>],
}

/// [`LabelParts`] in one string, because there is a label for each account. Up to 23 bytes need no
/// allocation.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Label(SmolStr);

impl Label {
    pub fn new(parts: LabelParts<'_>) -> Self {
        let named = [parts.tenant, parts.client, parts.origin, parts.route];
        let mut joined = String::new();
        for value in named.iter().chain(parts.others).take(VALUES_MAX) {
            push_value(&mut joined, value.unwrap_or_default());
            joined.push(SEPARATOR);
        }
        Self(joined.trim_end_matches(SEPARATOR).into())
    }

    /// The label of a quota that is keyed by tenant alone.
    pub fn of_tenant(tenant: &str) -> Self {
        Self::new(LabelParts { tenant: Some(tenant), ..LabelParts::default() })
    }

    pub fn tenant(&self) -> Option<&str> {
        self.value(0)
    }

    pub fn client(&self) -> Option<&str> {
        self.value(1)
    }

    /// See [`LabelParts::origin`].
    pub fn origin(&self) -> Option<&str> {
        self.value(2)
    }

    pub fn route(&self) -> Option<&str> {
        self.value(3)
    }

    /// The value at this position of [`LabelParts::others`].
    pub fn other(&self, position: usize) -> Option<&str> {
        self.value(NAMED_PARTS + position)
    }

    /// `None` unless the label's `quota` counts by model.
    pub fn model(&self, quota: &Quota) -> Option<&str> {
        let is_named = |part: &KeyPart| matches!(part, KeyPart::Tenant | KeyPart::Client | KeyPart::Route);
        let mut other_parts = quota.key.iter().filter(|part| !is_named(part));
        let position = other_parts.position(|part| *part == KeyPart::Model)?;
        self.other(position)
    }

    /// Converts the labelled `key` to that of the same caller in the quota `other`. Both quotas have the key
    /// parts of `quota`.
    ///
    /// A key with other parts than the tenant must be hashed again. The result is then `None` without the
    /// cluster's `secret`, or if the label does not have the exact values.
    pub fn key_in(&self, other: LimitId, key: Key, quota: &Quota, secret: Option<SecretKey>) -> Option<Key> {
        if quota.key == [KeyPart::Tenant] && key.tenant != 0 {
            return Some(Key { limit: other, ..key });
        }
        let secret = secret?;

        let others: Vec<_> =
            (0..quota.key.len()).map(|position| self.other(position).map(Cow::Borrowed)).collect();
        let values = KeyValues {
            tenant: self.tenant(),
            client: self.client(),
            route: self.route(),
            address: None,
            others: &others,
        };
        let origin = match self.origin() {
            None => None,
            Some("api-key") => Some(ClientOrigin::ApiKey),
            Some("basic-auth") => Some(ClientOrigin::BasicAuth),
            Some("certificate") => Some(ClientOrigin::Certificate),
            Some(issuer) => Some(ClientOrigin::Issuer(issuer.strip_prefix("issuer:")?)),
        };
        let hash = |limit| {
            let plain = unshared_key_in(limit, &secret, quota, &values);
            origin.map_or(plain, |origin| origin.qualify(plain, quota))
        };

        (hash(key.limit) == key).then(|| hash(other))
    }

    fn value(&self, position: usize) -> Option<&str> {
        self.0.split(SEPARATOR).nth(position).filter(|value| !value.is_empty())
    }

    pub(crate) fn as_bytes(&self) -> &[u8] {
        self.0.as_bytes()
    }

    pub(super) fn is_within_limits(&self) -> bool {
        self.0.len() <= VALUES_MAX * (VALUE_BYTES_MAX + 1)
    }
}

/// Appends up to [`VALUE_BYTES_MAX`] of `value`, with its control characters replaced.
#[inline]
fn push_value(joined: &mut String, value: &str) {
    let end = joined.len() + VALUE_BYTES_MAX;
    for character in value.chars() {
        let character = if character.is_control() { char::REPLACEMENT_CHARACTER } else { character };
        if joined.len() + character.len_utf8() > end {
            break;
        }
        joined.push(character);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_value_cannot_spill_into_the_next_one() {
        let long = "ü".repeat(1000);
        let label = Label::new(LabelParts {
            tenant: Some("a\u{1f}b"),
            route: Some(&long),
            others: &[None, Some("x")],
            ..LabelParts::default()
        });
        assert_eq!(label.tenant(), Some("a\u{fffd}b"));
        assert_eq!([label.client(), label.origin(), label.other(0), label.other(2)], [None; 4]);
        assert_eq!(label.route(), Some(&long[..VALUE_BYTES_MAX]));
        assert_eq!(label.other(1), Some("x"));
        assert!(label.is_within_limits());
    }
}
