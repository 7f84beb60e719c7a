//! Converts the filters of a rule. A filter is never skipped: if one cannot be applied, the rule responds
//! with 500.

use std::collections::{BTreeSet, HashSet};
use std::mem::discriminant;

use config::units::Percentage;
use serde_json::{Map, Value, json};

use super::rules::RuleConverter;
use crate::condition::Cause;
use crate::object::Kind;
use crate::rule::escape_path;
use crate::spec::route::{CorsFilter, Filter, HeaderModifier, MirrorFilter, PathModifier, RedirectFilter};
use crate::spec::{ObjectRef, refers_to};

/// The default of the CRD.
const CORS_AGE_S: u32 = 5;
const CORS_AGE_S_MAX: u32 = 86_400;

impl RuleConverter<'_> {
    pub(super) fn apply_filters(&mut self, filters: &[Filter]) -> Result<(), Cause> {
        let redirects = filters.iter().any(|filter| matches!(filter, Filter::RequestRedirect { .. }));
        let mut types = HashSet::new();
        let mut headers = Map::new();
        let mut rewrite = Map::new();

        for filter in filters {
            if !types.insert(discriminant(filter)) {
                return Err(Cause::new(
                    "IncompatibleFilters",
                    "A rule may have only one filter of each type.",
                ));
            }

            match filter {
                Filter::UrlRewrite { .. } | Filter::RequestMirror { .. } if redirects => {
                    return Err(Cause::new(
                        "IncompatibleFilters",
                        "RequestRedirect cannot be combined with URLRewrite or RequestMirror.",
                    ));
                }
                // No request is forwarded.
                Filter::RequestHeaderModifier { .. } if redirects => {}
                Filter::RequestHeaderModifier { request_header_modifier } => {
                    // Setting `Host` is a rewrite, and the hostname of a URLRewrite takes precedence.
                    let mut modifier = request_header_modifier.clone();
                    for host in modifier.set.extract_if(.., |header| header.name.eq_ignore_ascii_case("host"))
                    {
                        rewrite.entry("host").or_insert(host.value.into());
                    }
                    headers.insert("request".to_owned(), edits(&modifier));
                }
                Filter::ResponseHeaderModifier { response_header_modifier } => {
                    headers.insert("response".to_owned(), edits(response_header_modifier));
                }
                Filter::UrlRewrite { url_rewrite } => {
                    rewrite.extend(target(&url_rewrite.hostname, &url_rewrite.path))
                }
                Filter::RequestRedirect { request_redirect } => self.apply_redirect(request_redirect),
                Filter::RequestMirror { request_mirror } => {
                    self.rule.mirror =
                        self.backend(&request_mirror.backend_ref).zip(percentage(request_mirror));
                }
                Filter::Cors { cors } => self.apply_cors(cors),
                Filter::ExtensionRef { extension_ref } => self.apply_extension(extension_ref),
            }
        }

        for (key, section) in [("headers", headers), ("rewrite", rewrite)] {
            if !section.is_empty() {
                self.set(key, section.into());
            }
        }
        Ok(())
    }

    fn apply_redirect(&mut self, filter: &RedirectFilter) {
        let mut redirect = target(&filter.hostname, &filter.path);
        redirect.insert("status".to_owned(), filter.status_code.unwrap_or(302).into());
        if let Some(scheme) = &filter.scheme {
            redirect.insert("scheme".to_owned(), json!(scheme));
        }
        if let Some(port) = filter.port {
            redirect.insert("port".to_owned(), json!(port));
        }
        self.set("redirect", redirect.into());
    }

    fn apply_cors(&mut self, filter: &CorsFilter) {
        if filter.allow_origins.is_empty() {
            self.warnings.push("A CORS filter without `allowOrigins` has no effect.");
            return;
        }

        let allows_any_origin = filter.allow_origins.iter().any(|origin| origin == "*");
        if allows_any_origin && filter.allow_credentials {
            self.warnings.push(
                "`allowCredentials` has no effect with the origin `*`, because any website could act as its \
                 visitors. List the origins.",
            );
        }

        // In the configuration, an empty list allows everything. Here it allows only what browsers always do.
        let methods = match filter.allow_methods.as_slice() {
            [] => json!(["GET", "HEAD", "POST"]),
            [any] if any == "*" => json!([]),
            listed => json!(listed),
        };
        let headers =
            if filter.allow_headers.is_empty() { json!(["accept"]) } else { json!(filter.allow_headers) };

        let cors = json!({
            "origins": filter.allow_origins,
            "credentials": filter.allow_credentials && !allows_any_origin,
            "methods": methods,
            "headers": headers,
            "expose": filter.expose_headers,
            "max_age": format!("{}s", filter.max_age.unwrap_or(CORS_AGE_S).min(CORS_AGE_S_MAX)),
        });
        self.set("cors", cors);
    }

    fn apply_extension(&mut self, reference: &ObjectRef) {
        if refers_to(Kind::RoutePolicy, &reference.group, &reference.kind) && reference.namespace.is_none() {
            self.rule.policy = Some(reference.name.clone());
            return;
        }
        let message =
            "An ExtensionRef must name a RoutePolicy of the group quorumgate.dev in the route's namespace.";
        self.rule.failure = Some(message.to_owned());
        self.unresolved.push(Cause::new("InvalidKind", message));
    }
}

/// Of entries with equivalent names, the first counts.
fn edits(modifier: &HeaderModifier) -> Value {
    let [set, add] = [&modifier.set, &modifier.add].map(|headers| {
        let mut values = Map::new();
        for header in headers {
            values.entry(header.name.to_ascii_lowercase()).or_insert(header.value.trim().into());
        }
        values
    });
    let remove: BTreeSet<String> = modifier.remove.iter().map(|name| name.to_ascii_lowercase()).collect();
    json!({"set": set, "add": add, "remove": remove})
}

/// The keys that `redirect` and `rewrite` share.
fn target(hostname: &Option<String>, path: &Option<PathModifier>) -> Map<String, Value> {
    let path = path.as_ref().map(|modifier| match modifier {
        PathModifier::ReplaceFullPath { replace_full_path } => ("path", replace_full_path),
        PathModifier::ReplacePrefixMatch { replace_prefix_match } => ("prefix", replace_prefix_match),
    });
    let path =
        path.map(|(key, path)| (key, if path.is_empty() { "/".to_owned() } else { escape_path(path) }));
    let host = hostname.clone().map(|host| ("host", host));
    host.into_iter().chain(path).map(|(key, value)| (key.to_owned(), value.into())).collect()
}

/// Rounds up to the gateway's resolution. `None` for 0%.
fn percentage(mirror: &MirrorFilter) -> Option<String> {
    let (numerator, denominator) = match &mirror.fraction {
        Some(fraction) => (fraction.numerator, fraction.denominator.map_or(100, u32::from)),
        None => (mirror.percent.unwrap_or(100), 100),
    };
    let millionths = (u64::from(numerator) * u64::from(Percentage::WHOLE)).div_ceil(denominator.into());
    (millionths > 0).then(|| format!("{}.{:04}%", millionths / 10_000, millionths % 10_000))
}
