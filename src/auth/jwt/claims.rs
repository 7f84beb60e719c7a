//! Reads the claims of a token or an introspection response, in the shapes that providers use. Pure.

use std::borrow::Cow;

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use serde_json::{Map, Value};

use super::token::Unverified;
use crate::error::AuthError;

pub type Claims = Map<String, Value>;

/// Looks up a claim by its exact name, which may be a URL, or else by a dotted path such as
/// `realm_access.roles`. The names in a path may have dots of their own, as in `kubernetes.io.namespace`.
pub(super) fn find<'a>(claims: &'a Claims, name: &str) -> Option<&'a Value> {
    claims.get(name).or_else(|| {
        name.match_indices('.')
            .find_map(|(dot, _)| find(claims.get(&name[..dot])?.as_object()?, &name[dot + 1..]))
    })
}

/// All claims of a token that was verified earlier, with their values. Nested claims are named by their
/// dotted path, such as `realm_access.roles`.
pub fn all(token: &str) -> Vec<(String, Box<[Box<str>]>)> {
    fn collect(claims: &Claims, prefix: &str, all: &mut Vec<(String, Box<[Box<str>]>)>) {
        for (name, value) in claims {
            if let Value::Object(inner) = value {
                collect(inner, &format!("{prefix}{name}."), all);
            }
            if value.as_object().is_none_or(is_set) {
                all.push((format!("{prefix}{name}"), values(value)));
            }
        }
    }
    let mut all = Vec::new();
    if let Ok(claims) = Unverified::parse(token).and_then(|token| token.claims()) {
        collect(&claims, "", &mut all);
    }
    all
}

/// The one name that a claim holds: a string, an integer, a list of one of these, or an object that describes
/// one named thing, such as Keycloak's `{"acme": {"id": 7}}`.
pub(super) fn identifier(value: &Value) -> Option<Cow<'_, str>> {
    match value {
        Value::Array(list) if list.len() == 1 => identifier(&list[0]),
        Value::Object(members) if members.len() == 1 => {
            members.iter().find(|(_, details)| details.is_object()).map(|(name, _)| name.as_str().into())
        }
        Value::String(text) => Some(text.as_str().into()),
        Value::Number(number) if number.is_i64() || number.is_u64() => Some(number.to_string().into()),
        _ => None,
    }
}

/// The values that routes compare and forward: the elements of a list, the names in a set, or else the claim
/// itself. Anything but a string is written as JSON, and `null` is no value.
pub(super) fn values(claim: &Value) -> Box<[Box<str>]> {
    match claim {
        Value::Null => Box::default(),
        Value::String(text) => [text.as_str().into()].into(),
        Value::Array(list) => list.iter().flat_map(|item| values(item).into_vec()).collect(),
        Value::Object(members) if is_set(members) => {
            let present = members.iter().filter(|(_, value)| value.as_bool() != Some(false));
            present.map(|(name, _)| name.as_str().into()).collect()
        }
        other => [other.to_string().into()].into(),
    }
}

/// Whether an object is a set of names, each with a flag or with details: `{"admin": true}`,
/// `{"admin": {"org": 7}}`.
fn is_set(members: &Claims) -> bool {
    members.values().all(|value| value.is_object() || value.is_boolean())
}

/// The scopes in a space-separated string, a list or a set. Sorted, without duplicates.
pub(super) fn scopes(claim: Option<&Value>) -> Result<Box<[Box<str>]>, AuthError> {
    let mut scopes: Vec<Box<str>> = match claim {
        None | Some(Value::Null) => Vec::new(),
        Some(Value::String(text)) => {
            text.split(' ').filter(|scope| !scope.is_empty()).map(Box::from).collect()
        }
        Some(list @ Value::Array(items)) if items.iter().all(Value::is_string) => values(list).into_vec(),
        Some(set @ Value::Object(members)) if is_set(members) => values(set).into_vec(),
        Some(_) => {
            return Err(AuthError::Invalid {
                reason: "the scope claim is not a string, a list of strings or a set of names",
            });
        }
    };
    scopes.sort_unstable();
    scopes.dedup();
    Ok(scopes.into())
}

/// The SHA-256 of the certificate to which a token is bound (RFC 8705 section 3.1).
pub(super) fn bound_thumbprint(confirmation: &Value) -> Result<Box<[u8; 32]>, AuthError> {
    let members = confirmation.as_object().filter(|members| members.len() == 1);
    let text = members.and_then(|members| members.get("x5t#S256")?.as_str());
    let bytes = text.and_then(|text| URL_SAFE_NO_PAD.decode(text).ok()?.try_into().ok());
    bytes.map(Box::new).ok_or(AuthError::Unsupported {
        reason: "the token's cnf claim is not a client certificate thumbprint; DPoP is not supported",
    })
}

/// A NumericDate (RFC 7519 section 2) in Unix ms. Accepts only numbers from 0 to 2^53 s; `round` rounds
/// fractions of a ms.
pub(super) fn date(
    claims: &Claims,
    name: &str,
    round: impl Fn(f64) -> f64,
) -> Result<Option<u64>, AuthError> {
    const SECONDS_MAX: u64 = 1 << 53;
    let report = AuthError::Invalid { reason: "exp, nbf or iat is not a number of seconds from 0 to 2^53" };
    match claims.get(name) {
        None => Ok(None),
        Some(Value::Number(number)) => {
            if let Some(seconds) = number.as_u64() {
                return if seconds <= SECONDS_MAX { Ok(Some(seconds * 1000)) } else { Err(report) };
            }
            match number.as_f64() {
                Some(seconds) if (0.0..=SECONDS_MAX as f64).contains(&seconds) => {
                    Ok(Some(round(seconds * 1000.0) as u64))
                }
                _ => Err(report),
            }
        }
        Some(_) => Err(report),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn names_in_a_path_may_have_dots() {
        let claims = json!({
            "kubernetes.io": {"namespace": "shop", "serviceaccount": {"name": "cart"}},
            "https://id.example/app": {"org.unit": {"id": 7}},
            "a": {"x": 1},
            "a.b": {"c": 2},
        });
        let found = |name| find(claims.as_object().expect("an object"), name).cloned();
        assert_eq!(found("kubernetes.io.namespace"), Some(json!("shop")));
        assert_eq!(found("kubernetes.io.serviceaccount.name"), Some(json!("cart")));
        assert_eq!(found("https://id.example/app.org.unit.id"), Some(json!(7)));
        assert_eq!(found("a.b.c"), Some(json!(2)));
        assert_eq!(found("kubernetes.namespace"), None);
    }

    #[test]
    fn claims_of_every_type_have_values() {
        for (claim, expected) in [
            (json!(true), "true"),
            (json!(false), "false"),
            (json!(1.5), "1.5"),
            (json!(null), ""),
            (json!(["a", 1, null, true]), "a|1|true"),
            (json!({"admin": true, "billing": false, "clerk": {"org": 7}}), "admin|clerk"),
            (json!({"country": "FR"}), r#"{"country":"FR"}"#),
        ] {
            assert_eq!(values(&claim).join("|"), expected, "{claim}");
        }
    }

    #[test]
    fn only_an_object_that_describes_one_thing_names_it() {
        assert_eq!(identifier(&json!({"acme": {"id": 7}})).as_deref(), Some("acme"));
        for claim in [json!({"id": 7}), json!({"active": true}), json!({"a": {}, "b": {}}), json!(true)] {
            assert_eq!(identifier(&claim), None, "{claim}");
        }
    }
}
