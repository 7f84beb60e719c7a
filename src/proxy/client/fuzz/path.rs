//! Fuzz target for path normalisation and rewriting. The input is the path of a request.

use config::action::NewPath;
use config::path::Path;
use config::path_normalization::{self, decoded};
use message::paths;

/// Checks that normalisation is idempotent, decodes exactly once, does not depend on optional
/// percent-encoding and leaves no dot segment, and that a rewritten path is valid.
///
/// # Panics
/// If a property does not hold.
pub fn check(input: &[u8]) {
    let Ok(path) = std::str::from_utf8(input) else { return };
    let rooted = paths::rooted(path);
    assert!(rooted.starts_with('/') && !rooted.starts_with("//"), "{rooted}");
    assert!(rooted.bytes().all(|byte| byte.is_ascii_graphic() && !b"\\#".contains(&byte)), "{rooted}");
    assert_eq!(paths::rooted(&rooted), rooted);

    let Some(forms) = normal_forms(path) else { return };
    for form in &forms {
        assert!(form.starts_with('/'), "{form}");
        assert!(!form.split('/').any(|segment| matches!(segment, "." | "..")), "{form}");
        assert!(!form.contains(|c: char| c.is_ascii_control() || c == '\\'), "{form}");
        assert_eq!(decoded(form), form.as_str());
    }
    let without_parameters = path.split('/').filter_map(|segment| segment.split(';').next());
    let sent: Vec<Vec<u8>> = without_parameters.map(percent_decode).collect();
    let normalised: Vec<Vec<u8>> = forms[0].split('/').map(percent_decode).collect();
    assert_eq!(normalised, sent);
    assert_eq!(normal_forms(&encode_alphanumerics(path)).as_ref(), Some(&forms));

    for prefix in ["/", "/new"] {
        let rewritten = paths::rewrite(&NewPath::Prefix(prefix.into()), &Path::Prefix("/old".into()), path);
        assert!(normal_forms(&rewritten).is_some(), "{rewritten}");
    }
}

/// Paths with each kind of encoding, valid and invalid.
pub fn seeds() -> Vec<Vec<u8>> {
    let seeds = [
        "/orders/7/",
        "/%61/caf%C3%a9/%ff",
        "/a%2Fb//c",
        "/a;v=1/b%3Bc",
        "/a%252f/100%25",
        "/a/..;/b",
        "/%c0%af%2e",
    ];
    seeds.map(Vec::from).into()
}

/// The form that routes match, then the other readings. `None`: the path is rejected.
fn normal_forms(path: &str) -> Option<Vec<String>> {
    let Some(spelled) = path_normalization::read(path).ok()? else { return Some(vec![path.to_owned()]) };
    let mut forms = vec![spelled.normalized.clone()];
    forms.extend(spelled.interpretations.iter().map(|reading| reading.path.clone()));
    Some(forms)
}

/// The byte that is percent-encoded at the start of `text`.
fn escaped_byte(text: &[u8]) -> Option<u8> {
    let digits = text.strip_prefix(b"%")?.get(..2).filter(|it| it.iter().all(u8::is_ascii_hexdigit))?;
    u8::from_str_radix(std::str::from_utf8(digits).ok()?, 16).ok()
}

fn percent_decode(segment: &str) -> Vec<u8> {
    let mut bytes = Vec::new();
    let mut rest = segment.as_bytes();
    while let Some(first) = rest.first() {
        let (byte, len) = escaped_byte(rest).map_or((*first, 1), |byte| (byte, 3));
        bytes.push(byte);
        rest = &rest[len..];
    }
    bytes
}

/// The same path with every letter and digit percent-encoded. `path` must be valid.
fn encode_alphanumerics(path: &str) -> String {
    let mut encoded = String::new();
    let mut chars = path.chars();
    while let Some(c) = chars.next() {
        if c.is_ascii_alphanumeric() {
            encoded.push_str(&format!("%{:02x}", u32::from(c)));
        } else {
            encoded.push(c);
        }
        if c == '%' {
            encoded.extend(chars.by_ref().take(2));
        }
    }
    encoded
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_properties_hold_for_every_prefix_of_the_seeds() {
        for seed in seeds() {
            (0..=seed.len()).for_each(|len| check(&seed[..len]));
        }
    }
}
