use auth::Identity;
use state::keyring::KeyHash;

use super::*;
use crate::contract::security::{Presented, SecurityPolicy};

const BOTH: &str =
    "{issuers: [main], api_keys: true, credential_from: [authorization, {header: x-key}, {header: x-admin}]}";
const KEYS: &str = "{api_keys: true, credential_from: [authorization, {header: x-key}, {header: x-admin}]}";

/// The status for an operation with `security`, in a document whose other operation requires the scheme
/// `other`. A credential is written as its kind, the index of its source, and its scopes.
fn status(security: &str, other: &str, access: &str, schemes: &str, credentials: &[&str]) -> &'static str {
    let contract = compile(&format!(
        "{{openapi: 3.1.0, paths: {{/a: {{get: {{security: {security}}}}}, \
         /b: {{get: {{security: [{{{other}: []}}]}}}}}},
          components: {{securitySchemes: {{jwt: {{type: oauth2}}, tls: {{type: mutualTLS}},
            key: {{type: apiKey, in: header, name: X-Key}}, \
                admin: {{type: apiKey, in: header, name: X-Admin}}}}}}}}"
    ));
    let text = format!(
        "{{upstreams: {{}}, issuers: {{main: {{issuer: 'https://id.example', audiences: [a]}}}}, \
         contracts: {{c: {{file: a}}}},
          routes: [{{name: r, match: {{path: /}}, respond: {{status: 200}}, access: {access}, \
              contract: {{name: c, schemes: {schemes}}}}}]}}"
    );
    let route = config::gateway::parse(&text).expect("it is valid").value.routes.remove(0);
    let access = route.access.credentials().expect("it is not public");
    let policy = SecurityPolicy::new(&contract.schemes, access, &route.contract.expect("a contract").schemes);

    let presented = credentials.iter().map(|credential| {
        let mut words = credential.split(' ');
        let key = (words.next() == Some("key")).then_some(KeyHash([0; 32]));
        let source = words.next().and_then(|index| index.parse().ok());
        Presented {
            identity: Arc::new(Identity {
                key,
                scopes: words.map(Box::from).collect(),
                ..Identity::default()
            }),
            source,
        }
    });

    match policy.check(&contract.operations[0].security, &Vec::from_iter(presented)) {
        Ok(_) => "ok",
        Err(rejection) => rejection.slug(),
    }
}

#[test]
fn one_alternative_must_be_met_with_all_its_schemes() {
    for (security, credentials, expected) in [
        ("[{jwt: []}]", &["token 0"][..], "ok"),
        ("[{jwt: []}]", &["key 0"], "wrong-credential"),
        ("[{jwt: []}, {}]", &["key 1"], "ok"),
        ("[{key: []}]", &["token 1"], "wrong-credential"),
        ("[{admin: []}]", &["key 1"], "wrong-credential"),
        ("[{jwt: [a, b]}, {jwt: [c]}, {key: []}]", &["token 0 c"], "ok"),
        ("[{jwt: [a, b]}, {jwt: [c]}, {key: []}]", &["token 0 a"], "insufficient-scope"),
        ("[{jwt: [a], key: []}]", &["token 0 a"], "wrong-credential"),
        ("[{jwt: [a], key: []}]", &["token 0 a", "key 1"], "ok"),
        ("[{jwt: [a], key: []}]", &["token 0", "key 1 a"], "insufficient-scope"),
        ("[{admin: [], key: []}]", &["key 0"], "wrong-credential"),
        ("[{admin: [], key: []}]", &["key 1", "key 2"], "ok"),
        ("[{tls: []}]", &["token 0"], "wrong-credential"),
    ] {
        assert_eq!(
            status(security, "key", BOTH, "{}", credentials),
            expected,
            "{security} with {credentials:?}"
        );
    }
}

#[test]
fn a_key_stands_in_for_a_token_only_if_that_is_unambiguous_or_configured() {
    for (other, access, schemes, expected) in [
        ("jwt", KEYS, "{}", "ok"),
        ("jwt", BOTH, "{}", "wrong-credential"),
        ("key", KEYS, "{}", "wrong-credential"),
        ("key", KEYS, "{jwt: {api_keys: true}}", "ok"),
        ("key", KEYS, "{jwt: {api_keys: true, scopes: [staff]}}", "insufficient-scope"),
        ("key", KEYS, "{jwt: {verify: false}}", "ok"),
    ] {
        assert_eq!(
            status("[{jwt: []}]", other, access, schemes, &["key 0"]),
            expected,
            "{other} {access} {schemes}"
        );
    }
}
