mod changes;
mod conversion;
mod publishing;

use std::io;
use std::path::Path;

use config::diagnostic::Severity;
use config::gateway;
use serde_json::{Value, json};

use super::*;

/// Reads the first of `files`. Returns the bundle and its rendered errors and warnings.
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
    let errors = bundle.render(Severity::Error, &findings.errors)
        + &bundle.render(Severity::Warning, &findings.warnings);
    (bundle.document, errors)
}

fn document(text: &str) -> Value {
    let (document, errors) = read(&[("api.yaml", text)]);
    assert!(!errors.contains("error:"), "{errors}");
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
fn diagnostics_name_their_file_and_line() {
    let with = |schema: &str| WITH_BODY.replace("SCHEMA", schema);
    let link =
        |number| format!("    s{number}: {{allOf: [{{$ref: '#/components/schemas/s{}'}}]}}\n", number + 1);
    let chain = format!("components:\n  schemas:\n{}    s40: {{}}", (0..40).map(link).collect::<String>());
    for (text, position, message) in [
        ("swagger: '1.2'".to_owned(), "api.yaml:1:10", "Swagger 2"),
        ("openapi: 4.0.0".to_owned(), "api.yaml:1:10", "OpenAPI 3.0, 3.1 or 3.2"),
        ("{\"openapi\": \"3.1.0\",\n\"openapi\": 1}".to_owned(), "api.yaml:2:1", "a duplicate"),
        (with("{}").replace("post", "POST") + "    get: {}", "api.yaml:4:5", "did you mean `post`?"),
        (with("{$ref: '#/components/schemas/No'}"), "api.yaml:5:65", "leads to a schema"),
        (with("{$ref: 'https://example.com/a.yaml'}"), "api.yaml:5:65", "in a local file"),
        (with("{$ref: absent.yaml}"), "api.yaml:5:65", "cannot read"),
        (with("{$ref: 'other.yaml#/List'}"), "other.yaml:3:10", "expected a schema"),
        (with("{$ref: 'other.yaml#/Loop'}"), "api.yaml:5:65", "leads to a schema"),
        ("openapi: 3.1.0\npaths: {/a: {$ref: '#/paths/~1a'}}".to_owned(), "api.yaml:2:9", "cyclic"),
        (with("{$ref: '#/components/schemas/s0'}") + &chain, "api.yaml:5:50", "more than 32 references"),
    ] {
        let (_, errors) =
            read(&[("api.yaml", &text), ("other.yaml", "Loop: {$ref: '#/Loop'}\nList:\n  items: 7")]);
        assert!(errors.starts_with(position) && errors.contains(message), "{position} {message}:\n{errors}");
    }
}

const ORDERS: &str = "openapi: 3.0.3
servers: [{url: 'https://{host}/v1', variables: {host: {default: api.example}}}]
paths:
  /orders/{id}:
    put:
      operationId: put
      security: [{oauth: [write]}]
      parameters: [{name: id, in: path, schema: {type: string}}, {name: q, in: query, schema: {type: number}}]
      requestBody: {content: {application/json: {schema: {$ref: '#/components/schemas/In'}}, \
          text/csv: {schema: {}}}}
      responses: {200: {content: {application/json: {schema: {$ref: '#/components/schemas/Out'}}}}}
  /audit: {get: {x-internal: true, tags: [staff], responses: {200: {$ref: '#/components/responses/Audit'}}}}
tags: [{name: staff}]
components:
  securitySchemes: {oauth: {type: oauth2}}
  responses: {Audit: {content: {a/json: {schema: {allOf: [$ref: '#/components/schemas/Out', \
      $ref: '#/components/schemas/Log']}}}}}
  schemas:
    In: {required: [], properties: {size: {enum: [s, m]}, note: {maxLength: 9, pattern: a}, \
        parts: {items: {$ref: '#/components/schemas/In'}}}}
    Out: {required: [total], properties: {total: {type: integer}, state: {enum: [new]}}}
    Log: {}
";

#[test]
fn an_imported_configuration_is_valid_and_follows_the_security_schemes() {
    for (scheme, expected) in [
        ("{type: oauth2}", "api_keys: true\n      credential_from: [authorization]"),
        ("{type: apiKey, in: query, name: key}", "credential_from: [{query: \"key\"}]"),
        (
            "{type: openIdConnect, openIdConnectUrl: 'https://id.example/.well-known/openid-configuration'}",
            "issuer: \"https://id.example\"",
        ),
        ("{type: apiKey, in: header, name: api_key}", "accept: [underscores]"),
        ("{type: mutualTLS}", "client_certificates: true"),
        ("{type: apiKey, in: header, name: Authorization}", "credential_from: [{header: \"authorization\"}]"),
        ("{type: http, scheme: basic}", "api_keys: true"),
        ("{type: http, scheme: digest}", "access: public"),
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
    }
}

#[test]
fn the_cost_of_an_operation_must_fit_the_burst() {
    let text = "{upstreams: {}, contracts: {api: {file: a}}, quotas: {q: {key: all, limit: 9/s}}, routes: [
        {name: r, match: {path: /}, respond: {status: 200}, access: public, quotas: [q], \
            contract: {name: api, costs: {put: 10}}}]}";
    assert_eq!(gateway::parse(text).expect_err("it is too high")[0].path, "routes[0].contract.costs");
}
