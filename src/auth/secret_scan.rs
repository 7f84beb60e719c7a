//! Finds the secrets of API keys and operators in text, so that none is stored or shown. Pure.
//!
//! The [`redactor`] recognizes a generated secret by its form. An imported one has no form, so each long word
//! of the text is looked up by its hash.

use std::borrow::Cow;
use std::collections::BTreeSet;

use config::redaction::REDACTED;
pub use gateway_io::redactor::keys as generated;
use gateway_io::redactor::{self, KEY_CHARS_MIN};
use percent_encoding::percent_decode_str;
use state::keyring::Keyring;

use super::api_key::{self, PREFIX};

/// A shorter imported secret may equal an ordinary word.
pub const IMPORTED_BYTES_MIN: usize = 16;
/// With the next constant, bounds the hashing that a client can cause with one part of its request.
const REQUEST_LOOKUPS_MAX: usize = 32;
const REQUEST_CANDIDATE_BYTES_MAX: usize = 512;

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
    let plain = word.split(is_punctuation);
    let parts = std::iter::once(word).chain(quoted).chain(plain);
    let parts = parts.flat_map(|part| (1..=8).filter_map(move |n| part.splitn(n, ['-', '_']).last()));
    let with_values = parts.flat_map(|part| [part, part.split_once('=').map_or("", |(_, value)| value)]);
    with_values.filter(|part| part.len() >= IMPORTED_BYTES_MIN).collect()
}

fn is_punctuation(char: char) -> bool {
    !char.is_ascii_alphanumeric() && char != '_' && char != '-'
}

/// Whether `text` is a current or revoked secret of an API key.
pub(crate) fn is_known(keyring: &Keyring, text: &str) -> bool {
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

/// A part of a client's request, such as its path, with `mask` in place of each word that `is_secret` accepts.
///
/// Unlike [`find`], this runs for logged requests. `/v1/orders/17` needs no lookup, a UUID in the path needs
/// one, and only a secret causes an allocation.
pub fn redact_imported<'t>(text: Cow<'t, str>, mask: &str, is_secret: &dyn Fn(&str) -> bool) -> Cow<'t, str> {
    let mut redacted: Option<String> = None;
    for candidate in request_candidates(&text).take(REQUEST_LOOKUPS_MAX) {
        if is_secret(&percent_decode_str(candidate).decode_utf8_lossy()) {
            redacted = Some(redacted.as_deref().unwrap_or(&text).replace(candidate, mask));
        }
    }
    redacted.map_or(text, Cow::Owned)
}

/// The path segments, the words in them, and the parameter values that have punctuation, as Base64 does.
fn request_candidates(text: &str) -> impl Iterator<Item = &str> {
    let is_long = |part: &&str| part.len() >= IMPORTED_BYTES_MIN;
    let is_separator = |char| matches!(char, ' ' | '?' | '&' | ';' | '#' | ',' | '"' | '(' | ')');

    let candidates = text.split(is_separator).filter(is_long).flat_map(move |field| {
        let value = field.split_once('=').map(|(_, value)| value);
        let segments = field.split('/').filter(is_long).flat_map(|segment| {
            let words = segment.split(is_punctuation).filter(move |word| word.len() < segment.len());
            std::iter::once(segment).chain(words)
        });
        value.filter(|value| value.contains(is_punctuation)).into_iter().chain(segments)
    });
    candidates.filter(|part| (IMPORTED_BYTES_MIN..=REQUEST_CANDIDATE_BYTES_MAX).contains(&part.len()))
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;

    #[test]
    fn an_imported_secret_is_masked_in_a_url_or_a_header() {
        let anywhere = ["@", "/v1/@/orders", "/a;key=@/b", "/a?k=@&l=@", "sdk (@)", "no route for GET /@"];
        for (secret, written, patterns) in [
            ("sk_live_0123456789", "sk_live_0123456789", &anywhere[..]),
            ("sk_live_0123456789", "sk_live_0123456789", &["/@.json", "/a/key:@"]),
            ("123456:abcdef.0123456789", "123456:abcdef.0123456789", &["/@/send", "/a?k=@"]),
            ("abc/def+0123456789==", "abc%2Fdef%2B0123456789%3D%3D", &["/@/send", "/a?k=@"]),
            ("abc/def+0123456789==", "abc/def+0123456789==", &["/a?k=@&page=2"]),
        ] {
            for pattern in patterns {
                let text = pattern.replace('@', written);
                let redacted = redact_imported(text.into(), "*", &|candidate| candidate == secret);
                assert_eq!(redacted, pattern.replace('@', "*"), "{written}");
            }
        }
    }

    #[test]
    fn a_usual_request_needs_few_lookups_and_none_needs_many() {
        let uuid = "/123e4567-e89b-12d3-a456-426614174000";
        for (text, expected) in [
            ("/v1/chat/completions?api-version=1".to_owned(), 0),
            ("Mozilla/5.0 (X11; Linux x86_64) AppleWebKit/537.36 (KHTML, like Gecko)".to_owned(), 0),
            (format!("/v1/orders{uuid}/items"), 1),
            (uuid.repeat(1_000), REQUEST_LOOKUPS_MAX),
            ("a".repeat(10_000), 0),
        ] {
            let lookups = Cell::new(0);
            let count = |_: &str| {
                lookups.update(|count| count + 1);
                false
            };

            let redacted = redact_imported(text.as_str().into(), "*", &count);

            assert!(matches!(redacted, Cow::Borrowed(_)));
            assert_eq!(lookups.get(), expected, "{text:.80}");
        }
    }
}
