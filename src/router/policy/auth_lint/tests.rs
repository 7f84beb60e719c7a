use config::diagnostic::Severity;

use super::*;

/// The findings for these issuers and routes. Each route has its keys without the name.
fn found(issuers: &str, routes: &[&str]) -> Vec<Diagnostic> {
    let routes = routes.iter().enumerate().map(|(index, keys)| format!("{{name: r{index}, {keys}}}"));
    let text = format!(
        "upstreams: {{a: {{endpoints: 'http://a'}}, b: {{endpoints: 'http://b'}}, \
         keyed: {{endpoints: 'http://c', credential: {{env: K}}}}}}\n\
         issuers: {{{issuers}}}\n\
         routes: [{}]",
        Vec::from_iter(routes).join(", ")
    );
    let configuration = config::gateway::parse(&text).unwrap_or_else(|errors| panic!("{errors:?}")).value;

    let findings = findings(&configuration, &Programs::compile(configuration.expressions()));
    assert!(findings.iter().all(|finding| finding.severity == Severity::Unsafe), "{findings:?}");
    findings
}

#[test]
fn a_route_must_restrict_the_accounts_of_a_public_issuer() {
    let google = "id: {issuer: 'https://accounts.google.com', audiences: app}";
    let github = "id: {issuer: 'https://token.actions.githubusercontent.com', audiences: app}";
    for (issuer, keys, count) in [
        (google, "access: {issuers: id}", 1),
        (google, "access: {issuers: id, claims: {email_verified: 'true'}}", 1),
        (google, "access: {issuers: id}, require: {known: caller.authenticated}", 1),
        (google, "access: {issuers: id, claims: {hd: example.com}}", 0),
        (google, "access: {issuers: id}, require: {staff: \"caller.claims.email.endsWith('@a.test')\"}", 0),
        (google, "access: {issuers: id}, require: {staff: \"caller.client in ['1', '2']\"}", 0),
        (google, "access: {issuers: id}, forward_auth: {upstream: b, path: /verify}", 0),
        (google, "access: {issuers: id, optional: true}", 0),
        (github, "access: {issuers: id, claims: {ref: refs/heads/main}}", 1),
        (github, "access: {issuers: id, claims: {repository_owner: example}}", 0),
        ("id: {issuer: 'https://id.example', audiences: app}", "access: {issuers: id}", 0),
    ] {
        let route = format!("match: {{path: /}}, upstream: a, {keys}");
        assert_eq!(found(issuer, &[&route]).len(), count, "{issuer}: {keys}");
    }
}

const TWO_RESOURCES: &str =
    "id: {issuer: 'https://id.example', audiences: ['https://api.test/notes', 'https://api.test/bank']}";

fn mcp_route(path: &str, upstream: &str, access: &str) -> String {
    format!(
        "match: {{path: {path}}}, upstream: {upstream}, access: {{issuers: id, resource_metadata: true{access}}}"
    )
}

#[test]
fn each_mcp_route_must_require_its_own_audience() {
    let notes = mcp_route("/notes", "a", "");
    let findings = found(TWO_RESOURCES, &[&notes, &mcp_route("/bank", "a", "")]);
    let [for_notes, for_bank] = &findings[..] else { panic!("{findings:?}") };
    assert!(for_notes.found.contains("https://api.test/bank"), "{for_notes:?}");

    // The form in the help removes the route's finding.
    let claims = for_bank.help.as_deref().and_then(|help| help.split('`').nth(1)).expect("a safe form");
    let findings = found(TWO_RESOURCES, &[&notes, &mcp_route("/bank", "a", &format!(", {claims}"))]);
    assert_eq!(findings, std::slice::from_ref(for_notes));
}

#[test]
fn only_an_endpoint_of_the_same_server_may_share_its_audience() {
    let notes = mcp_route("/notes", "a", "");
    assert_eq!(found(TWO_RESOURCES, &[&notes, &mcp_route("/messages", "a", "")]), []);
    assert_eq!(found(TWO_RESOURCES, &[&notes, &mcp_route("/messages", "b", "")]).len(), 1);
}

#[test]
fn the_auth_service_must_get_the_token_that_the_upstream_gets() {
    let for_upstream = "headers: {request: {set: {authorization: {template: 'Bearer {v}'}}}}";
    let for_service = ", headers: {authorization: {template: 'Bearer {v}'}}";
    let other_for_service = ", headers: {authorization: {template: 'Bearer {w}'}}";
    let removal = "headers: {request: {remove: authorization}}";
    for (value, service, keys, count) in [
        ("request.cookies.t", "", format!("upstream: a, {for_upstream}"), 1),
        ("request.cookies.t", other_for_service, format!("upstream: a, {for_upstream}"), 1),
        ("request.cookies.t", for_service, format!("upstream: a, {for_upstream}"), 0),
        ("request.cookies.t", for_service, "upstream: a".to_owned(), 1),
        ("request.cookies.t", for_service, format!("upstream: a, {removal}"), 0),
        ("request.cookies.t", for_service, "upstream: keyed".to_owned(), 0),
        ("request.headers.t", "", format!("upstream: a, {for_upstream}"), 1),
        // The service has returned or verified these.
        ("request.headers.t", ", copy_headers: t", format!("upstream: a, {for_upstream}"), 0),
        ("request.headers.authorization", "", format!("upstream: a, {for_upstream}"), 0),
    ] {
        let route = format!(
            "match: {{path: /}}, access: public, values: {{v: {value}, w: request.query.w}}, {keys}, \
             forward_auth: {{upstream: b, path: /verify{service}}}"
        );
        assert_eq!(found("", &[&route]).len(), count, "{route}");
    }
}
