mod forms;
mod resource_names;
mod security;
mod soundness;
mod tolerances;
mod translation;

use config::action::Scheme;
use message::body::ClientBody;
use message::caller::Caller;
use message::received::Arrival;
use message::request_id::RequestId;
use serde_json::json;
use tokio::time::Instant;

use super::*;
use crate::Bundle;

fn try_compile(text: &str) -> (Option<CompiledContract>, Findings) {
    let mut findings = Findings::default();
    let bundle =
        Bundle::read("api.yaml".as_ref(), &|_| Ok(text.to_owned()), &mut findings).expect("it is readable");
    (CompiledContract::compile(&bundle.document, String::new(), &mut findings), findings)
}

fn compile(text: &str) -> CompiledContract {
    let (contract, findings) = try_compile(text);
    contract.unwrap_or_else(|| panic!("{findings:?}"))
}

/// `line` is a method and a target.
fn request(line: &str, headers: &[(&str, &str)]) -> Received {
    let (method, target) = line.split_once(' ').expect("a method and a target");
    let request = http::Request::builder().method(method).uri(target).header("host", "a");
    let request = headers.iter().fold(request, |request, (name, value)| request.header(*name, *value));
    let caller = Arc::new(Caller::new(([127, 0, 0, 1], 1).into(), Scheme::Http, 80, Arc::default()));
    let arrival = Arrival { id: RequestId(0), caller, at: Instant::now() };
    Received::check(request.body(()).expect("a request").into_parts().0, ClientBody::empty(), arrival)
        .expect("it is well-formed")
}

#[test]
fn the_most_specific_operation_matches() {
    let contract = compile(
        "{openapi: 3.1.0, paths: {'/': {get: {operationId: root}}, /pets/mine: {get: {operationId: mine}},
          '/pets/{id}': {get: {operationId: get}, delete: {operationId: delete}}, \
              '/pets/{id}.{format}': {get: {operationId: export}},
          '/files/{name+}': {get: {operationId: file}}, '/files/{name+}/meta': {get: {operationId: meta}},
          '/refs/{ref}': {get: {operationId: ref, parameters: [{name: ref, in: path, \
              x-multi-segment: true}]}},
          /chat: {get: {operationId: chat}}, '/chat?beta=true': {get: {operationId: beta}}, \
              '/token#refresh': {get: {operationId: refresh}},
          '/pets/{id}/toys': {get: {}}}}",
    );

    for (line, expected) in [
        ("GET /v1", "root"),
        ("GET /v1/files/a/b/c", "file"),
        ("GET /v1/files/a/meta/b/meta", "meta"),
        ("GET /v1/files/", "the API has no operation with this path"),
        ("GET /v1/refs/heads%2Fmain", "ref"),
        ("GET /v1/chat?beta=false", "chat"),
        ("GET /v1/chat?a=1&beta=true", "beta"),
        ("GET /v1/token", "refresh"),
        ("GET /v1/pets/mine", "mine"),
        ("HEAD /v1/pets/m%69ne", "mine"),
        ("DELETE /v1/pets/mine", "delete"),
        ("GET /v1/pets/a.b.csv", "export"),
        ("GET /v1/pets/.csv", "get"),
        ("GET /v1/pets/mine/toys", "GET /pets/{id}/toys"),
        ("GET /v1/pets/", "the API has no operation with this path"),
        ("GET /v10/pets/1", "the API has no operation with this path"),
        ("PUT /v1/pets/1", "method PUT not allowed (allowed: DELETE, GET, HEAD)"),
        (
            "GET /v1/pets/mine;a",
            "malformed request: a server could read the path as that of another operation",
        ),
        (
            "GET /v1/pets/1%2Ftoys",
            "malformed request: a server could read the path as that of another operation",
        ),
    ] {
        let found = contract
            .find("/v1", &request(line, &[]))
            .map(|call| call.expect("a call").operation.id.to_string());

        assert_eq!(found.unwrap_or_else(|rejection| rejection.to_string()), expected, "{line}");
    }
}

#[test]
fn another_spelling_cannot_avoid_the_security_of_an_operation() {
    let contract = compile(
        "{openapi: 3.1.0, components: {securitySchemes: {key: {type: apiKey}}}, paths: {
          /users/listAll: &protected {get: {security: [key: []]}}, '/users/{id}': &open {get: {}}, \
              /users/help: *open,
          '/files/{name+}': *open, '/files/{name}/acl': *protected, '/a/{id}': *protected, '/a/{id}/': *open,
          /chat: *open, '/chat?admin=true': *protected}}",
    );
    let is_found = |target: &str| contract.find("", &request(&format!("GET {target}"), &[])).is_ok();
    for target in ["/users/listAll", "/users/Ann", "/users/HELP", "/files/a/b/", "/a/1/", "/chat?a=1&a=2"] {
        assert!(is_found(target), "{target}");
    }
    for target in ["/users/listall", "/users/listAll%2F", "/files/a/acl/", "/chat?admin=true&admin=true"] {
        assert!(!is_found(target), "{target}");
    }
}

#[test]
fn parameters_are_read_in_every_style() {
    let integer = "schema: {type: integer, maximum: 5}";
    let array = "schema: {type: array, minItems: 2, items: {type: integer}}";
    let object =
        "schema: {type: object, required: [n], properties: {n: {type: integer}, zip: {type: string}}}";

    for (parameter, schema, valid, invalid) in [
        ("in: path", integer, "/%35", "/6"),
        ("in: path", array, "/1,2", "/1,a"),
        ("in: path, explode: true", object, "/n=1,zip=2", "/zip=2"),
        ("in: path, style: label, explode: true", array, "/.1.2", "/1.2"),
        ("in: path, style: matrix", object, "/;p=n,1", "/;p=n"),
        ("in: path, style: matrix, explode: true", array, "/;p=1;p=2", "/;p=1;q=2"),
        ("in: query", integer, "/a?p=1&other=x", "/a?p=1&p=1"),
        ("in: query, required: true", integer, "/a?p=-1", "/a"),
        ("in: query, allowEmptyValue: true", integer, "/a?p=", "/a?p=1.5"),
        (
            "in: query",
            "schema: {anyOf: [{type: boolean}, {type: string, minLength: 9}]}",
            "/a?p=true",
            "/a?p=yes",
        ),
        ("in: query", "schema: {type: string, maxLength: 3}", "/a?p=123", "/a?p=%ff"),
        ("in: query", integer, "/a?p=-99999999999999999999", "/a?p=-5e3"),
        ("in: query", "schema: {type: integer, enum: [1]}", "/a?p=1", "/a?p=1.0"),
        ("in: query", "schema: {type: number, maximum: 5}", "/a?p=-0.5e3", "/a?p=1e3"),
        ("in: query", array, "/a?p=1&p=2", "/a?p=1&p=2.0"),
        ("in: query", array, "/a?p=1&p=2", "/a?p=1,2"),
        ("in: query", array, "/a?p[]=1&p[]=2", "/a?p[]=1&p[]=x"),
        ("in: query", array, "/a?p[other]=x", "/a?p=1&p=2&p%5B2%5D=x"),
        ("in: query, explode: false", array, "/a?p=1%2C2", "/a?p=1&p=2"),
        ("in: query, style: spaceDelimited", array, "/a?p=1%202", "/a?p=1"),
        ("in: query", object, "/a?n=1&zip=2", "/a?zip=2"),
        ("in: query, style: deepObject", object, "/a?p%5Bn%5D=1", "/a?p%5Bn%5D=1&p%5Bn%5D=2"),
        ("in: query", "content: {application/json: {schema: {type: array}}}", "/a?p=%5B%5D", "/a?p=1"),
        ("in: query, style: deepObject", array, "/a?p[]=1&p[]=2", "/a?p[0]=1&p[1]=x"),
        (
            "in: query, style: deepObject",
            "schema: {properties: {at: {properties: {gt: {type: integer}}}}}",
            "/a?p[at][gt]=1",
            "/a?p[at][gt]=x",
        ),
        (
            "in: query, required: true",
            "schema: {properties: {sort: {items: {enum: [a]}}}}",
            "/a",
            "/a?sort=a&sort=b",
        ),
        ("in: query, explode: false", "schema: {items: {enum: ['a,b', c]}}", "/a?p=a%2Cb,c", "/a?p=a,b,c"),
        ("in: header", array, "1, 2", "1"),
        ("in: cookie", integer, "a=b; p=5", "p=x"),
    ] {
        let contract = compile(&format!(
            "{{openapi: 3.1.0, paths: {{'/{{p}}': {{get: {{parameters: [{{name: p, {parameter}, \
             {schema}}}]}}}}}}}}"
        ));
        let check = |input: &str| {
            let request = match input.starts_with('/') {
                true => request(&format!("GET {input}"), &[]),
                false => request("GET /a", &[("p", input), ("cookie", input)]),
            };
            let call = contract.find("", &request).expect("it matches").expect("a call");
            call.check_parameters(&request, &[], |_| false).map_err(|rejection| rejection.status().as_u16())
        };

        assert_eq!((check(valid), check(invalid)), (Ok(()), Err(400)), "{parameter}, {schema}");
    }
}

const ORDERS: &str = "openapi: 3.0.3
paths:
  /orders:
    post:
      security: [{oauth: [read, write]}, {oauth: [admin]}, {key: []}]
      requestBody:
        content:
          application/json: {schema: {allOf: [$ref: '#/components/schemas/Order', \
              $ref: '#/components/schemas/WithId']}}
          image/*: {}
components:
  securitySchemes: {oauth: {type: oauth2}, key: {type: apiKey}}
  schemas:
    WithId: {required: [id, count]}
    Order:
      additionalProperties: false
      properties:
        id: {type: string, readOnly: true}
        count: {type: integer, format: int32, minimum: 0, exclusiveMinimum: true}
        note: {type: string, nullable: true, pattern: '^(a+)+$'}
        tags: {uniqueItems: true, items: {enum: [[1], {a: b}, 2.0]}}
        code: {pattern: '^(?!x)'}
        address: {nullable: true, allOf: [{type: object, required: [city]}]}
        tree: {$ref: '#/components/schemas/Tree'}
    Tree: {anyOf: [{type: array, items: {$ref: '#/components/schemas/Tree'}}, \
        {type: array, maxItems: 9, items: {$ref: '#/components/schemas/Tree'}}]}
";

#[test]
fn a_body_is_validated_and_its_errors_have_pointers_but_no_values() {
    let contract = compile(ORDERS);
    let request = request("POST /orders", &[("content-type", "Application/JSON; charset=UTF-8")]);
    let call = contract.find("", &request).expect("it matches").expect("a call");
    let check = call.operation.body_check(&request).expect("it is accepted").expect("a schema");
    let nested = |depth| format!(r#"{{"count": 1, "tree": {}1{}}}"#, "[".repeat(depth), "]".repeat(depth));

    for (body, expected) in [
        (r#"{"count": 1, "note": null, "address": null, "code": "x"}"#, ""),
        (
            r#"{"count": 1, "id": "secret"}"#,
            "body /id is not allowed in a request (accepted with `contract.tolerate: [read-only]`)",
        ),
        (r#"{"count": 1, "tags": [[1], {"a": "b"}, 2]}"#, ""),
        (r#"{"count": 1, "tags": [[1], [1.0]]}"#, "body /tags has non-unique elements"),
        ("{}", "body /count is required"),
        (r#"{"count": 0}"#, "body /count is less than or equal to the minimum of 0"),
        (r#"{"count": 2147483648}"#, r#"body /count is not a "int32""#),
        (r#"{"count": "secret"}"#, r#"body /count is not of type "integer""#),
        (r#"{"count": 1, "a/b": 1}"#, "body /a~1b is not allowed"),
        (r#"{"count": 1, "address": {}}"#, "body /address/city is required"),
        (
            &json!({"count": 1, "note": "a".repeat(5_000) + "!"}).to_string(),
            r#"body /note does not match "^(a+)+$""#,
        ),
        (r#"{"count": 1, "tree": [{"a": 1, "\u0061": 1}]}"#, "body /tree/0/a is a duplicate key"),
        (r#"{"count": 1} x"#, "body is not valid JSON: trailing characters at line 1 column 14"),
        (&nested(60), "matches none of the allowed schemas"),
        (&nested(100_000), "is nested too deeply"),
        (&json!({"tree": vec![0; 200]}).to_string(), "exceeds the number of values that a body may have"),
    ] {
        let found = check
            .run(&contract, body.as_bytes(), 100, &[])
            .err()
            .map_or_default(|rejection| rejection.to_string());

        assert!(found.ends_with(expected) && found.is_empty() == expected.is_empty(), "{body:.80}: {found}");
    }
}

#[test]
fn only_declared_media_types_are_accepted() {
    let contract = compile(ORDERS);
    let has_schema = |headers: &[(&str, &str)]| {
        contract.operations[0]
            .body_check(&request("POST /orders", headers))
            .map(|schema| schema.is_some())
            .ok()
    };
    let json = ("content-type", "application/json");
    assert_eq!(has_schema(&[("content-type", "image/png")]), Some(false));
    for headers in [
        &[][..],
        &[("content-type", "text/plain")],
        &[("content-type", "image/png"), json],
        &[("content-type", "application/json;charset=\"utf-16\"")],
        &[json, ("content-encoding", "gzip")],
    ] {
        assert_eq!(has_schema(headers), None, "{headers:?}");
    }
}

/// Why `POST /` rejects a body, or an empty string.
fn body_error(contract: &CompiledContract, media_type: &str, body: &[u8], tolerated: &[Tolerance]) -> String {
    let check = contract.operations[0].body_check(&request("POST /", &[("content-type", media_type)]));
    let result =
        check.and_then(|check| check.expect("it is validated").run(contract, body, 1_000, tolerated));
    result.err().map_or_default(|rejection| rejection.to_string())
}

fn with_content(content: &str) -> CompiledContract {
    compile(&format!(
        "{{openapi: 3.1.0, paths: {{/: {{post: {{requestBody: {{required: true, content: {content}}}}}}}}}}}"
    ))
}

#[test]
fn the_closest_media_type_selects_the_schema() {
    let contract = with_content(
        "{'application/json; v=1': {schema: {const: 1}}, \
         'application/json;V=2; charset=utf-8': {schema: {const: 2}},
          'application/*+json': {schema: {const: 3}}, 'application/*': {schema: {const: 4}}, \
              '*/*': {schema: {const: 5}}}",
    );
    for (media_type, expected) in [
        ("application/json; charset=utf-8; v=\"1\"", "1"),
        ("application/json; other=x; v=2", "2"),
        ("application/json", "12"),
        ("application/merge-patch+json", "3"),
        ("application/json; v=3", "4"),
        ("text/json", "5"),
    ] {
        let valid =
            (b'1'..=b'5').filter(|digit| body_error(&contract, media_type, &[*digit], &[]).is_empty());
        assert_eq!(valid.map(char::from).collect::<String>(), expected, "{media_type}");
    }
}

#[test]
fn unvalidated_parts_are_warnings() {
    let warnings = try_compile(ORDERS).1.warnings;
    assert!(
        warnings[0].message.contains("image/*") && warnings[1].message.contains("look-around"),
        "{warnings:?}"
    );
}

#[test]
fn an_operation_must_declare_a_method_override_and_cannot_lend_its_security() {
    let contract = compile(
        "{openapi: 3.1.0, components: {securitySchemes: {key: {type: http, scheme: bearer}}}, paths: {
          /plain: {post: {}, put: {}},
          /upload: {post: {parameters: [{name: _method, in: query}]}, put: {}, delete: {security: [{key: []}]}}}}",
    );

    for (line, method, is_found) in [
        ("POST /plain", "POST", true),
        ("POST /plain", "PUT", false),
        ("POST /plain", "DELETE", false),
        ("POST /upload?_method=PUT", "", true),
        ("POST /upload?_method=DELETE", "", false),
        ("POST /upload?_method=PATCH", "PUT", false),
    ] {
        let request = request(line, &[("x-http-method-override", method)]);
        assert_eq!(contract.find("", &request).is_ok(), is_found, "{line} as {method}");
    }
}
