//! Finds JWTs in text that an operator has pasted, such as a header or a line of a log. Pure.
//!
//! Nothing is verified. A token may have lost its signature, or be wrapped over several lines.

use std::collections::BTreeSet;

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;

use super::claims::{self, Claims};

/// How `{"` begins in Base64, and so nearly every header and payload.
const OBJECT_START: &str = "eyJ";

/// The ID (`jti`) of each JWT in `text`. `None` stands for the tokens that have none.
pub fn token_ids(text: &str) -> BTreeSet<Option<String>> {
    let ids = ids_in_words(text);
    if ids.is_empty() { ids_in_words(&String::from_iter(text.split_whitespace())) } else { ids }
}

/// Whether `text` has a JWT, even one that is too damaged to read.
pub fn has_token(text: &str) -> bool {
    let has_three_parts = text.trim_start().starts_with(OBJECT_START) && text.matches('.').count() == 2;
    let has_payload = text.split('.').skip(1).any(|part| part.starts_with(OBJECT_START));
    has_three_parts || has_payload || !token_ids(text).is_empty()
}

fn ids_in_words(text: &str) -> BTreeSet<Option<String>> {
    let words = text.split(|char: char| !char.is_ascii_alphanumeric() && !"-_.".contains(char));
    let payloads = words.flat_map(|word| word.split('.').skip(1)).filter_map(payload);
    payloads.map(|claims| id(&claims)).collect()
}

/// `None` for a signature, or for a header that follows a dot.
fn payload(part: &str) -> Option<Claims> {
    let claims: Claims = serde_json::from_slice(&URL_SAFE_NO_PAD.decode(part).ok()?).ok()?;
    let is_header = claims.contains_key("alg") && !claims.contains_key("jti");
    (!claims.is_empty() && !is_header).then_some(claims)
}

fn id(claims: &Claims) -> Option<String> {
    claims::values(claims.get("jti")?).first().map(ToString::to_string)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn unsigned(claims: &str) -> String {
        format!("{}.{}", URL_SAFE_NO_PAD.encode(r#"{"alg":"HS256"}"#), URL_SAFE_NO_PAD.encode(claims))
    }

    fn ids(text: &str) -> Vec<Option<String>> {
        Vec::from_iter(token_ids(text))
    }

    #[test]
    fn a_token_is_found_however_it_was_pasted() {
        let unsigned = unsigned(r#"{"sub":"ann","jti":"7"}"#);
        let token = format!("{unsigned}.c2ln");

        for text in [
            format!("{token}\r\n"),
            format!("\u{feff}{token}"),
            format!("Authorization: Bearer {token}"),
            format!(r#"{{"access_token":"{token}"}}"#),
            format!("GET /a.html?token={token}&page=2"),
            format!("It leaked.{token}. Again: {token}"),
            format!("Bearer {}\n  {}", &token[..30], &token[30..]),
            format!("{unsigned} was rejected"),
            format!("{unsigned}.c"),
        ] {
            assert_eq!(ids(&text), [Some("7".to_owned())], "{text}");
        }
    }

    #[test]
    fn each_of_several_tokens_is_found() {
        let text = [r#"{"jti":7}"#, r#"{"jti":"8"}"#, r#"{"sub":"ann"}"#].map(unsigned).join("\n");
        assert_eq!(ids(&text), [None, Some("7".to_owned()), Some("8".to_owned())]);
    }

    #[test]
    fn an_id_is_no_token_but_a_damaged_token_is() {
        for id in ["", "7", "a.b.c", "AT.x-1_y", "order.e30", "eyJqdGkiOiI3In0"] {
            assert!(!has_token(id), "{id}");
        }
        for damaged in ["eyJ.a.b", "Bearer eyJhbGciOiJIUzI1NiJ9.eyJqdG"] {
            assert!(has_token(damaged) && ids(damaged).is_empty(), "{damaged}");
        }
    }
}
