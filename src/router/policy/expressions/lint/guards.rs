//! Warns of expressions that lack a guard of the setting which reads the same attribute, where the gateway
//! cannot add that guard without rejecting or recounting correct requests.

use config::diagnostic::Diagnostic;
use config::expressions::ExpressionKey;
use config::gateway::GatewayConfiguration;
use config::quota::KeyPart;
use config::route::{Accept, Route};
use expression::{Expression, Field, PathUse, Reads};

use super::super::{JSON_BYTES_MAX, json_bytes_max};

/// A sentence and its help.
type Warning = Option<(String, String)>;

pub(super) fn check(
    document: &GatewayConfiguration,
    route: &Route,
    key: ExpressionKey<'_>,
    program: &Expression,
    path: &str,
) -> Vec<Diagnostic> {
    let reads = program.reads();
    let mut found = vec![invalid_address(reads), capped_body(route, reads)];
    match key {
        ExpressionKey::Rule(_) => found.push(unnamed_scope(route, program)),
        ExpressionKey::When(_) => {}
        ExpressionKey::Value(name) if is_key(document, route, name) => {
            found.extend([key_by_path(route, program), key_by_name(route, reads), key_by_id(reads)]);
        }
        ExpressionKey::Value(name) => found.push(approvals_by_id(route, name, reads)),
    }

    found.into_iter().flatten().map(|(sentence, help)| Diagnostic::warning_at(path, sentence, help)).collect()
}

fn is_key(document: &GatewayConfiguration, route: &Route, value: &str) -> bool {
    let quotas = route.charges.iter().filter_map(|charge| document.quota(charge.quota.as_str()));
    quotas.flat_map(|quota| &quota.key).any(|part| part.value_name() == Some(value))
}

fn invalid_address(reads: &Reads) -> Warning {
    let entry = reads.invalid_addresses.first()?;
    Some((
        format!("The entry {entry:?} is invalid, so the expression fails unless another entry matches."),
        "write an address such as '203.0.113.7', or with `cidr` a network such as '10.0.0.0/8'".to_owned(),
    ))
}

fn capped_body(route: &Route, reads: &Reads) -> Warning {
    let is_capped =
        reads.json && route.body_bytes_max? > JSON_BYTES_MAX && json_bytes_max(route) == JSON_BYTES_MAX;
    is_capped.then(|| {
        let sentence =
            "This expression reads the body, so a body above 64 MiB gets 413 despite `body_bytes_max`.";
        (
            sentence.to_owned(),
            "write `body_bytes_max: 64MiB`, and give larger uploads their own route".to_owned(),
        )
    })
}

fn key_by_id(reads: &Reads) -> Warning {
    reads.fields.contains(&Field::Id).then(|| {
        let sentence = "Each request has its own ID, so each gets a limit of its own.";
        (sentence.to_owned(), "count by something that the requests of a client share".to_owned())
    })
}

fn approvals_by_id(route: &Route, name: &str, reads: &Reads) -> Warning {
    let is_cached = !route.forward_auth.as_ref()?.cache_for.is_zero();
    (is_cached && reads.fields.contains(&Field::Id) && route.forward_auth_values().contains(name)).then(
        || {
            let sentence = "This value differs for each request, so `cache_for` never reuses an approval.";
            (sentence.to_owned(), "write `{template: \"{request_id}\"}`, which is not in the key".to_owned())
        },
    )
}

/// The challenge names only the scopes that a rule tests with `in`.
fn unnamed_scope(route: &Route, program: &Expression) -> Warning {
    let has_oauth_clients = route.access.credentials()?.resource_metadata;
    (has_oauth_clients && program.reads().scopes && !program.tests_scope_with_in()).then(|| {
        let sentence = "A client that this rule rejects does not learn which scope it needs.";
        (sentence.to_owned(), "test the scope as in `'admin' in caller.scopes`".to_owned())
    })
}

fn key_by_path(route: &Route, program: &Expression) -> Warning {
    let path_use = program.path_in_result()?;

    let (spelling, help) = if route.accepts(Accept::EmptySegments) {
        (
            "//orders",
            "count by a capture of `match.path`, or give the route an `accept` list without `empty-segments`",
        )
    } else if !route.accepts(Accept::OtherCase) && path_use == PathUse::AsSent {
        (
            "/ORDERS",
            "write `request.path.lowerAscii()`, or `accept: [other-case]` if the upstream distinguishes them",
        )
    } else {
        return None;
    };
    Some((
        format!("Each spelling of a path, such as /orders and {spelling}, gets its own limit."),
        help.to_owned(),
    ))
}

/// `key: client` keeps equal names apart if they come from different kinds of credentials.
fn key_by_name(route: &Route, reads: &Reads) -> Warning {
    let access = route.access.credentials()?;
    let others = [access.api_keys, access.client_certificates, access.basic_auth.is_some()];
    let origins = access.issuers.len() + others.into_iter().filter(|is_accepted| *is_accepted).count();

    let reads_name = reads.claims.iter().any(|name| KeyPart::Claim(name.clone()).is_per_origin());
    let is_shared = (reads.client && origins > 1) || (reads_name && access.issuers.len() > 1);
    (is_shared && !reads.issuer).then(|| {
        let sentence =
            "Clients of different issuers or kinds of credentials share a limit if their names are equal.";
        let help =
            "use `client` in the quota's key, or start the value with `caller.?issuer.orValue('') + '/' +`";
        (sentence.to_owned(), help.to_owned())
    })
}
