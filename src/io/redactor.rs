//! Removes API keys, operator tokens and JWTs from whatever a node records or logs. Pure.
//!
//! A secret is recognized by its form, so it need not be valid, or belong to this cluster. Each log passes
//! whole lines through here, which also covers fields that are added later. A line without a secret costs two
//! vectorized searches, and no allocation. Imported API keys have no form: see `auth::secret_scan`.

use std::borrow::Cow;
use std::ops::Range;
use std::sync::LazyLock;

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use memchr::memmem::{self, Finder};

/// The characters of a generated secret after `qg_`. There are 32, so each encodes 5 bits.
pub const KEY_ALPHABET: &[u8; 32] = b"abcdefghijkmnpqrstuvwxyz23456789";
/// Fewer than a generated secret has, because one that was cut off still reveals the rest.
pub const KEY_CHARS_MIN: usize = 32;

/// How `{"` begins in Base64, and so nearly every header and payload of a JWT.
const OBJECT_START: &[u8] = b"eyJ";

/// Returns the first secret of one kind that begins at or after an offset.
type Search = fn(&[u8], usize) -> Option<Range<usize>>;

/// The generated secrets of API keys and operators in `text`.
pub fn keys(text: &str) -> impl Iterator<Item = &str> {
    all(next_key, text.as_bytes()).map(move |range| &text[range])
}

/// The JWTs in `text`, also those that are encrypted or have lost their signature.
pub fn tokens(text: &str) -> impl Iterator<Item = &str> {
    all(next_token, text.as_bytes()).map(move |range| &text[range])
}

/// `text` with `mask` in place of each secret.
pub fn redact<'t>(text: &'t str, mask: &str) -> Cow<'t, str> {
    match masked(text.as_bytes(), mask) {
        Some(bytes) => String::from_utf8_lossy(&bytes).into_owned().into(),
        None => text.into(),
    }
}

/// Like [`redact`], for an encoded line. JSON stays valid if `mask` needs no escaping.
pub fn redact_line(line: &mut Vec<u8>, mask: &str) {
    if let Some(bytes) = masked(line, mask) {
        *line = bytes;
    }
}

/// `None` if `text` has no secret.
fn masked(text: &[u8], mask: &str) -> Option<Vec<u8>> {
    let without_tokens = replace(next_token, text, mask);
    replace(next_key, without_tokens.as_deref().unwrap_or(text), mask).or(without_tokens)
}

fn replace(search: Search, text: &[u8], mask: &str) -> Option<Vec<u8>> {
    let mut replaced = Vec::new();
    let mut copied = 0;
    for secret in all(search, text) {
        // A JWT may seem to begin with the last digit of an escape such as `\u001e`, which must stay whole.
        let is_in_escape = matches!(text[..secret.start], [.., b'\\', b'u', _, _, _]);
        replaced.extend_from_slice(&text[copied..secret.start + usize::from(is_in_escape)]);
        replaced.extend_from_slice(mask.as_bytes());
        copied = secret.end;
    }
    if copied == 0 {
        return None;
    }

    replaced.extend_from_slice(&text[copied..]);
    Some(replaced)
}

fn all(search: Search, text: &[u8]) -> impl Iterator<Item = Range<usize>> {
    std::iter::successors(search(text, 0), move |previous| search(text, previous.end))
}

fn next_key(text: &[u8], from: usize) -> Option<Range<usize>> {
    static PREFIX: LazyLock<Finder<'static>> = LazyLock::new(|| Finder::new("qg"));

    PREFIX.find_iter(&text[from..]).find_map(|offset| {
        let start = from + offset;
        let random = match text[start + 2..] {
            [b'_', ..] => start + 3,
            [b'%', b'5', b'F' | b'f', ..] => start + 5,
            _ => return None,
        };
        let end = end_of_run(text, random, |byte| KEY_ALPHABET.contains(&byte));
        (end - random >= KEY_CHARS_MIN).then_some(start..end)
    })
}

fn next_token(text: &[u8], mut from: usize) -> Option<Range<usize>> {
    static HEADER: LazyLock<Finder<'static>> = LazyLock::new(|| Finder::new(OBJECT_START));

    loop {
        let start = from + HEADER.find(&text[from..])?;
        let header_end = end_of_run(text, start, is_base64url);
        if let [b'.', payload @ ..] = &text[header_end..]
            && (payload.starts_with(OBJECT_START) || names_algorithm(&text[start..header_end]))
        {
            let end = end_of_run(text, header_end, |byte| is_base64url(byte) || byte == b'.');
            let final_dots = text[..end].iter().rev().take_while(|byte| **byte == b'.').count();
            return Some(start..end - final_dots);
        }
        // No byte is scanned twice, however often a client repeats the prefix.
        from = header_end;
    }
}

/// Distinguishes the header of an encrypted or compressed token from a name such as `surveyJs.min.js`.
fn names_algorithm(header: &[u8]) -> bool {
    URL_SAFE_NO_PAD.decode(header).is_ok_and(|json| memmem::find(&json, b"\"alg\"").is_some())
}

fn is_base64url(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'_')
}

fn end_of_run(text: &[u8], start: usize, belongs: impl Fn(u8) -> bool) -> usize {
    start + text[start..].iter().take_while(|byte| belongs(**byte)).count()
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;

    const JWT: &str = "eyJhbGciOiJIUzI1NiJ9.eyJzdWIiOiJhbm4ifQ.c2ln-_1";

    #[test]
    fn keys_and_tokens_are_masked_wherever_they_stand() {
        let key = format!("qg_{}", "a2".repeat(20));
        let encoded_key = key.replace('_', "%5F");
        let encrypted = format!("{}..aXY.Y3Q.dGFn", URL_SAFE_NO_PAD.encode(r#"{"alg":"dir"}"#));

        for secret in [&key[..], &key[..36], &encoded_key[..], JWT, &JWT[..30], &encrypted[..]] {
            for pattern in ["@", "/v1/@/orders", "/bot@", "Bearer%20@&a=@", "Größe: \"@\"", "It was @."] {
                assert_eq!(redact(&pattern.replace('@', secret), "*"), pattern.replace('@', "*"), "{secret}");
            }
        }
        assert_eq!(redact(&format!("{key} {JWT} {key}"), "*"), "* * *");
    }

    #[test]
    fn other_text_is_not_copied() {
        for text in ["", "qg", "qg_order-17", "eyJ", "/surveyJavaScriptBundle.min.js", "?after=eyJpZCI6N30"] {
            assert_matches!(redact(text, "*"), Cow::Borrowed(_), "{text}");
        }
    }

    #[test]
    fn a_json_escape_is_not_torn() {
        let mut line = br#"{"client":"\u001eyJa.eyJb"}"#.to_vec();
        redact_line(&mut line, "*");
        assert_eq!(line, br#"{"client":"\u001e*"}"#);
    }
}
