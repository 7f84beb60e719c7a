//! What the validator makes of discriminators, and of schemas that are not valid JSON Schema 2020-12.

use super::*;

const COMPONENTS: &str = "
    Card: {type: object, properties: {number: {type: string}}}
    Bank: {type: object, properties: {iban: {type: string}}}
    Pet: {type: object, required: [kind], discriminator: {propertyName: kind, mapping: {cat: Cat}}}
    Cat: {allOf: [@Pet, {required: [lives]}]}
    Kitten: {allOf: [@Cat, {required: [mother]}]}
    Shape: {oneOf: [@Circle], discriminator: {propertyName: kind}}
    Circle: {allOf: [@Shape, {required: [radius]}]}
    Count: {$anchor: count, type: integer}
    Order: {$id: 'https://example.com/a/order', items: {$ref: '#/$defs/n'}, $defs: {n: {$ref: ../b/amount}}}
    Amount: {$id: 'https://example.com/b/amount', type: integer}";

/// Each row has a schema, valid bodies, invalid bodies, and a part of its warning. `@Name` is a reference.
fn check(rows: &[(&str, Value, Value, &str)]) {
    for (schema, valid, invalid, warning) in rows {
        let mut text = format!(
            "openapi: 3.2.0\npaths: {{/x: {{post: {{requestBody: {{content: {{a/json: {{schema: \
             {schema}}}}}}}}}}}}}\ncomponents:\n  schemas:{COMPONENTS}"
        );
        for name in ["Card", "Bank", "Pet", "Cat", "Shape", "Circle", "Order"] {
            text = text.replace(&format!("@{name}"), &format!("{{$ref: '#/components/schemas/{name}'}}"));
        }

        let (contract, findings) = try_compile(&text);
        let contract = contract.unwrap_or_else(|| panic!("{schema}: {findings:?}"));
        let warnings: String = findings.warnings.iter().map(ToString::to_string).collect();
        assert!(
            warnings.contains(warning) && warnings.is_empty() == warning.is_empty(),
            "{schema}: {warnings}"
        );

        let check = contract.operations[0].body_check(&request("POST /x", &[("content-type", "a/json")]));
        let check = check.expect("it is accepted").expect("it is validated");
        for (bodies, expected) in [(valid, true), (invalid, false)] {
            for body in crate::elements(bodies) {
                assert_eq!(
                    check.run(&contract, body.to_string().as_bytes(), 100, &[]).is_ok(),
                    expected,
                    "{schema}: {body}"
                );
            }
        }
    }
}

#[test]
fn a_discriminator_selects_the_schema() {
    check(&[
        (
            "{oneOf: [@Card, @Bank], discriminator: {propertyName: kind, mapping: {1: Bank}}}",
            json!([{"kind": "Card", "iban": 1}, {"kind": 1, "number": 1}]),
            json!([{"kind": "Card", "number": 1}, {"kind": "Cash"}, {}, 1]),
            "",
        ),
        (
            "{oneOf: [@Card, @Bank], discriminator: {propertyName: kind, defaultMapping: Bank}}",
            json!([{}, {"kind": "Cash"}]),
            json!([{"iban": 1}]),
            "",
        ),
        (
            "{oneOf: [{properties: {t: {const: m}}, required: [a]}, {properties: {t: {enum: [m]}}, \
             required: [b]}], discriminator: {propertyName: t}}",
            json!([{"t": "m", "b": 1}, {"t": "m", "a": 1, "b": 1}, {"a": 1}]),
            json!([{"t": "m"}]),
            "",
        ),
        (
            "@Pet",
            json!([{"kind": "cat", "lives": 9}, {"kind": "Pet"}]),
            json!([{"kind": "cat"}, {"kind": "Kitten", "lives": 9}, {"kind": "dog"}]),
            "",
        ),
        ("@Shape", json!([{"kind": "Circle", "radius": 1}]), json!([{"kind": "Circle"}]), ""),
        ("{oneOf: [@Card, @Bank], discriminator: {}}", json!([{}]), json!([1]), "propertyName"),
    ]);
}

#[test]
fn a_schema_with_one_evident_meaning_is_enforced() {
    check(&[
        ("{minimum: 0, exclusiveMinimum: true}", json!([1]), json!([0]), ""),
        ("{type: [string], nullable: true, maxLength: '1'}", json!([null, "a"]), json!([1, "ab"]), ""),
        (
            "{type: [object, null], required: [a, a, 200]}",
            json!([null, {"a": 1, "200": 1}]),
            json!([{"a": 1}]),
            "",
        ),
        ("{items: [@Card], additionalItems: false}", json!([[{}]]), json!([[1], [{}, {}]]), ""),
        (
            "{dependencies: {a: [b], c: {required: [d]}}}",
            json!([{"a": 1, "b": 1}]),
            json!([{"a": 1}, {"c": 1}]),
            "",
        ),
        ("{$ref: '#count'}", json!([1]), json!(["a"]), ""),
        ("@Order", json!([[1]]), json!([["a"]]), ""),
        (r"{pattern: '^[\w-.]+\Z'}", json!(["a-."]), json!(["a,"]), ""),
        (r"{pattern: '^{\<[^]{,2}\>}$'}", json!(["{<\n>}"]), json!(["{a}", "{<abc>}"]), ""),
        (r"{pattern: '(?i)^[^]a][[:digit:]]\p{Alnum}\_x$'}", json!(["b1c_X"]), json!(["]1c_x", "bdc_x"]), ""),
        (r"{pattern: '^\b.+\b$'}", json!(["café", "é a"]), json!(["a ", "-a"]), ""),
        (r"{pattern: '^\\uD800$'}", json!([r"\uD800"]), json!(["a"]), ""),
        ("{pattern: '^.{2,65535}$'}", json!(["ab"]), json!(["a"]), ""),
    ]);
}

#[test]
fn a_rejection_shows_a_word_boundary_as_the_document_has_it() {
    let schema = r"{schema: {pattern: '^\ba'}}";
    let text = format!(
        "openapi: 3.1.0\npaths: {{/x: {{post: {{requestBody: {{content: {{a/json: {schema}}}}}}}}}}}"
    );
    let contract = try_compile(&text).0.unwrap();
    let check = contract.operations[0].body_check(&request("POST /x", &[("content-type", "a/json")]));

    let rejection = check.unwrap().unwrap().run(&contract, b"\"b\"", 100, &[]).unwrap_err();

    let expected = format!("{:?}", r#"does not match "^\ba""#);
    assert!(format!("{rejection:?}").contains(&expected), "{rejection:?}");
}

#[test]
fn any_other_keyword_is_reported_and_rejects_nothing() {
    check(&[
        ("{type: string, oneOf: []}", json!(["a"]), json!([1]), "/oneOf: found an empty list"),
        (
            "{properties: {a: {type: text, required: true}, b: 7}}",
            json!([{"a": 1, "b": 1}]),
            json!([]),
            "a/type: found",
        ),
        (r"{pattern: '^(a|[\uD800-\uDBFF][\uDC00-\uDFFF])+$'}", json!(["a😀"]), json!([]), "not validated"),
        ("{not: {format: idn-email}}", json!(["12"]), json!([]), "`not` is not fully validated"),
        (
            "{oneOf: [{type: string, maxlength: 1}, {type: string, minLength: 2}]}",
            json!(["ab"]),
            json!([1]),
            "maxlength",
        ),
        (
            "{if: {pattern: '[x'}, then: {type: string, minLength: 3}, else: {type: string}}",
            json!(["a"]),
            json!([1]),
            "[x",
        ),
        (
            "{patternProperties: {'^(?!x)': {}}, additionalProperties: false}",
            json!([{"a": 1}]),
            json!([]),
            "look-around",
        ),
        (
            "{allOf: [$ref: 'https://example.com/c'], unevaluatedProperties: false}",
            json!([{"a": 1}]),
            json!([]),
            "local file",
        ),
    ]);
}

#[test]
fn a_stray_key_under_content_is_ignored_with_a_warning() {
    let json = request("POST /a", &[("content-type", "application/json")]);
    for (content, is_validated) in [
        ("examples: {}, application/json: {schema: {type: object}}", true),
        ("schema: {type: object}", false),
    ] {
        let text = "{openapi: 3.0.3, paths: {/a: {post: {requestBody: {content: {CONTENT}}}}}}";
        let (contract, findings) = try_compile(&text.replace("CONTENT", content));
        let contract = contract.expect("it compiles");

        assert!(findings.warnings[0].message.contains("expected a media type"), "{findings:?}");
        assert!(findings.has_mistakes);
        let check = contract.operations()[0].body_check(&json).expect("JSON is accepted");
        assert_eq!(check.is_some(), is_validated, "{content}");
    }
}
