use super::*;

#[test]
fn swagger_becomes_openapi_and_its_warnings_keep_their_positions() {
    let text = "swagger: '2.0'
host: api.example
basePath: /v1
securityDefinitions: {login: {type: basic}, oauth: {type: oauth2, flow: application, tokenUrl: /token}}
parameters: {ids: {name: ids, in: query, type: array, items: {type: integer}}}
paths:
  /a:
    parameters: [$ref: '#/parameters/ids']
    put:
      parameters: [{name: body, in: body, required: true, schema: {$ref: '#/definitions/Pet'}}]
      responses: {201: {schema: {$ref: Pet}}, 200: {schema: {type: file}, headers: {Age: {type: integer}}}}
    post:
      consumes: [multipart/form-data]
      parameters: [$ref: 'shared.yaml#/size']
definitions:
  Pet: {x-nullable: true, discriminator: kind, maxProperties: many}";
    let shared = "size: {name: size, in: formData, required: true, type: integer, maximum: big}";

    let (document, warnings) = read(&[("api.yaml", text), ("shared.yaml", shared)]);

    let integers = json!({"type": "array", "items": {"type": "integer"}});
    let ids = json!({"name": "ids", "in": "query", "explode": false, "schema": integers});
    for (pointer, expected) in [
        ("/servers/0/url", json!("https://api.example/v1")),
        ("/paths/~1a/put/parameters", json!([ids])),
        (
            "/paths/~1a/put/requestBody/content/application~1json/schema/$ref",
            json!("#/components/schemas/Pet"),
        ),
        ("/paths/~1a/put/responses/200/content/application~1json/schema/format", json!("binary")),
        ("/paths/~1a/put/responses/200/headers/Age/schema/type", json!("integer")),
        ("/paths/~1a/post/requestBody/content/multipart~1form-data/schema/required", json!(["size"])),
        (
            "/paths/~1a/put/responses/201/content/application~1json/schema/$ref",
            json!("#/components/schemas/Pet"),
        ),
        ("/components/schemas/Pet/nullable", json!(true)),
        ("/components/schemas/Pet/discriminator/propertyName", json!("kind")),
        ("/components/securitySchemes/login/scheme", json!("basic")),
        ("/components/securitySchemes/oauth/flows/clientCredentials/tokenUrl", json!("/token")),
    ] {
        assert_eq!(document.pointer(pointer), Some(&expected), "{pointer}");
    }
    assert!(warnings.contains("api.yaml:16:63") && warnings.contains("shared.yaml:1:74"), "{warnings}");
}
