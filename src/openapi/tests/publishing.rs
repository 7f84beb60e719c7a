use super::*;

fn published(text: &str) -> String {
    let read = |path: &Path| {
        Ok(if path == "api.yaml" { text } else { r#"{"properties": {"z": {}, "a": {}}}"# }.to_owned())
    };
    let bundle =
        Bundle::read(Path::new("api.yaml"), &read, &mut Findings::default()).expect("it is readable");
    publish::public_document(&bundle.ordered_json(), Default::default(), |_| None).join("[]")
}

#[test]
fn keys_keep_the_order_of_their_files() {
    let text = published(
        "{openapi: 3.1.0, servers: [], paths: {/z: {get: {parameters: [
            {in: query, name: a, x-internal: true}, {name: b, schema: {$ref: b.json}, in: query}]}}, \
                /a: {}}}",
    );
    let paths = r##""/z":{"get":{"parameters":[{"name":"b","schema":{"$ref":"#/components/schemas/b"},"in":"query"}]}},"/a":{}"##;
    assert!(text.starts_with(&format!(r#"{{"openapi":"3.1.0","servers":[],"paths":{{{paths}"#)), "{text}");
    assert!(text.contains(r#""b":{"properties":{"z":{},"a":{}}}"#), "{text}");
}

#[test]
fn nothing_internal_is_mentioned() {
    let text = published(
        "openapi: 3.2.0
tags: [{name: secret1, x-internal: true}, {name: public1}]
paths:
  /secret2: {additionalOperations: {COPY: {x-internal: true, operationId: secret3}}}
  /public2:
    post:
      tags: [secret1]
      security: [secret4: []]
      parameters: [$ref: '#/components/parameters/secret5', {name: secret6, in: query, \
          schema: {x-internal: true}}]
      responses:
        418: {description: secret7, x-internal: true}
        200:
          links: {next: {operationId: secret3}}
          headers: {x-internal: {description: public3}}
          content: {a/json: {examples: {one: {value: [{secret8: 1, public4: 1}]}}}}
components:
  securitySchemes: {secret4: {type: oauth2, x-internal: true}}
  parameters: {secret5: {name: a, in: query, x-internal: true}}
  schemas:
    secret9: {x-internal: true, items: {$ref: '#/components/schemas/secret10'}}
    secret10: {}
    Order:
      allOf: [required: [secret8], properties: {secret8: {x-internal: true}, public5: {}}]
      properties: {secret11: {anyOf: [items: {$ref: '#/components/schemas/secret9'}, type: 'null']}}
      oneOf: [$ref: '#/components/schemas/secret9', title: public6]
      discriminator: {propertyName: kind, mapping: {secret12: secret9}}",
    );

    assert!(!text.contains("secret") && text.matches("public").count() == 6, "{text}");
}

#[test]
fn the_public_document_has_the_gateways_responses_and_nothing_internal() {
    let text = "{upstreams: {}, contracts: {api: {file: a}}, quotas: {q: {key: all, limit: 9/s}}, routes: [
        {name: r, match: {path: /}, respond: {status: 200}, access: {api_keys: true}, quotas: [q], \
            contract: api,
         lifecycle: {version: v1, deprecated: 2026-01-01, sunset: 2027-01-01}}]}";
    let configuration = gateway::parse(text).expect("it is valid").value;
    let public = publish::public_document(&document(ORDERS).to_string(), Default::default(), |_| {
        configuration.routes.first()
    });
    let public: Value = public.join("[]").parse().expect("it is JSON");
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
