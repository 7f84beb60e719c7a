//! The keys under which the cluster records a request that has an `Idempotency-Key`. Pure.
//!
//! Ann pays with `Authorization: Bearer first`, which only the upstream verifies. A second request has the
//! same key and `Bearer second`. If the key is a UUID, that is Ann's retry, and must not be executed. If the
//! key is `1`, it is probably Bob's payment, and must be. So a record's key covers the route, the verified
//! caller and the header's value, and only for a short value also the unverified [`credentials`]. In neither
//! case does the second request get Ann's response.

mod credentials;
mod older_keys;

use std::borrow::Cow;

use auth::caller_id::hash;
use state::idempotency::IdempotencyKey;

use self::credentials::Credentials;
use self::older_keys::{LegacyKey, PreviousKey};
use crate::steps::Admitted;

/// Two callers do not choose the same key of this length. It is that of a UUID without its hyphens.
const UNIQUE_KEY_BYTES_MIN: usize = 32;

pub(super) struct RecordKeys {
    pub key: IdempotencyKey,
    /// A digest of the credentials that a retry must repeat to get the response.
    pub credentials: [u8; 32],
    pub previous: PreviousKey,
    pub legacy: LegacyKey,
}

impl RecordKeys {
    /// - `client_key`: the value of `Idempotency-Key`.
    pub fn of(admitted: &Admitted, client_key: &[u8]) -> Self {
        let route = admitted.rule().route.name.as_str();
        let bare_key = unquoted(client_key);
        let credentials = Credentials::of(admitted);

        let scope = credentials.scope_digest();
        let mut parts =
            vec![&b"verified caller"[..], route.as_bytes(), credentials.caller.as_bytes(), &*bare_key];
        if bare_key.len() < UNIQUE_KEY_BYTES_MIN {
            parts.push(&scope);
        }

        Self {
            key: IdempotencyKey(hash(&parts)),
            // The client's key is the salt, because the cluster stores this digest of a password.
            credentials: hash(&[&bare_key, &scope, &credentials.compared_digest()]),
            previous: PreviousKey::of(admitted, &bare_key, &credentials),
            legacy: LegacyKey::of(admitted, client_key, &credentials),
        }
    }

    /// Adds the credentials in the query that the upstream receives, such as `access_token`. A retry with a
    /// renewed one would otherwise count as a different request.
    pub fn add_query(&mut self, query: Option<&str>) {
        let mut parts = vec![&self.credentials[..]];
        let parameters = query.unwrap_or_default().split('&');
        parts.extend(parameters.filter(|it| credentials::is_credential_parameter(it)).map(str::as_bytes));
        self.credentials = hash(&parts);
    }
}

/// The content of a quoted string (RFC 9651 section 3.3.3), which the IETF draft prescribes. Any other value
/// is the key itself, as most clients send it.
pub(crate) fn unquoted(value: &[u8]) -> Cow<'_, [u8]> {
    let [b'"', inside @ .., b'"'] = value else { return value.into() };

    let mut key = Vec::with_capacity(inside.len());
    let mut bytes = inside.iter().copied();
    while let Some(byte) = bytes.next() {
        let unescaped = match byte {
            b'\\' => bytes.next().filter(|escaped| matches!(escaped, b'"' | b'\\')),
            b'"' => None,
            byte => Some(byte),
        };
        let Some(unescaped) = unescaped else { return value.into() };
        key.push(unescaped);
    }
    key.into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_well_formed_string_is_unquoted() {
        for (value, key) in [(r#""7f3a""#, "7f3a"), (r#""a\"b\\""#, r#"a"b\"#), (r#""""#, "")] {
            assert_eq!(&*unquoted(value.as_bytes()), key.as_bytes());
        }
        for value in ["7f3a", r#"""#, r#""a"#, r#""a", "b""#, r#""a\""#, r#""a\n""#] {
            assert_eq!(&*unquoted(value.as_bytes()), value.as_bytes());
        }
    }
}
