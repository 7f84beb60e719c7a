//! Finds auth services that decide on another request than the upstream reads.

use crate::access::ForwardAuth;
use crate::configuration::GatewayConfiguration;
use crate::findings::{Findings, ValuePath};
use crate::generated::is_generated;
use crate::route::{Accept, Route};
use crate::yaml::{Node, Value};

/// The forms that one upstream reads as a separator or discards, and another as a part of a name. Neither
/// reading can be shown to the service without rejecting the valid requests of the other kind of upstream.
const AMBIGUOUS_FORMS: [(Accept, &str); 4] = [
    (Accept::EncodedSlashes, "/admin%2Fusers"),
    (Accept::EmptySegments, "//admin/users"),
    (Accept::EncodedBackslashes, "/admin%5Cusers"),
    (Accept::EncodedControls, "/ad%09min/users"),
];

pub(super) fn check(tree: &Node, configuration: &GatewayConfiguration, findings: &mut Findings<'_>) {
    let issuers = ValuePath::section("issuers");
    for issuer in &configuration.issuers {
        let Some(service) = &issuer.service else { continue };
        let written = tree.get("issuers").and_then(|all| all.get(issuer.name.as_str())?.get("service"));
        let path = issuers.key(issuer.name.as_str());
        for Hole { sentence, help } in holes_in_call(service, written) {
            findings.unsafe_setting(&path.key("service").key("path"), sentence, help);
        }
    }

    let written_routes: &[Node] = match tree.get("routes").map(|routes| &routes.value) {
        Some(Value::List(routes)) => routes,
        _ => &[],
    };
    let routes = ValuePath::section("routes");
    for (index, route) in configuration.routes.iter().enumerate() {
        // A generated route must call its service as its Kubernetes objects prescribe.
        let mut report = |path: &ValuePath<'_>, Hole { sentence, help }: Hole| {
            if is_generated(route.name.as_str()) {
                findings.warning(path, sentence, help);
            } else {
                findings.unsafe_setting(path, sentence, help);
            }
        };

        let path = routes.index(index);
        let key = if let Some(service) = &route.forward_auth {
            let written = written_routes.get(index).and_then(|route| route.get("forward_auth"));
            for hole in holes_in_call(service, written) {
                report(&path.key("forward_auth").key("path"), hole);
            }
            "forward_auth"
        } else if route.access.issuer_service(&configuration.issuers).is_some() {
            "access"
        } else {
            continue;
        };
        if let Some(hole) = ambiguous_paths(route) {
            report(&path.key(key), hole);
        }
    }
}

struct Hole {
    sentence: String,
    help: &'static str,
}

/// - `written`: the service's settings in the file.
fn holes_in_call(service: &ForwardAuth, written: Option<&Node>) -> impl Iterator<Item = Hole> {
    let has_own_method = written.is_some_and(|settings| settings.get("method").is_some());
    [literal_placeholder(service), hidden_method(service, has_own_method)].into_iter().flatten()
}

fn literal_placeholder(service: &ForwardAuth) -> Option<Hole> {
    let literal = service.ext_authz_prefix().unwrap_or(&service.path);
    literal.contains('{').then(|| Hole {
        sentence: "This placeholder is sent to the service literally.".to_owned(),
        help: "end the path with `{path}`, as in `/check{path}`, or read `x-forwarded-uri` in the service",
    })
}

/// A service at a path of its own is written for a proxy, and reads `x-forwarded-method`. The exception is
/// oauth2-proxy. A service at `/` may be written for Envoy, and evaluate the request that it gets.
fn hidden_method(service: &ForwardAuth, has_own_method: bool) -> Option<Hole> {
    if service.sends_client_method() {
        return None;
    }

    let path = service.path.split('?').next().unwrap_or_default();
    if path.ends_with("/oauth2/auth") {
        let sentence = "oauth2-proxy evaluates every request as a GET, so a `--skip-auth-route` for GET opens \
                        all methods. Set `preserve_method: true`.";
        let help = "write `preserve_method: true` beside `path`";
        return Some(Hole { sentence: sentence.to_owned(), help });
    }

    if path == "/" && !has_own_method && service.effective_method() == "GET" {
        let sentence = "The service receives every request as `GET /`. If it ignores `x-forwarded-method`, as \
                        oauth2-proxy does, an exemption for GET opens all methods.";
        let help = "set `preserve_method: true`, or `path: \"{path}\"` for a service that is set up for Envoy; \
                    if the service accepts only GET and reads `x-forwarded-method`, set `method: GET`";
        return Some(Hole { sentence: sentence.to_owned(), help });
    }
    None
}

/// A form that `accept` lists is the operator's choice. One that only the profile admits is not.
fn ambiguous_paths(route: &Route) -> Option<Hole> {
    let is_unlisted = |form: Accept| route.accepts(form) && !route.accept.contains(&form);
    let (_, example) = AMBIGUOUS_FORMS.iter().find(|(form, _)| is_unlisted(*form))?;

    let sentence = format!(
        "Route {} accepts paths such as {example}, which an upstream may read as /admin/users. That avoids \
         a rule of the auth service for /admin.",
        route.name
    );
    let help = "limit the route to `accept: [encoded-dots, underscores]`; if the application needs such paths, \
                and the service has no rule that they avoid, add `encoded-slashes` or `empty-segments` to that list";
    Some(Hole { sentence, help })
}
