use config::contract::Impact::{self, Breaking, Unclassified};

use super::*;

/// On 2030-01-01.
fn changes(old: &str, new: &str) -> Vec<(Impact, String)> {
    let documents = [document(old), document(new)];
    let [old, new] = documents.each_ref().map(|document| Api::read(document, &mut Findings::default()));
    let options = diff::Options { now_s: 1_893_456_000, ..Default::default() };
    diff::compare(&old, &old.base(), &new, &new.base(), &options)
        .into_iter()
        .flat_map(|operation| operation.changes)
        .collect()
}

#[test]
fn each_change_is_classified() {
    for (from, to, impact, text) in [
        ("    put:", "    post:", Breaking, "the operation was removed"),
        ("}/v1", "}/v2", Breaking, "the operation moved to /v2/orders/{id}"),
        (", text/csv: {schema: {}}", "", Breaking, "request body: the media type text/csv was removed"),
        ("[s, m]", "[s]", Breaking, "request body /size: the enum value \"m\" was removed"),
        ("total: {type: integer}, ", "", Breaking, "response 200 /total: the property was removed"),
        ("required: [total]", "required: []", Breaking, "response 200 /total: the property is now optional"),
        ("required: []", "required: [size]", Breaking, "request body /size: the property is now required"),
        ("in: query", "in: query, required: true", Breaking, "query parameter q is now required"),
        ("[{oauth: [write]}]", "[]", Unclassified, "authentication is no longer required"),
        ("[write]", "[write, admin]", Breaking, "the scope admin is now required"),
        (
            "type: number",
            "type: integer",
            Breaking,
            "query parameter q: the type changed from number to integer",
        ),
        (
            "type: integer",
            "type: integer, nullable: true",
            Breaking,
            "response 200 /total: the type changed from integer to integer or null",
        ),
        ("maxLength: 9", "maxLength: 8", Breaking, "request body /note: `maxLength` changed from 9 to 8"),
        ("maxLength: 9", "readOnly: true", Breaking, "request body /note: the property is now read-only"),
        ("pattern: a", "pattern: b", Breaking, "request body /note: `pattern` changed from \"a\" to \"b\""),
        ("pattern: a", "pattern: a, not: {enum: [a]}", Breaking, "request body /note: `not` was added"),
        ("[new]", "[new, paid]", Unclassified, "response 200 /state: the enum value \"paid\" was added"),
    ] {
        let found = changes(ORDERS, &ORDERS.replace(from, to));

        assert_eq!(found.last(), Some(&(impact, text.to_owned())), "{found:?}");
    }
}

#[test]
fn compatible_changes_are_not_listed() {
    let new = ORDERS
        .replace("{id}", "{order}")
        .replace("name: id", "name: order")
        .replace("[s, m]", "[s, m, l]")
        .replace("maxLength: 9, pattern: a", "maxLength: 10, description: A note.")
        .replace("{type: number}", "{anyOf: [{type: number}, {type: 'null'}]}")
        .replace("[{oauth: [write]}]", "[{oauth: [write]}, {oauth: [admin]}]")
        .replace("total: {type: integer}", "total: {allOf: [{type: integer}], minimum: 0}, added: {}")
        .replace("schemas/In", "schemas/Renamed")
        .replace("    In:", "    Renamed:");
    assert_eq!(changes(ORDERS, &new), []);
}

/// Each line of `table` has an old and a new text for `X` in `template`, and a part of the worst change, or
/// `compatible`.
fn check(template: &str, table: &str) {
    let is_wrong = |line: &str| {
        let columns = Vec::from_iter(line.trim().split(" | "));
        let [old, new] = [0, 1].map(|it| format!("openapi: 3.1.0\n{}", template.replace('X', columns[it])));
        let worst = changes(&old, &new)
            .first()
            .map_or("compatible".to_owned(), |(impact, text)| format!("{impact:?} {text}"));
        (!worst.starts_with(columns[2])).then(|| format!("{line}\n{worst}\n"))
    };
    let wrong: String = table.lines().filter_map(is_wrong).collect();
    assert!(wrong.is_empty(), "{wrong}");
}

#[test]
fn a_request_schema_may_only_get_wider() {
    check(
        "paths: {/a: {post: {requestBody: {content: {a/json: {schema: {X}}}}}}}",
        "oneOf: [required: [a], required: [b]] | oneOf: [required: [a]] | Breaking request body /a: the property is now required
         oneOf: [required: [a], required: [b]] | oneOf: [required: [c], required: [a], required: [b]] | Unclassified
         oneOf: [type: integer] | oneOf: [type: integer, type: number] | Breaking request body: a value can now match two
         type: object | required: [c], anyOf: [required: [a], required: [b]] | Breaking
         format: int64 | format: int32 | Breaking request body: `format` changed
         maximum: 9223372036854775807 | maximum: 9223372036854775806 | Breaking
         anyOf: [type: string, type: 'null'] | type: string | Breaking request body: the type null is no longer allowed
         properties: {} | properties: {a: {type: string}} | Unclassified request body /a: the property was added
         required: [a] | required: [a], properties: {a: {type: string}} | Breaking
         additionalProperties: false | additionalProperties: false, properties: {a: {type: string}} | compatible
         unevaluatedProperties: false | unevaluatedProperties: false, allOf: [properties: {a: {type: string}}] | compatible
         format: int32 | format: int64 | compatible
         type: number | type: number, format: double | compatible
         type: integer, exclusiveMinimum: 0, maximum: 9 | type: number, minimum: 1, format: int32 | compatible
         type: [string, integer] | oneOf: [type: number, type: string, type: array] | compatible
         enum: [a, b] | oneOf: [const: b, const: c, const: a] | compatible
         enum: [a, b] | type: string, maxLength: 1, pattern: '^[a-z]' | compatible
         pattern: '^[a-z]{2,5}$' | pattern: '^[a-z0-9]+$' | compatible
         multipleOf: 0.1 | multipleOf: 0.01 | compatible
         not: {enum: [a, b]} | not: {enum: [a]} | compatible
         if: {required: [a]}, then: {required: [b, c]} | if: {required: [a]}, then: {required: [b]} | compatible",
    );
}

#[test]
fn the_branches_of_a_discriminator_are_compared_by_tag() {
    check(
        "x-kinds: [&a {$ref: '#/components/schemas/A'}, &b {$ref: '#/components/schemas/B'}, \
         &c {type: object, properties: {t: {const: c}}},
  &d {type: object, properties: {t: {const: d}, n: {minimum: 0}}}, \
      &e {type: object, properties: {t: {const: e}}}]
components: {schemas: {A: {type: object, required: [t]}, B: {type: object, required: [t]}}}
paths: {/a: {post: {requestBody: {content: {a/json: {schema: {discriminator: {propertyName: t}, \
    oneOf: [X]}}}}}}}",
        "*a | *b, *a | compatible
         *c, *d | *c, *d, *e | compatible
         *a, *b | *a | Breaking request body: the branch with t \"B\" was removed",
    );
}

#[test]
fn a_response_schema_may_only_get_narrower() {
    check(
        "paths: {/a: {get: {responses: {200: {content: {a/json: {schema: {X}}}}}}}}",
        "type: string | anyOf: [type: string, type: 'null'] | Breaking response 200: the type null is now possible
         anyOf: [properties: {a: {}}, type: 'null'] | anyOf: [properties: {b: {}}, type: 'null'] | Breaking response 200 /a
         properties: {a: {}} | properties: {a: {writeOnly: true}} | Breaking response 200 /a: the property was removed
         format: int32 | format: int64 | Breaking
         properties: {a: {writeOnly: true}} | properties: {} | compatible
         oneOf: [type: string, type: array] | type: array | compatible
         additionalProperties: false | additionalProperties: false, properties: {a: {}} | compatible",
    );
}

#[test]
fn a_parameter_is_compared_as_text() {
    check(
        "paths: {/a: {get: {parameters: [{name: p, in: query, schema: {X}}]}}}",
        "type: integer | type: string | compatible
         type: string, default: a | type: array, items: {type: string}, default: [a] | compatible
         anyOf: [type: integer, type: 'null'] | anyOf: [{type: array, items: {type: number}}, type: 'null'] | compatible
         type: string | type: array, minItems: 2 | Breaking
         type: integer | type: string, maxLength: 2 | Breaking
         type: string, default: a | type: string, default: b | Unclassified query parameter p: `default` changed",
    );
}

#[test]
fn operations_webhooks_and_security_schemes_are_compared() {
    check(
        "paths: {X}",
        "/a: {get: {deprecated: true, x-sunset: 2030-01-01}} | /b: {} | compatible
         /a: {get: {deprecated: true, x-sunset: 2030-01-02}} | /b: {} | Breaking the operation was removed before its sunset
         /a: {get: {x-sunset: 2030-01-01}} | /b: {} | Breaking
         /a: {get: {}} | /a: {get: {deprecated: true, x-sunset: 2020-01-01}} | Unclassified the new sunset date has already passed
         /a: {get: {deprecated: true, x-sunset: 2031-01-01}} | /a: {get: {deprecated: true, x-sunset: 2030-06-01}} | Breaking
         '/{a}': {get: {}} | '/{a}': {get: {}}, /mine: {get: {}} | Unclassified some of its requests now match GET /mine
         /mine: {get: {}} | '/{a}': {get: {}}, /mine: {get: {}} | compatible
         /a: {put: {callbacks: {done: {url: {post: {}}}}}} | /a: {put: {}} | Breaking callback POST url was removed",
    );
    check("webhooks: {X: {post: {}}}", "paid | sent | Breaking the webhook was removed");
    check(
        "paths: {/a: {get: {security: [k: []]}}}\ncomponents: {securitySchemes: {k: {type: apiKey, in: \
         header, name: X}}}",
        "key | token | Breaking the API key moved from the header key to the header token\n\
         key | Key | compatible",
    );
    check(
        "paths: {/a: {get: {security: [X: []]}}}\ncomponents: {securitySchemes: {X: {type: oauth2}}}",
        "a | b | compatible",
    );
}

#[test]
fn independent_unions_are_not_compared_in_every_combination() {
    let unions =
        (0..24).map(|it| format!("anyOf: [properties: {{a{it}: {{maximum: X}}}}, required: [b{it}]], "));
    let schema = format!("{{allOf: [{}]}}", unions.collect::<String>());
    check(
        &WITH_BODY.replace("openapi: 3.0.3", "").replace("SCHEMA", &schema),
        "1 | 2 | compatible\n2 | 1 | Breaking request body /a",
    );
}

#[test]
fn operations_with_resource_names_are_paired_by_their_patterns() {
    let version = |first: &str, second: &str| {
        let text = "{openapi: 3.0.3, paths: {
            '/{name}': {get: {parameters: [{name: name, in: path, schema: {pattern: 'FIRST/[^/]+'}}]}},
            '/{name_1}': {get: {parameters: [{name: name_1, in: path, \
                schema: {pattern: 'SECOND/[^/]+'}}]}}}}";
        text.replace("FIRST", first).replace("SECOND", second)
    };
    assert_eq!(changes(&version("a", "b"), &version("b", "a")), []);
    assert_eq!(
        changes(&version("a", "b"), &version("a", "c")),
        [(Breaking, "the operation was removed".to_owned())]
    );
}
