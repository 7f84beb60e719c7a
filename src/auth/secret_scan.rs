//! Finds the secrets of API keys and operators in text, so that none is stored or shown. Pure.
//!
//! The [`redactor`] recognizes a generated secret by its form. An imported one has no form, so each long word
//! of the text is looked up by its hash.

use std::collections::BTreeSet;

use config::redaction::REDACTED;
pub use gateway_io::redactor::keys as generated;
use gateway_io::redactor::{self, KEY_CHARS_MIN};
use state::keyring::Keyring;

use super::api_key::{self, PREFIX};

/// A shorter imported secret may equal an ordinary word.
pub const IMPORTED_BYTES_MIN: usize = 16;

/// Whether `value` may be a generated secret with a typing error or a line break. An ID such as `qg_order-17` is none.
pub fn resembles_generated(value: &str) -> bool {
    let random = value.strip_prefix(PREFIX).unwrap_or_default();
    let random = random.bytes().filter(|byte| !byte.is_ascii_whitespace());
    random.take_while(u8::is_ascii_alphanumeric).count() >= KEY_CHARS_MIN
}

/// All secrets in `text`.
pub fn find<'t>(keyring: &Keyring, text: &'t str) -> BTreeSet<&'t str> {
    let mut secrets: BTreeSet<&str> = generated(text).collect();
    for word in text.split_whitespace().filter(|word| word.len() >= IMPORTED_BYTES_MIN) {
        secrets.extend(candidates(word).into_iter().filter(|candidate| is_known(keyring, candidate)));
    }
    secrets
}

/// A secret may contain any punctuation, so a word is split in several ways.
fn candidates(word: &str) -> BTreeSet<&str> {
    let quoted = word.split(|char| "\"',;:&?[]{}()\\".contains(char));
    let plain = word.split(|char: char| !char.is_ascii_alphanumeric() && char != '_' && char != '-');
    let parts = std::iter::once(word).chain(quoted).chain(plain);
    let parts = parts.flat_map(|part| (1..=8).filter_map(move |n| part.splitn(n, ['-', '_']).last()));
    let with_values = parts.flat_map(|part| [part, part.split_once('=').map_or("", |(_, value)| value)]);
    with_values.filter(|part| part.len() >= IMPORTED_BYTES_MIN).collect()
}

fn is_known(keyring: &Keyring, text: &str) -> bool {
    let hash = api_key::hash(text);
    keyring.find(&hash).is_some() || keyring.is_revoked(&hash)
}

/// The secret in a value that is meant to identify a credential. It may be of any length, or be pasted with
/// its header, as in `Bearer qg_…`.
pub fn in_credential<'t>(keyring: &Keyring, value: &'t str) -> Option<&'t str> {
    let value = value.trim();
    if is_known(keyring, value) {
        return Some(value);
    }

    let without_header = value.find(&format!(" {PREFIX}")).map_or(value, |space| &value[space + 1..]);
    let mistyped = [value, without_header].into_iter().find(|text| resembles_generated(text));
    find(keyring, value).pop_first().or(mistyped)
}

/// `text` without its secrets and JWTs.
pub fn redact(keyring: &Keyring, text: &str) -> String {
    // In reverse order, a secret precedes those that are a prefix of it.
    let secrets = find(keyring, text).into_iter().rev();
    let text = secrets.fold(text.to_owned(), |text, secret| text.replace(secret, REDACTED));
    redactor::redact(&text, REDACTED).into_owned()
}
