//! Validates a request body, and splits it into values without decoding or copying them.
//!
//! A tree could take many times the memory of the body. Decoding would also reject half of a surrogate pair,
//! which is valid JSON, and which clients send when they cut text inside an emoji.

use std::borrow::Cow;

use message::rejection::{MeterError, excerpt};
use serde::de::IgnoredAny;

const DEPTH_MAX: usize = 100;
const MEMBERS_MAX: usize = 10_000;

/// Returns the body as a string. The other functions of this module take parts of that string.
///
/// # Errors
/// If the body is not JSON, repeats a key at any depth, or exceeds the limits on nesting and members.
pub fn validate(body: &[u8]) -> Result<&str, MeterError> {
    let text = std::str::from_utf8(body).map_err(|_| MeterError::NotUtf8)?;
    serde_json::from_str::<IgnoredAny>(text)
        .map_err(|error| MeterError::InvalidJson { line: error.line(), column: error.column() })?;

    // The syntax is valid, so this second pass can take the string before each colon as a key. `keys` is a
    // stack of the keys of all open objects.
    let mut keys = Vec::new();
    // For each open object or array, the index of its first key.
    let mut open = Vec::new();
    let mut last_string = "";
    let mut at = 0;

    while let Some(&byte) = body.get(at) {
        match byte {
            b'"' => {
                last_string = &text[at..string_end(body, at)];
                at += last_string.len() - 1;
            }
            b':' if keys.len() - open.last().copied().unwrap_or(0) == MEMBERS_MAX => {
                return Err(MeterError::TooManyMembers { members_max: MEMBERS_MAX });
            }
            b':' => keys.push(string(last_string).unwrap_or_default()),
            b'{' | b'[' if open.len() == DEPTH_MAX => {
                return Err(MeterError::TooDeep { depth_max: DEPTH_MAX });
            }
            b'{' | b'[' => open.push(keys.len()),
            b'}' | b']' => {
                let first = open.pop().unwrap_or(0);
                keys[first..].sort_unstable();
                if let Some(pair) = keys[first..].windows(2).find(|pair| pair[0] == pair[1]) {
                    return Err(MeterError::DuplicateKey { key: excerpt(&pair[0]) });
                }
                keys.truncate(first);
            }
            _ => {}
        }
        at += 1;
    }

    Ok(text)
}

/// The decoded value, if it is a string. With half of a surrogate pair, it keeps its escapes.
pub fn string(value: &str) -> Option<Cow<'_, str>> {
    let inner = value.strip_prefix('"')?.strip_suffix('"')?;
    let decoded = inner.contains('\\').then(|| serde_json::from_str::<String>(value).ok()).flatten();
    Some(decoded.map_or(Cow::Borrowed(inner), Cow::Owned))
}

/// The elements of an array, or the keys and values of an object in turn.
pub fn children(container: &str) -> impl Iterator<Item = &str> {
    let mut rest = &container[1..container.len() - 1];
    std::iter::from_fn(move || {
        let (child, after) = rest.split_at(separator(rest.as_bytes()));
        rest = after.get(1..).unwrap_or_default();
        Some(child.trim_ascii()).filter(|child| !child.is_empty())
    })
}

/// The characters of a string, other than whitespace.
pub fn visible_characters(string: &str) -> u64 {
    let mut bytes = string.bytes();
    let mut count = 0_u64;
    while let Some(byte) = bytes.next() {
        // Of the escapes, only `\uXXXX` counts. The bytes 0x80 to 0xbf continue a UTF-8 character.
        let is_visible = match byte {
            b'\\' => bytes.next() == Some(b'u') && bytes.nth(3).is_some(),
            _ => !matches!(byte, b' ' | b'"' | 0x80..=0xbf),
        };
        count += u64::from(is_visible);
    }
    count
}

/// The offset of the first comma or colon outside of strings and containers, or else the length.
fn separator(bytes: &[u8]) -> usize {
    let mut depth = 0_usize;
    let mut at = 0;
    while let Some(&byte) = bytes.get(at) {
        match byte {
            b'"' => at = string_end(bytes, at) - 1,
            b'{' | b'[' => depth += 1,
            b'}' | b']' => depth -= 1,
            b',' | b':' if depth == 0 => break,
            _ => {}
        }
        at += 1;
    }
    at
}

/// The offset after the string that begins at `start`.
fn string_end(bytes: &[u8], start: usize) -> usize {
    let mut quotes = memchr::memchr_iter(b'"', &bytes[start + 1..]).map(|offset| start + 1 + offset);
    let backslashes_before = |at: usize| bytes[..at].iter().rev().take_while(|byte| **byte == b'\\').count();
    quotes.find(|at| backslashes_before(*at).is_multiple_of(2)).map_or(bytes.len(), |at| at + 1)
}
