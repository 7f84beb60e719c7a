//! Finds the secrets of API keys and operators in text, so that none is stored or shown. Pure.
//!
//! The [`redactor`] recognizes a generated secret by its form. An imported one has no form, so each long word
//! of the text is looked up by its hash. The secret with which a request has authenticated needs no lookup.

use std::borrow::Cow;
use std::collections::BTreeSet;
use std::fmt;
use std::ops::RangeInclusive;

use config::redaction::REDACTED;
pub use gateway_io::redactor::keys as generated;
use gateway_io::redactor::{self, KEY_CHARS_MIN};
use percent_encoding::percent_decode_str;
use state::keyring::Keyring;

use super::api_key::{self, PREFIX};

/// A shorter imported secret may equal an ordinary word.
pub const IMPORTED_BYTES_MIN: usize = 16;
/// The lengths of the words that are looked up in any logged request.
pub const LONG_WORD_BYTES: RangeInclusive<usize> = IMPORTED_BYTES_MIN..=512;
/// Such words are frequent in paths, so they suit only a request that lacks a valid credential.
pub const SHORT_WORD_BYTES: RangeInclusive<usize> = 6..=15;
/// With the lengths, bounds the hashing that a client can cause with one part of its request.
const REQUEST_LOOKUPS_MAX: usize = 32;

/// The secret of an imported API key, as a client has presented it. `Debug` does not show it.
#[derive(Clone, PartialEq, Eq)]
pub struct PresentedSecret(Box<str>);

impl fmt::Debug for PresentedSecret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("PresentedSecret(..)")
    }
}

impl PresentedSecret {
    /// `None` if the [`redactor`] recognizes the whole secret.
    pub(crate) fn if_imported(secret: &str) -> Option<Self> {
        if generated(secret).next() == Some(secret) { None } else { Some(Self(secret.into())) }
    }

    /// `text` with `mask` in place of the secret, at any position. A path segment or a parameter that has it
    /// percent-encoded is masked whole.
    pub fn redact<'t>(&self, mut text: Cow<'t, str>, mask: &str) -> Cow<'t, str> {
        const SEPARATORS: [char; 4] = ['/', '?', '&', ' '];
        let secret = &*self.0;
        let is_encoded_in =
            |part: &str| part.contains('%') && percent_decode_str(part).decode_utf8_lossy().contains(secret);

        if text.contains(secret) {
            text = text.replace(secret, mask).into();
        }
        if !is_encoded_in(&text) {
            return text;
        }

        let mut redacted = String::new();
        for part in text.split_inclusive(SEPARATORS) {
            let word = part.trim_end_matches(SEPARATORS);
            redacted += if is_encoded_in(word) { mask } else { word };
            redacted += &part[word.len()..];
        }
        redacted.into()
    }
}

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
    let segments = quoted.clone().chain(word.split('"')).flat_map(|part| part.split('/'));
    // In JSON, the second line of a string begins with `\n`.
    let lines = word.split('\\').skip(1).filter_map(|part| part.strip_prefix(['n', 'r', 't']));
    let lines = lines.flat_map(|line| line.split('"').take(1).chain(line.split(is_punctuation).take(1)));
    let plain = word.split(is_punctuation);
    let parts = std::iter::once(word).chain(quoted).chain(segments).chain(lines).chain(plain);
    let parts = parts.filter(|part| part.len() >= IMPORTED_BYTES_MIN);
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

/// A part of a client's request, such as its path, with `mask` in place of each word that has one of the
/// `lengths`, and that `is_secret` accepts.
///
/// Unlike [`find`], this runs for logged requests. `/v1/orders/17` needs no lookup, a UUID in the path needs
/// one, and only a secret causes an allocation.
pub fn redact_imported<'t>(
    text: Cow<'t, str>,
    mask: &str,
    lengths: &RangeInclusive<usize>,
    is_secret: &dyn Fn(&str) -> bool,
) -> Cow<'t, str> {
    let mut redacted: Option<String> = None;
    for candidate in request_candidates(&text, lengths).take(REQUEST_LOOKUPS_MAX) {
        if is_secret(&percent_decode_str(candidate).decode_utf8_lossy()) {
            redacted = Some(redacted.as_deref().unwrap_or(&text).replace(candidate, mask));
        }
    }
    redacted.map_or(text, Cow::Owned)
}

/// The path segments, the words in them, and the parameter values that have punctuation, as Base64 does.
fn request_candidates<'t>(text: &'t str, lengths: &RangeInclusive<usize>) -> impl Iterator<Item = &'t str> {
    let bytes_min = *lengths.start();
    let is_long = move |part: &&str| part.len() >= bytes_min;
    let is_separator = |char| matches!(char, ' ' | '?' | '&' | ';' | '#' | ',' | '"' | '(' | ')');

    let candidates = text.split(is_separator).filter(is_long).flat_map(move |field| {
        let value = field.split_once('=').map(|(_, value)| value);
        let segments = field.split('/').filter(is_long).flat_map(|segment| {
            let words = segment.split(is_punctuation).filter(move |word| word.len() < segment.len());
            std::iter::once(segment).chain(words)
        });
        value.filter(|value| value.contains(is_punctuation)).into_iter().chain(segments)
    });

    // Masking an ordinary word would reveal that it is a secret.
    let is_word =
        |part: &str| part.len() < IMPORTED_BYTES_MIN && part.bytes().all(|byte| byte.is_ascii_alphabetic());
    candidates.filter(move |part| lengths.contains(&part.len()) && !is_word(part))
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
                let redacted =
                    redact_imported(text.into(), "*", &LONG_WORD_BYTES, &|candidate| candidate == secret);
                assert_eq!(redacted, pattern.replace('@', "*"), "{written}");
            }
        }
    }

    #[test]
    fn a_presented_secret_is_masked_at_any_length_and_position() {
        for (secret, text, expected) in [
            ("k3y", "/botk3y/k3ys?a=k3y", "/bot*/*s?a=*"),
            ("a/b+c", "/x/a/b+c/pre-a%2Fb%2Bc/y%20z", "/x/*/*/y%20z"),
            ("k3y", "/orders/a%20b", "/orders/a%20b"),
        ] {
            let secret = PresentedSecret::if_imported(secret).expect("it has no known form");
            assert_eq!(secret.redact(text.into(), "*"), expected);
        }
        assert_eq!(PresentedSecret::if_imported(&format!("qg_{}", "a2".repeat(20))), None);
    }

    #[test]
    fn a_short_word_is_masked_unless_it_has_only_letters() {
        let redacted = redact_imported("/orders/abc123/my-key/17".into(), "*", &SHORT_WORD_BYTES, &|_| true);
        assert_eq!(redacted, "/orders/*/*/17");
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

            let redacted = redact_imported(text.as_str().into(), "*", &LONG_WORD_BYTES, &count);

            assert!(matches!(redacted, Cow::Borrowed(_)));
            assert_eq!(lookups.get(), expected, "{text:.80}");
        }
    }
}
