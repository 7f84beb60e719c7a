use std::io;
use std::path::Path;

use serde_json::{Value, json};

use super::diff::{self, Impact};
use super::*;
use crate::diagnostic::Severity;
use crate::gateway;

/// Reads the first of `files`. Returns the bundle and its rendered errors.
fn read(files: &[(&str, &str)]) -> (Value, String) {
    let read = |path: &Path| {
        let file = files.iter().find(|(name, _)| Path::new(name) == path);
        file.map(|(_, text)| (*text).to_owned()).ok_or(io::ErrorKind::NotFound.into())
    };
    let mut findings = Findings::default();
    let bundle = Bundle::read(Path::new(files[0].0), &read, &mut findings).expect("the first file exists");
    let api = Api::read(&bundle.document, &mut findings);
    let mut schemas = Schemas::new(&api);
    for media_type in api.operations.iter().flat_map(|operation| operation.body.content.values()) {
        schemas.add(&Body::schema(media_type).expect("a schema"));
    }
    schemas.translate(&mut findings);
    let errors = bundle.render(Severity::Error, &findings.errors);
    (bundle.document, errors)
}

fn document(text: &str) -> Value {
    let (document, errors) = read(&[("api.yaml", text)]);
    assert_eq!(errors, "");
    document
}

const WITH_BODY: &str = "openapi: 3.0.3
paths:
  /a:
    post:
      requestBody: {content: {application/json: {schema: SCHEMA}}}
";

#[test]
fn files_are_bundled_into_components() {
    let (document, errors) = read(&[
        (
            "api/root.yaml",
            "openapi: 3.1.0\npaths: {/pets: {$ref: paths/pets.yaml}}\ncomponents: {schemas: {Id: {}}}",
        ),
        ("api/paths/pets.yaml", "post: {requestBody: {content: {a/json: {schema: {$ref: '../pet.json'}}}}}"),
        (
            "api/pet.json",
            r##"{"example": {"$ref": "data"}, "items": {"$ref": "#"}, "not": {"$ref": "root.yaml#/components/schemas/Id"}}"##,
        ),
    ]);
    assert_eq!(errors, "");
    let pet = json!({"$ref": "#/components/schemas/pet"});
    assert_eq!(document["paths"]["/pets"]["post"]["requestBody"]["content"]["a/json"]["schema"], pet);
    let expected =
        json!({"example": {"$ref": "data"}, "items": pet, "not": {"$ref": "#/components/schemas/Id"}});
    assert_eq!(document["components"]["schemas"]["pet"], expected);
}

#[test]
fn errors_name_their_file_and_line() {
    let with = |schema: &str| WITH_BODY.replace("SCHEMA", schema);
    let link =
        |number| format!("    s{number}: {{allOf: [{{$ref: '#/components/schemas/s{}'}}]}}\n", number + 1);
    let chain = format!("components:\n  schemas:\n{}    s40: {{}}", (0..40).map(link).collect::<String>());
    for (text, position, message) in [
        ("swagger: '2.0'".to_owned(), "api.yaml:1:10", "Swagger 2"),
        ("openapi: 3.2.0".to_owned(), "api.yaml:1:10", "expected OpenAPI 3.0 or 3.1"),
        ("{\"openapi\": \"3.1.0\",\n\"openapi\": 1}".to_owned(), "api.yaml:2:1", "a duplicate"),
        (with("{}").replace("post", "POST"), "api.yaml:4:5", "did you mean `post`?"),
        (with("{$ref: '#/components/schemas/No'}"), "api.yaml:5:65", "an existing definition"),
        (with("{$ref: 'https://example.com/a.yaml'}"), "api.yaml:5:65", "never fetched"),
        (with("{$ref: absent.yaml}"), "api.yaml:5:65", "cannot read"),
        (with("{$ref: 'other.yaml#/List'}"), "other.yaml:3:10", "expected a schema"),
        (with("{$ref: 'other.yaml#/Loop'}"), "api.yaml:5:65", "cyclic"),
        ("openapi: 3.1.0\npaths: {/a: {$ref: '#/paths/~1a'}}".to_owned(), "api.yaml:2:9", "cyclic"),
        (with("{$ref: '#/components/schemas/s0'}") + &chain, "api.yaml:5:50", "more than 32 references"),
    ] {
        let (_, errors) =
            read(&[("api.yaml", &text), ("other.yaml", "Loop: {$ref: '#/Loop'}\nList:\n  items: 7")]);
        assert!(errors.starts_with(position) && errors.contains(message), "{position} {message}:\n{errors}");
    }
}

fn changes(old: &str, new: &str) -> Vec<(Impact, String)> {
    let documents = [document(old), document(new)];
    let [old, new] = documents.each_ref().map(|document| Api::read(document, &mut Findings::default()));
    diff::compare(&old, &old.base(), &new, &new.base())
        .into_iter()
        .flat_map(|operation| operation.changes)
        .collect()
}

const ORDERS: &str = "openapi: 3.0.3
servers: [{url: 'https://{host}/v1', variables: {host: {default: api.example}}}]
paths:
  /orders/{id}:
    put:
      operationId: put
      security: [{oauth: [write]}]
      parameters: [{name: id, in: path, schema: {type: string}}, {name: q, in: query, schema: {type: number}}]
      requestBody: {content: {application/json: {schema: {$ref: '#/components/schemas/In'}}, text/csv: {schema: {}}}}
      responses: {200: {content: {application/json: {schema: {$ref: '#/components/schemas/Out'}}}}}
  /audit: {get: {x-internal: true, tags: [staff], responses: {200: {$ref: '#/components/responses/Audit'}}}}
tags: [{name: staff}]
components:
  securitySchemes: {oauth: {type: oauth2}}
  responses: {Audit: {content: {a/json: {schema: {allOf: [$ref: '#/components/schemas/Out', $ref: '#/components/schemas/Log']}}}}}
  schemas:
    In: {required: [], properties: {size: {enum: [s, m]}, note: {maxLength: 9, pattern: a}, parts: {items: {$ref: '#/components/schemas/In'}}}}
    Out: {required: [total], properties: {total: {type: integer}, state: {enum: [new]}}}
    Log: {}
";

#[test]
fn each_change_is_classified() {
    use Impact::{Breaking, Unclassified};
    for (from, to, impact, text) in [
        ("    put:", "    post:", Breaking, "the operation was removed"),
        ("}/v1", "}/v2", Breaking, "the operation moved to /v2/orders/{id}"),
        (", text/csv: {schema: {}}", "", Breaking, "request body: the media type text/csv was removed"),
        ("[s, m]", "[s]", Breaking, "request body /size: the enum value \"m\" was removed"),
        ("total: {type: integer}, ", "", Breaking, "response 200 /total: the property was removed"),
        ("required: [total]", "required: []", Breaking, "response 200 /total: the property is now optional"),
        ("required: []", "required: [size]", Breaking, "request body /size: the property is now required"),
        ("in: query", "in: query, required: true", Breaking, "query parameter q is now required"),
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
        ("pattern: a", "pattern: b", Unclassified, "request body /note: `pattern` changed"),
        ("pattern: a", "pattern: a, not: {enum: [a]}", Unclassified, "request body /note: `not` changed"),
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

#[test]
fn an_imported_configuration_is_valid_and_follows_the_security_schemes() {
    for (scheme, expected) in [
        ("{type: oauth2}", "api_keys: true\n      credential_from: [authorization]"),
        ("{type: apiKey, in: query, name: key}", "credential_from: [{query: \"key\"}]"),
        (
            "{type: openIdConnect, openIdConnectUrl: 'https://id.example/.well-known/openid-configuration'}",
            "issuer: \"https://id.example\"",
        ),
        ("{type: mutualTLS}", "client_certificates: true"),
        ("{type: http, scheme: basic}", "access: public"),
    ] {
        let document = document(&ORDERS.replace("{type: oauth2}", scheme));
        let options = import::Options { file: "specs/Orders.openapi.yaml", ..Default::default() };
        let text = import::configuration(&Api::read(&document, &mut Findings::default()), &options);
        let configuration = gateway::parse(&text).unwrap_or_else(|errors| panic!("{errors:?}\n{text}")).value;
        assert!(text.contains(expected), "{text}");
        assert_eq!(configuration.upstreams[0].endpoints[0].host, "api.example");
        assert_eq!(
            (configuration.contracts[0].name.as_str(), configuration.routes[0].matches.path.text()),
            ("orders", "/v1")
        );
        assert_eq!(configuration.keys_newer_than(3)[..2], ["contract", "contracts"]);
    }
}

#[test]
fn the_public_document_has_the_gateways_responses_and_nothing_internal() {
    let text = "{upstreams: {}, contracts: {api: {file: a}}, quotas: {q: {key: all, limit: 9/s}}, routes: [
        {name: r, match: {path: /}, respond: {status: 200}, access: {api_keys: true}, quotas: [q], contract: api,
         lifecycle: {version: v1, deprecated: 2026-01-01, sunset: 2027-01-01}}]}";
    let configuration = gateway::parse(text).expect("it is valid").value;
    let public =
        publish::public_document(document(ORDERS), Default::default(), |_| configuration.routes.first());
    let keys = |value: &Value| members(value).map(|(key, _)| key.to_owned()).collect::<Vec<_>>();
    let put = &public["paths"]["/orders/{id}"]["put"];
    assert_eq!(keys(&put["responses"]), ["200", "400", "401", "403", "415", "429"]);
    assert_eq!(
        keys(&put["responses"]["429"]["headers"]),
        ["Deprecation", "RateLimit", "RateLimit-Policy", "Retry-After", "Sunset"]
    );
    assert_eq!((&put["deprecated"], &put["x-sunset"]), (&json!(true), &json!("2027-01-01T00:00:00Z")));
    assert_eq!(keys(&public["components"]["schemas"]), ["GatewayProblem", "In", "Out"]);
    let text = public.to_string().to_lowercase();
    assert!(!["audit", "staff", "api.example"].iter().any(|word| text.contains(word)), "{text}");
}

#[test]
fn the_cost_of_an_operation_must_fit_the_burst() {
    let text = "{upstreams: {}, contracts: {api: {file: a}}, quotas: {q: {key: all, limit: 9/s}}, routes: [
        {name: r, match: {path: /}, respond: {status: 200}, access: public, quotas: [q], contract: {name: api, costs: {put: 10}}}]}";
    assert_eq!(gateway::parse(text).expect_err("it is too high")[0].path, "routes[0].contract.costs");
}
