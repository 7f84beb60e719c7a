//! Access-log redaction: removes credentials from URLs before they are logged. Pure.

use std::collections::BTreeSet;

use auth::api_key;

use super::named_values::decode;

/// A parameter whose name ends in one of these may hold a secret.
const SENSITIVE_SUFFIXES: [&str; 22] = [
    "access_token",
    "assertion",
    "api_key",
    "apikey",
    "auth",
    "authorization",
    "bearer",
    "code",
    "credential",
    "id_token",
    "jwt",
    "key",
    "otp",
    "passwd",
    "password",
    "pwd",
    "secret",
    "session",
    "sig",
    "signature",
    "ticket",
    "token",
];

/// What a log has in place of a credential.
pub const REDACTED: &str = "...";

/// `{"` in base64: every JWT begins with it.
const JWT_PREFIX: &str = "eyJ";

/// A URL or request target with `...` in place of each query value that may be a credential.
///
/// - `credential_parameters`: the parameters from which any route reads a credential.
pub fn redact_url(url: &str, credential_parameters: &BTreeSet<String>) -> String {
    let Some((path, query)) = url.split_once('?') else { return url.to_owned() };

    let redact = |parameter: &str| {
        let (name, value) = parameter.split_once('=').unwrap_or((parameter, ""));
        let decoded = decode(name).unwrap_or(name.into());
        let normalized = decoded.to_ascii_lowercase().replace('-', "_");
        let is_sensitive = credential_parameters.contains(&*decoded)
            || SENSITIVE_SUFFIXES.iter().any(|suffix| normalized.ends_with(suffix));

        if holds_credential(&decoded) {
            REDACTED.to_owned()
        } else if is_sensitive || holds_credential(&decode(value).unwrap_or(value.into())) {
            format!("{name}={REDACTED}")
        } else {
            parameter.to_owned()
        }
    };

    format!("{path}?{}", query.split('&').map(redact).collect::<Vec<_>>().join("&"))
}

/// `text` without the `user:password@` of each URL in it.
pub fn without_userinfo(text: &str) -> String {
    let mut kept = String::new();
    for part in text.split_inclusive("//") {
        let is_after_scheme = kept == "//" || kept.ends_with("://");
        let authority = part.split(|char: char| "/?#".contains(char) || char.is_whitespace()).next();
        match authority.and_then(|authority| authority.rfind('@')) {
            Some(at) if is_after_scheme => kept += &part[at + 1..],
            _ => kept += part,
        }
    }
    kept
}

/// Whether a word in `text` begins like a JWT or one of the gateway's API keys. A value may itself be a URL.
pub fn holds_credential(text: &str) -> bool {
    let mut words = text.split(|char: char| !char.is_ascii_alphanumeric() && char != '_');
    words.any(|word| word.starts_with(JWT_PREFIX) || api_key::has_prefix(word))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_userinfo_of_a_url_is_removed() {
        for (text, expected) in [
            ("https://ann:p@ss@a.test/@b", "https://a.test/@b"),
            ("//ann:p@a.test/?next=https://bob:p@b.test", "//a.test/?next=https://b.test"),
            ("https://a.test/, https://ann:p@b.test/", "https://a.test/, https://b.test/"),
        ] {
            assert_eq!(without_userinfo(text), expected);
        }
        for text in ["https://a.test/@b", "https://a.test?to=a@b", "https://a.test; by ann@b.test", "/a//b@c"]
        {
            assert_eq!(without_userinfo(text), text);
        }
    }

    #[test]
    fn credentials_are_recognized_by_configuration_name_or_value() {
        let configured = ["appid".to_owned()].into();
        for (query, expected) in [
            ("a=1&page=2&&b", "a=1&page=2&&b"),
            ("appid=x&%61ppid=y&appids=3", "appid=...&%61ppid=...&appids=3"),
            (
                "access_token=x&X-Api-Key=y&code&to%6ben=z",
                "access_token=...&X-Api-Key=...&code=...&to%6ben=...",
            ),
            ("k=qg_abc&l=qg%5Fabc&t=eyJhbGc.x.y", "k=...&l=...&t=..."),
            ("next=%2Fa%3Fk%3Dqg_abc&h=Bearer+eyJhbGc", "next=...&h=..."),
            ("qg_abc&a=%ff", "...&a=%ff"),
        ] {
            assert_eq!(redact_url(&format!("/a?{query}"), &configured), format!("/a?{expected}"));
        }
        assert_eq!(redact_url("https://a.test/b", &configured), "https://a.test/b");
    }
}
