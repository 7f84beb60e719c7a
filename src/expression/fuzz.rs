//! Fuzzes expressions and their inputs. An input is an expression, a body and a string, separated by NUL
//! bytes.

use serde_json::json;

use crate::evaluator::VALUE_BYTES_MAX;
use crate::testing::Sample;
use crate::{Evaluator, Expression, Json, Purpose, Scalar, checker};

/// A part of the inputs that no error may quote.
const SECRET: &str = "\u{1f511}\0";

/// # Panics
/// If a property does not hold.
pub fn check(input: &[u8]) {
    let mut parts = input.splitn(3, |byte| *byte == 0);
    let source = String::from_utf8_lossy(parts.next().unwrap_or_default());
    let body = parts.next().unwrap_or_default();
    let text = String::from_utf8_lossy(parts.next().unwrap_or_default());

    let reference = serde_json::from_slice::<serde_json::Value>(body).ok();
    let named = json!({"a": text, "b": [text, "2"], "c": SECRET});
    let mut sample = Sample::new(json!({
        "request": {
            "path": text, "address": text,
            "params": named, "headers": named, "query": named, "cookies": named,
        },
        "caller": {"tenant": SECRET, "scopes": [text], "claims": {"a": reference, "c": SECRET}},
    }));
    sample.body = Json::parse(body).ok();
    if reference.is_some() {
        body_equals_reference(&sample);
    }

    let expression = match checker::check(&source) {
        Ok(expression) => expression,
        Err(error) => return assert!(source.is_char_boundary(error.offset), "{error:?}"),
    };
    let value = Evaluator::new(&sample).value(&expression);
    assert_eq!(value, Evaluator::new(&sample).value(&expression), "the result is deterministic");
    match value {
        Ok(None) => assert!(expression.is_optional()),
        Ok(Some(Scalar::String(text))) => assert!(text.len() <= VALUE_BYTES_MAX),
        Ok(Some(_)) => assert!(expression.may_be_number()),
        Err(error) => assert!(!error.to_string().contains(SECRET), "{error}"),
    }

    if !expression.reads().json {
        let with_body = Evaluator::new(&sample).condition(&expression);
        sample.body = None;
        let without_body = Evaluator::new(&sample).condition(&expression);
        // The work limit is lower without a body.
        assert!(without_body.is_err() || with_body == without_body);
    }
}

/// The claim `a` is the body as `serde_json` reads it. Ambiguous members make the comparison fail.
fn body_equals_reference(sample: &Sample) {
    static COMPARISON: std::sync::LazyLock<Expression> = std::sync::LazyLock::new(|| {
        Expression::compile("request.json == caller.claims.a", Purpose::Condition).expect("a valid rule")
    });
    assert!(sample.body.is_some());
    assert_ne!(Evaluator::new(sample).condition(&COMPARISON), Ok(false));
}

pub fn seeds() -> Vec<Vec<u8>> {
    let body = r#"{"a":[1,2.5,-3,18446744073709551615],"b":{"c":"Aé\n","d":null},"e":true}"#;
    [
        "request.params.a == caller.claims.c || 'x' in caller.scopes && !has(request.query.b)",
        "1 + int(request.query.?a.orValue('20')) / 100 * -2 % 7 - size(request.cookies)",
        "request.json.b.c.lowerAscii().trim().split('a', 2)[0].substring(0, 1).charAt(0).reverse()",
        "request.json.a.filter(x, x > 1u).exists_one(y, request.json.all(k, k != string(y)))",
        "cidr('10.0.0.0/8').masked().containsIP(request.address) ? ip(request.path).family() : 0",
        r"request.headers['a'].matches(r'^(?i)\d+[a-z.]{1,3}\b') != request.path.endsWith('\u00e9')",
        "request.?json.b[?'c'].optMap(x, x + caller.tenant).or(optional.ofNonZeroValue(''))",
        "math.greatest(request.json.a) <= math.ceil(double(request.path.indexOf('.', 1)) / 1e3)",
        "{'a': [?caller.?plan], 2: b'\\xff' + bytes(request.path)} == dyn(request.json)",
        "type(request.json.e) == bool ? math.bitShiftLeft(1, request.path.lastIndexOf('1', 2)) : 0x1f",
    ]
    .map(|source| [source, body, "10.1.2.3"].join("\0").into_bytes())
    .into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_seeds_are_valid_and_the_properties_hold_for_them() {
        for seed in seeds() {
            let source = str::from_utf8(&seed).unwrap().split('\0').next().unwrap();
            checker::check(source).expect(source);
            check(&seed);
        }
    }
}
