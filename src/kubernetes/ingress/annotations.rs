//! Turns the annotations of an Ingress into settings of its routes and upstreams.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde_json::{Map, Value, json};

use super::affinity::Affinity;
use super::backend_tls;
use super::canary::CanaryPolicy;
use super::catalog::{BACKEND_TLS, Handling, classify, classify_foreign};
use super::client_certificates::ClientAuth;
use super::direct_response::{DirectResponse, is_url};
use super::protections::Protections;
use super::server_alias;
use super::snippet::Snippet;
use super::upstream_host::UpstreamHost;
use super::variables::NginxString;
use crate::policy::{POLICY_ANNOTATION, resembles_annotation};

const NGINX_PREFIX: &str = "nginx.ingress.kubernetes.io/";
/// Parts of the prefixes of other ingress controllers, and of misspellings of ingress-nginx's.
const OTHER_CONTROLLERS: [&str; 5] =
    ["nginx", "ingress.kubernetes.io", "haproxy", "konghq.com", "pomerium.io"];
/// Each route of the Ingress gets a copy of a value.
const VALUE_BYTES_MAX: usize = 4096;
/// The highest timeout of an upstream.
const TIMEOUT_S_MAX: u64 = 3600;
const STREAM_TIMEOUT_S_MAX: u64 = 86_400;
const BODY_BYTES_MAX: u64 = 1 << 40;
const CORS_AGE_S_MAX: u64 = 86_400;

/// When plain HTTP is redirected to HTTPS.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum HttpsRedirect {
    Never,
    /// If any Ingress has a `tls` entry for the host.
    #[default]
    WithTls,
    Always,
}

#[derive(Default)]
pub(super) struct Annotations {
    pub policy: Option<String>,
    pub protections: Protections,
    pub client_auth: Option<ClientAuth>,
    pub canary: Option<CanaryPolicy>,
    pub affinity: Option<Affinity>,
    pub aliases: Vec<String>,
    /// `service-upstream`.
    pub uses_cluster_ip: bool,
    /// `ssl-passthrough`, if the installation allows it.
    pub passes_tls: bool,
    pub https_redirect: HttpsRedirect,
    uses_regex: bool,
    rewrite_target: Option<String>,
    pub upstream_host: Option<UpstreamHost>,
    pub app_root: Option<String>,
    pub is_grpc: bool,
    redirect: Option<DirectResponse>,
    /// `configuration-snippet`.
    pub snippet: Snippet,
    pub server_snippet: Option<Arc<Snippet>>,
    /// Further keys of a route that forwards.
    pub route: Map<String, Value>,
    pub upstream: Map<String, Value>,
    /// The annotations that are not translated, by their whole name.
    pub untranslated: BTreeMap<String, Handling>,
}

impl Annotations {
    pub fn parse(all: &BTreeMap<String, String>, may_pass_tls: bool) -> Self {
        let mut parser = AnnotationParser { unread: BTreeMap::new(), result: Self::default() };
        for (key, value) in all {
            let value = value.trim();
            if let Some(name) = key.strip_prefix(NGINX_PREFIX) {
                parser.unread.insert(name, value);
            } else if key == POLICY_ANNOTATION {
                parser.result.policy = Some(value.chars().take(VALUE_BYTES_MAX).collect());
            } else if let Some(handling) = classify_other(&key.to_ascii_lowercase(), value)
                && !repeats_nginx(key, all)
            {
                parser.result.untranslated.insert(key.clone(), handling);
            }
        }

        parser.result.protections = Protections::parse(&mut parser);
        parser.result.client_auth = ClientAuth::parse(&mut parser);
        parser.result.canary = CanaryPolicy::parse(&mut parser);
        parser.result.affinity = Affinity::parse(&mut parser);
        parser.result.aliases = server_alias::parse(&mut parser);
        parser.result.snippet = Snippet::of_paths(&mut parser);
        parser.result.server_snippet = Snippet::of_hosts(&mut parser).map(Arc::new);
        if may_pass_tls && parser.result.canary.is_none() {
            parser.result.passes_tls = parser.boolean("ssl-passthrough") == Some(true);
        }
        parser.redirects();
        parser.forwarding();
        parser.request_buffering();
        parser.timeouts();
        parser.load_balancing();
        parser.cors();

        while let Some((name, value)) = parser.unread.pop_first() {
            parser.report(name, classify(name, value));
        }
        if all.get("kubernetes.io/ingress.allow-http").is_some_and(|value| value == "false") {
            parser.result.https_redirect = HttpsRedirect::Always;
        }
        parser.result
    }

    /// ingress-nginx does not rewrite a path that equals the target.
    pub fn rewrite_target(&self, path: &str) -> Option<&str> {
        self.rewrite_target.as_deref().filter(|target| *target != path)
    }

    pub fn makes_regex(&self, path: &str) -> bool {
        self.uses_regex || self.rewrite_target(path).is_some()
    }

    /// A snippet's `return` wins over a redirect annotation, as in ingress-nginx.
    pub fn direct_response(&self) -> Option<&DirectResponse> {
        self.snippet.response.as_ref().or(self.redirect.as_ref())
    }

    /// Whether its paths need no backend.
    pub fn responds_itself(&self) -> bool {
        self.direct_response().is_some() || self.rewrite_target.as_deref().is_some_and(is_url)
    }

    pub fn closes_hosts(&self) -> bool {
        self.untranslated.values().any(|it| matches!(it, Handling::CloseHosts(_)))
    }

    /// Whether the paths of the Ingress respond with 500.
    pub fn is_closed(&self) -> bool {
        self.untranslated.values().any(|it| matches!(it, Handling::ClosePaths(_) | Handling::CloseHosts(_)))
    }

    /// Whether it has a protection that works only if the gateway terminates TLS.
    pub fn needs_requests(&self) -> bool {
        let mut snippets = self.server_snippet.as_deref().into_iter().chain([&self.snippet]);
        self.protections.needs_requests()
            || self.client_auth.is_some()
            || self.is_closed()
            || snippets.any(|snippet| snippet.response.is_some() || !snippet.locations.is_empty())
    }

    /// Whether the requests for its paths must not reach another Ingress. A `return` often hides a path.
    pub fn is_restricted(&self) -> bool {
        self.policy.is_some()
            || !self.protections.is_empty()
            || self.is_closed()
            || self.snippet.response.is_some()
    }
}

/// Whether the annotation also exists with the prefix of ingress-nginx and the same value. Harbor's chart
/// writes both.
fn repeats_nginx(key: &str, all: &BTreeMap<String, String>) -> bool {
    key.split_once('/').is_some_and(|(_, name)| all.get(&format!("{NGINX_PREFIX}{name}")) == all.get(key))
}

/// `None` for an annotation that is not meant for an ingress controller, such as cert-manager's.
fn classify_other(key: &str, value: &str) -> Option<Handling> {
    let (prefix, name) = key.split_once('/').unwrap_or((key, key));
    if resembles_annotation(key) {
        return Some(Handling::ClosePaths("The only annotation of quorumgate is `quorumgate.dev/policy`."));
    }
    OTHER_CONTROLLERS.iter().any(|part| prefix.contains(part)).then(|| classify_foreign(prefix, name, value))
}

pub(super) struct AnnotationParser<'a> {
    /// The annotations of ingress-nginx that no step has taken, without their prefix.
    unread: BTreeMap<&'a str, &'a str>,
    result: Annotations,
}

impl<'a> AnnotationParser<'a> {
    pub fn report(&mut self, name: &str, handling: Handling) {
        self.result.untranslated.insert(format!("{NGINX_PREFIX}{name}"), handling);
    }

    pub fn has_unread(&self, prefix: &str) -> bool {
        self.unread.keys().any(|name| name.starts_with(prefix))
    }

    /// For a value whose copies count against the namespace's budget.
    pub fn long_string(&mut self, name: &str) -> Option<&'a str> {
        self.unread.remove(name).filter(|value| !value.is_empty())
    }

    pub fn string(&mut self, name: &str) -> Option<&'a str> {
        let value = self.long_string(name)?;
        if value.len() > VALUE_BYTES_MAX {
            self.report(name, Handling::ClosePaths("Shorten it to 4,096 bytes."));
            return None;
        }
        Some(value)
    }

    pub fn value<T>(
        &mut self,
        name: &str,
        if_invalid: Handling,
        parse: impl Fn(&'a str) -> Option<T>,
    ) -> Option<T> {
        let parsed = parse(self.string(name)?);
        if parsed.is_none() {
            self.report(name, if_invalid);
        }
        parsed
    }

    pub fn boolean(&mut self, name: &str) -> Option<bool> {
        // ingress-nginx uses the default, which for these can leave a path unprotected.
        let advice = "Write \"true\" or \"false\".";
        let may_protect = matches!(name, "force-ssl-redirect" | "use-regex" | "ssl-passthrough");
        let if_invalid = if may_protect { Handling::ClosePaths(advice) } else { Handling::Ignore(advice) };
        self.value(name, if_invalid, |value| match value.to_ascii_lowercase().as_str() {
            "true" | "t" | "1" => Some(true),
            "false" | "f" | "0" => Some(false),
            _ => None,
        })
    }

    pub fn seconds(&mut self, name: &str) -> Option<u64> {
        let if_invalid = Handling::Ignore("Write a number of seconds, such as \"60\".");
        self.value(name, if_invalid, |value| value.trim_suffix('s').parse().ok())
    }

    pub fn list(&mut self, name: &str, default: &'static str) -> Vec<&'a str> {
        self.string(name).unwrap_or(default).split(',').map(str::trim).filter(|it| !it.is_empty()).collect()
    }

    fn redirects(&mut self) {
        let is_forced = self.boolean("force-ssl-redirect");
        let is_enabled = self.boolean("ssl-redirect");
        self.result.https_redirect = match (is_forced, is_enabled) {
            (Some(true), _) => HttpsRedirect::Always,
            (_, Some(false)) => HttpsRedirect::Never,
            _ => HttpsRedirect::WithTls,
        };

        // The temporary redirect wins, as in ingress-nginx.
        for (name, default) in [("permanent-redirect", 301), ("temporal-redirect", 302)] {
            let if_invalid = Handling::Ignore("Write 301, 302, 303, 307 or 308.");
            let status = self.value(&format!("{name}-code"), if_invalid, |value| {
                value.parse().ok().filter(|status: &u16| matches!(status, 301..=303 | 307 | 308))
            });

            let if_invalid = Handling::ClosePaths(
                "Write a URL with variables such as $scheme, $host, $request_uri or $1.",
            );
            if let Some(location) = self.value(name, if_invalid, |url| NginxString::parse(url).ok()) {
                self.result.redirect =
                    Some(DirectResponse::Redirect { status: status.unwrap_or(default), location });
            }
        }

        let if_invalid = Handling::Ignore("Write a path such as /app.");
        self.result.app_root = self.value("app-root", if_invalid, |path| {
            (path.starts_with('/') && path != "/" && !path.contains('$')).then(|| path.to_owned())
        });
    }

    fn forwarding(&mut self) {
        self.result.uses_regex = self.boolean("use-regex") == Some(true);
        self.result.rewrite_target = self.string("rewrite-target").map(str::to_owned);

        // The client's host is the default.
        self.unread.retain(|name, value| {
            !matches!((*name, *value), ("upstream-vhost", "$host" | "$http_host" | "$best_http_host"))
        });
        let if_invalid =
            Handling::ClosePaths("Use no variables but $service_name, $namespace and $service_port.");
        let host = self.value("upstream-vhost", if_invalid, UpstreamHost::parse);
        self.result.upstream_host = host.or_else(|| self.result.snippet.upstream_host.clone());

        let has_variables = Handling::ClosePaths("Write a value without nginx variables.");
        let literal = |value: &str| (!value.contains('$')).then(|| value.to_owned());
        if let Some(prefix) = self.value("x-forwarded-prefix", has_variables, literal) {
            self.result
                .route
                .insert("headers".into(), json!({"request": {"set": {"x-forwarded-prefix": prefix}}}));
        }
        let is_grpc = self.value("backend-protocol", Handling::ClosePaths(BACKEND_TLS), |value| match value
            .to_ascii_uppercase()
            .as_str()
        {
            "HTTP" | "HTTPS" | "AUTO_HTTP" => Some(false),
            "GRPC" | "GRPCS" => Some(true),
            _ => None,
        });
        self.unread.retain(|name, _| !backend_tls::ANNOTATIONS.contains(name));
        self.result.is_grpc = is_grpc == Some(true);
        if self.result.is_grpc {
            // A stream is one body.
            self.result.route.insert("body_bytes_max".into(), BODY_BYTES_MAX.into());
            self.result.route.insert("stream_idle_timeout".into(), duration(STREAM_TIMEOUT_S_MAX));
        }
        let if_invalid = Handling::Ignore("Write a size such as 8m, or \"0\" for no limit.");
        if let Some(bytes) = self.value("proxy-body-size", if_invalid, parse_size) {
            self.result.route.insert("body_bytes_max".into(), bytes.into());
        }
    }

    fn request_buffering(&mut self) {
        let if_invalid = Handling::Ignore("Write \"on\" or \"off\".");
        let buffers = self.value("proxy-request-buffering", if_invalid, |value| match value {
            "on" | "true" => Some(true),
            "off" | "false" => Some(false),
            _ => None,
        });
        if let Some(buffers) = buffers {
            self.result.route.insert("request_buffering".into(), buffers.into());
        }
    }

    fn timeouts(&mut self) {
        let connect_s = self.seconds("proxy-connect-timeout");
        let read_s = self.seconds("proxy-read-timeout");
        // One timeout covers both directions of a body, so the longer one applies.
        let send_s = self.seconds("proxy-send-timeout");
        let idle_s = read_s.map(|read_s| read_s.max(send_s.unwrap_or(0))).filter(|idle_s| *idle_s > 0);

        let timeouts = [
            ("connect_timeout", connect_s),
            ("response_timeout", read_s),
            ("body_idle_timeout", idle_s),
            ("tunnel_idle_timeout", idle_s),
        ];
        for (key, timeout_s) in timeouts {
            if let Some(timeout_s @ 1..) = timeout_s {
                self.result.upstream.insert(key.into(), duration(timeout_s.min(TIMEOUT_S_MAX)));
            }
        }

        if let Some(idle_s) = idle_s
            && (self.result.is_grpc || idle_s > TIMEOUT_S_MAX)
        {
            let timeout = duration(idle_s.min(STREAM_TIMEOUT_S_MAX));
            self.result.route.insert("stream_idle_timeout".into(), timeout);
        }

        if send_s.is_some() && read_s.is_none() {
            self.report("proxy-send-timeout", Handling::Ignore("Also set `proxy-read-timeout`."));
        }
    }

    fn load_balancing(&mut self) {
        self.result.uses_cluster_ip = self.boolean("service-upstream") == Some(true);

        let if_invalid = Handling::Ignore("Write round_robin or ewma.");
        let algorithm = self.value("load-balance", if_invalid, |value| match value {
            "round_robin" => Some(json!("round-robin")),
            "ewma" => Some(json!("latency")),
            _ => None,
        });
        let if_invalid = Handling::Ignore("Write $remote_addr, $http_NAME or $cookie_NAME.");
        if let Some(balance) = self.value("upstream-hash-by", if_invalid, parse_hash).or(algorithm) {
            self.result.upstream.insert("balance".into(), balance);
        }
        for (name, without_retries) in [("proxy-next-upstream", "off"), ("proxy-next-upstream-tries", "1")] {
            if self.unread.get(name) == Some(&without_retries) {
                self.unread.remove(name);
                self.result.upstream.insert("retries_max".into(), 0.into());
            }
        }
    }

    fn cors(&mut self) {
        let default_headers = "dnt,keep-alive,user-agent,x-requested-with,if-modified-since,cache-control,\
                               content-type,range,authorization";
        let origins = self.list("cors-allow-origin", "*");
        let cors = json!({
            "origins": origins,
            // Browsers accept no credentials with `*`.
            "credentials": self.boolean("cors-allow-credentials") != Some(false) && !origins.contains(&"*"),
            "methods": self.list("cors-allow-methods", "GET,PUT,POST,DELETE,PATCH,OPTIONS"),
            "headers": self.list("cors-allow-headers", default_headers),
            "expose": self.list("cors-expose-headers", ""),
            "max_age": duration(self.seconds("cors-max-age").unwrap_or(CORS_AGE_S_MAX).min(CORS_AGE_S_MAX)),
        });
        if self.boolean("enable-cors") != Some(true) {
            return;
        }
        if origins.iter().any(|origin| origin.contains("*.")) {
            let advice = "List each origin, because a wildcard would also allow deeper subdomains.";
            self.report("cors-allow-origin", Handling::ClosePaths(advice));
        }
        self.result.route.insert("cors".into(), cors);
    }
}

fn duration(seconds: u64) -> Value {
    format!("{seconds}s").into()
}

/// A size of nginx, whose units are powers of 1024, and whose 0 means no limit.
fn parse_size(value: &str) -> Option<u64> {
    let digits = value.trim_end_matches(|c: char| c.is_ascii_alphabetic());
    let unit: u64 = match &value[digits.len()..] {
        "" => 1,
        "k" | "K" => 1 << 10,
        "m" | "M" => 1 << 20,
        "g" | "G" => 1 << 30,
        _ => return None,
    };
    let bytes = unit.saturating_mul(digits.parse().ok()?);
    Some(if bytes == 0 { BODY_BYTES_MAX } else { bytes.min(BODY_BYTES_MAX) })
}

fn parse_hash(value: &str) -> Option<Value> {
    let variable =
        value.strip_prefix('$').filter(|it| it.bytes().all(|b| b.is_ascii_alphanumeric() || b == b'_'))?;
    let key = match variable.split_once('_')? {
        ("remote", "addr") | ("binary", "remote_addr") => json!("address"),
        ("http", header) => json!({"header": header.replace('_', "-")}),
        ("cookie", cookie) => json!({"cookie": cookie}),
        _ => return None,
    };
    Some(json!({"hash": key}))
}
