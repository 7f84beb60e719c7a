//! Rejects a value that is needed before one of its inputs exists, or after one is gone.

use config::gateway::GatewayConfiguration;
use config::route::Route;
use config::template::{HeaderTemplate, TargetTemplate};
use expression::{CompileError, Reads};
use message::header_effect::is_same_header;

/// The error for the value `name` of `route`, which has these `reads`.
pub(super) fn unavailable_input(
    document: &GatewayConfiguration,
    route: &Route,
    name: &str,
    reads: &Reads,
) -> Option<CompileError> {
    let error =
        |message: String, help: &str| Some(CompileError { offset: 0, message, help: Some(help.into()) });

    if reads.response && is_used_without_response(document, route, name) {
        let message = "this value reads the response, but it is also needed without one";
        return error(message.to_owned(), "use it only in `headers.response.set` and `add`");
    }
    if reads.response && reads.json {
        let message = "this value reads the response, and the request's body is gone by then";
        return error(message.to_owned(), "read the body in another value, and use both in the template");
    }

    if !route.forward_auth_values().contains(name) {
        return None;
    }
    if reads.json {
        let message = "this value is for the auth service, which is called before the body is parsed";
        return error(message.to_owned(), "send the body itself, with `forward_auth.body_bytes_max`");
    }
    let is_read = |header: &&String| {
        (reads.cookies && *header == "cookie") || reads.headers.iter().any(|it| is_same_header(it, header))
    };
    let header = route.forward_auth.as_ref()?.copy_headers.iter().find(is_read)?;
    let message = format!("this value is for the auth service, but `{header}` comes from its response");
    error(message, "remove the header from `copy_headers`, or read another one")
}

fn is_used_without_response(document: &GatewayConfiguration, route: &Route, name: &str) -> bool {
    let headers = &route.headers;
    let edits = [&headers.request.set, &headers.request.add, &headers.response.always];
    let templates = edits.into_iter().flat_map(|values| values.values()).flat_map(|value| value.templates());

    let mut used = templates
        .flat_map(HeaderTemplate::names)
        .chain(route.rewrite_template().into_iter().flat_map(TargetTemplate::names))
        .chain(route.forward_auth_values())
        .chain(route.cache.iter().flat_map(|cache| cache.values()))
        .chain(route.charges.iter().flat_map(|charge| document.values_of(charge)));
    used.any(|other| other == name)
}
