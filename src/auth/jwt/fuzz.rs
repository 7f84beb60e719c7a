//! Fuzz target for tokens and their JSON. `tests/fuzz` runs it under libFuzzer.
//!
//! The input is read as a compact token, as a key set, and as a header and claims with a line feed between
//! them. The target signs those, so that the fuzzer gets past the signature.

use std::sync::LazyLock;

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use config::identity::{Algorithm, Issuer, Key, KeyMaterial, SecretSource};
use config::ids::IssuerName;
use serde_json::{Value, json};
use state::ids::Revision;
use world::UnixMs;

use super::token::Unverified;
use super::verifiers::Verifiers;
use super::{json, jwks, mint};
use crate::secrets::Secret;

const ISSUER: &str = "https://id.example";
const NOW_S: u64 = 1_800_000_000;
const LEEWAY_S_MAX: u64 = 30;

static VERIFIERS: LazyLock<Verifiers> = LazyLock::new(|| {
    let source = SecretSource::Env("FUZZ".into());
    let material = KeyMaterial::Secret { source, fingerprint: Some(secret().fingerprint()) };
    let issuer = Issuer {
        audiences: vec!["api".into()],
        keys: vec![Key::new(Some("k".into()), Algorithm::HS256, material)],
        ..Issuer::of(IssuerName::parse("fuzz").expect("a valid name"), ISSUER.into())
    };
    let (verifiers, _) = Verifiers::compile(Revision(1), &[issuer], |_| Ok(secret()));
    verifiers.keeping(["plan", "org.roles"])
});

/// Checks that the strict JSON parser agrees with serde_json except on duplicate members, that a token has
/// one encoding, and that an accepted token has the right algorithm, issuer, audience and times.
///
/// # Panics
/// If a property does not hold.
pub fn check(input: &[u8]) {
    input.splitn(2, |byte| *byte == b'\n').for_each(check_json);
    if let Ok((keys, _)) = jwks::read(input) {
        assert!(keys.iter().all(|key| key.algorithm != Algorithm::HS256), "a key set yields a shared secret");
    }
    let Ok(text) = std::str::from_utf8(input) else { return };
    if let Ok(token) = Unverified::parse(text) {
        assert_eq!(text.split('.').nth(1), Some(URL_SAFE_NO_PAD.encode(&token.payload).as_str()));
        assert_eq!(format!("{}.{}", token.signed, token.signature), text);
    }
    if let Some((header, claims)) = text.split_once('\n')
        && is_accepted(header, claims)
    {
        check_accepted(header, claims);
    }
}

/// Valid tokens, signed and unsigned, and key sets.
pub fn seeds() -> Vec<Vec<u8>> {
    let header = json!({"alg": "HS256", "kid": "k", "typ": "JWT"}).to_string();
    let minimal = json!({"iss": ISSUER, "aud": "api", "exp": NOW_S + 60}).to_string();
    let full = json!({
        "iss": ISSUER, "aud": ["other", "api"], "sub": "client", "tenant": "acme", "scope": "read write",
        "jti": "1", "iat": NOW_S - 60, "nbf": 1.5e9, "exp": NOW_S + 60, "plan": ["gold", 1, null],
        "org": {"roles": "a\u{1}\"é"}, "cnf": {"x5t#S256": URL_SAFE_NO_PAD.encode([7; 32])},
    });
    let number = |len| URL_SAFE_NO_PAD.encode(vec![0xc5; len]);
    let key_set = |key: Value| json!({"keys": [key]}).to_string();
    let seeds = [
        format!("{header}\n{full}"),
        format!("{header}\n{minimal}"),
        mint::sign(&secret(), &header, &minimal).expect("HMAC cannot fail"),
        key_set(json!({"kty": "RSA", "alg": "PS256", "use": "sig", "n": number(256), "e": "AQAB"})),
        key_set(json!({"kty": "EC", "crv": "P-256", "kid": "a", "x": number(32), "y": number(32)})),
        key_set(json!({"kty": "OKP", "crv": "Ed25519", "key_ops": ["verify"], "x": number(32)})),
    ];
    seeds.map(String::into_bytes).into()
}

fn secret() -> Secret {
    Secret::from_bytes(vec![b'f'; 32]).expect("long enough")
}

fn is_accepted(header: &str, claims: &str) -> bool {
    let token = mint::sign(&secret(), header, claims).expect("HMAC cannot fail");
    VERIFIERS.verify(&token, UnixMs(NOW_S * 1000)).is_ok()
}

fn check_accepted(header: &str, claims: &str) {
    let header: Value = serde_json::from_str(header).expect("an accepted header is JSON");
    assert_eq!(header["alg"], "HS256");
    assert_eq!(header.get("crit"), None);
    let claims: Value = serde_json::from_str(claims).expect("accepted claims are JSON");
    assert_eq!(claims["iss"], ISSUER);
    let audiences = claims["aud"].as_array().map_or(std::slice::from_ref(&claims["aud"]), Vec::as_slice);
    assert!(audiences.contains(&json!("api")));
    assert!(claims["exp"].as_f64().is_some_and(|exp| exp >= (NOW_S - LEEWAY_S_MAX) as f64));
    assert!(claims["nbf"].as_f64().is_none_or(|nbf| nbf <= (NOW_S + LEEWAY_S_MAX + 1) as f64));
}

fn check_json(text: &[u8]) {
    // serde_json keeps the last of several members with one name, so its value then has fewer members than
    // the text.
    let lenient = serde_json::from_slice::<Value>(text).ok();
    let expected = lenient.filter(|value| value.is_object() && members(value) == name_separators(text));
    assert_eq!(json::object(text).map(Value::Object), expected);
}

/// The number of object members at any depth.
fn members(value: &Value) -> usize {
    match value {
        Value::Object(object) => object.len() + object.values().map(members).sum::<usize>(),
        Value::Array(items) => items.iter().map(members).sum(),
        _ => 0,
    }
}

/// The number of colons outside strings, in valid JSON.
fn name_separators(json: &[u8]) -> usize {
    let mut count = 0;
    let mut is_in_string = false;
    let mut bytes = json.iter();
    while let Some(byte) = bytes.next() {
        match byte {
            b'\\' => _ = bytes.next(),
            b'"' => is_in_string = !is_in_string,
            b':' if !is_in_string => count += 1,
            _ => {}
        }
    }
    count
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_properties_hold_for_the_seeds_and_their_tokens_are_accepted() {
        for seed in seeds() {
            check(&seed);
            let text = String::from_utf8(seed).expect("UTF-8");
            assert!(
                text.split_once('\n').is_none_or(|(header, claims)| is_accepted(header, claims)),
                "{text}"
            );
        }
        check(br#"{"a":{"b:":1,"b\u003a":2}}"#);
    }
}
