//! The annotations of ingress-nginx that are not translated.
//!
//! Only those that are known not to restrict access are ignored. Every other name, including a misspelled
//! one, keeps the Ingress from being served.

/// What an annotation does to its Ingress, with the advice for the event.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Handling {
    /// The gateway behaves as the annotation says.
    Redundant,
    Ignore(&'static str),
    ClosePaths(&'static str),
    /// nginx applies the annotation to its whole server, so other Ingresses of the host may rely on it.
    CloseHosts(&'static str),
}

/// Advice that names what a RoutePolicy needs.
macro_rules! policy {
    ($content:literal) => {
        concat!(
            "Replace it with the annotation `quorumgate.dev/policy: NAME`, and a RoutePolicy with ",
            $content
        )
    };
}

pub(super) const UNKNOWN: &str = concat!(
    "It is unknown, and may restrict access. Check its spelling, or remove it. To restrict access, name a ",
    "RoutePolicy in the annotation `quorumgate.dev/policy`."
);
pub(super) const BACKEND_TLS: &str = "Write `backend-protocol` with HTTP, HTTPS, GRPC or GRPCS, or give the Service a load balancer of its own.";
const SNIPPET: &str =
    "Write headers, redirects and rewrites as filters of an HTTPRoute, and access rules as a RoutePolicy.";

/// `name` has no prefix. A `*` in the lists stands for any suffix.
pub(super) fn classify(name: &str, value: &str) -> Handling {
    let is_listed = |names: &str| {
        let mut names = names.split_whitespace();
        names.any(|listed| listed.strip_suffix('*').map_or(listed == name, |prefix| name.starts_with(prefix)))
    };
    let is_redundant = match value {
        "false" | "off" => is_listed(
            "enable-modsecurity enable-owasp-core-rules enable-global-auth ssl-passthrough auth-tls-verify-client \
             proxy-buffering proxy-request-buffering service-upstream from-to-www-redirect",
        ),
        "1.1" => name == "proxy-http-version",
        "true" => name == "preserve-trailing-slash",
        // cert-manager gives each solver Ingress an allow list of all addresses.
        _ => {
            is_listed("whitelist-source-range allowlist-source-range")
                && ["0.0.0.0/0", "::/0"].iter().all(|all| value.split(',').any(|it| it.trim() == *all))
        }
    };
    if is_redundant {
        return Handling::Redundant;
    }
    let found = CATALOG.iter().find(|(names, _)| is_listed(names));
    found.map_or(Handling::ClosePaths(UNKNOWN), |(_, handling)| *handling)
}

/// The first entry that lists a name applies.
const CATALOG: &[(&str, Handling)] = &[
    (
        "auth-tls-*",
        Handling::CloseHosts(policy!(
            "`access: {api_keys: true}` or `access: {issuers: [ISSUER]}`. An Ingress cannot request client certificates."
        )),
    ),
    ("server-snippet server-snippets", Handling::CloseHosts(SNIPPET)),
    (
        "ssl-passthrough",
        Handling::CloseHosts(
            "Terminate TLS with `spec.tls`, or give the Service a load balancer of its own.",
        ),
    ),
    ("configuration-snippet stream-snippet location-snippets", Handling::ClosePaths(SNIPPET)),
    (
        "auth-type auth-secret auth-secret-type auth-realm basic-auth-*",
        Handling::ClosePaths(policy!(
            "`access: {api_keys: true}`. Clients can send an API key as the password of Basic authentication."
        )),
    ),
    (
        "auth-* enable-global-auth",
        Handling::ClosePaths(policy!(
            "`access: public` and `forward_auth: {upstream: UPSTREAM, path: /PATH}`. The platform team defines \
             that upstream, and grants it in `teams`."
        )),
    ),
    ("jwt-*", Handling::ClosePaths(policy!("`access: {issuers: [ISSUER]}`."))),
    (
        "whitelist-source-range allowlist-source-range",
        Handling::ClosePaths(policy!("`access: public` and `ip_restriction: {allow: [NETWORK]}`.")),
    ),
    (
        "denylist-source-range",
        Handling::ClosePaths(policy!("`access: public` and `ip_restriction: {deny: [NETWORK]}`.")),
    ),
    (
        "limit-rate limit-rate-after",
        Handling::ClosePaths("Remove it, and limit the bandwidth in the application."),
    ),
    (
        "limit-* global-rate-limit*",
        Handling::ClosePaths(policy!(
            "`access: public` and `quotas: [QUOTA]`. The platform team defines that quota, and grants it in `teams`."
        )),
    ),
    (
        "enable-modsecurity enable-owasp-core-rules modsecurity-* lua-resty-waf*",
        Handling::ClosePaths(
            "Run a web application firewall in front of the gateway or the Service, then remove it.",
        ),
    ),
    ("custom-headers", Handling::ClosePaths("Use an HTTPRoute with a ResponseHeaderModifier filter.")),
    (
        "proxy-ssl-ciphers proxy-ssl-protocols proxy-ssl-verify-depth",
        Handling::Ignore("Services are reached with TLS 1.2 or 1.3, and may send intermediate certificates."),
    ),
    (
        "proxy-ssl-* fastcgi-* secure-backends secure-verify-ca-secret ssl-services",
        Handling::ClosePaths(BACKEND_TLS),
    ),
    ("satisfy", Handling::Ignore("A request must pass every check of a RoutePolicy.")),
    (
        "affinity affinity-mode affinity-canary-behavior session-cookie-*",
        Handling::Ignore(
            "The gateway sets no cookie. For sticky sessions, write `upstream-hash-by: $remote_addr`.",
        ),
    ),
    ("upstream-hash-by-subset upstream-hash-by-subset-size", Handling::Ignore("Each key has one endpoint.")),
    ("server-alias", Handling::Ignore("Add a rule for each host.")),
    (
        "from-to-www-redirect",
        Handling::Ignore("Add an Ingress for the other host, with `permanent-redirect`."),
    ),
    ("mirror-*", Handling::Ignore("Use an HTTPRoute with a RequestMirror filter.")),
    (
        "custom-http-errors enable-custom-http-errors disable-proxy-intercept-errors default-backend",
        Handling::Ignore("Clients receive the Service's own errors, or 503 if it has no endpoints."),
    ),
    (
        "proxy-cookie-domain proxy-cookie-path proxy-redirect-from proxy-redirect-to",
        Handling::Ignore(
            "Cookies and redirects are forwarded unchanged, so give the application its public URL.",
        ),
    ),
    (
        "client-body-buffer-size proxy-buffer* proxy-busy-buffers-size proxy-max-temp-file-size \
         proxy-request-buffering",
        Handling::Ignore("Bodies are streamed."),
    ),
    ("proxy-next-upstream*", Handling::Ignore("Safe requests are retried at up to two other endpoints.")),
    ("service-upstream", Handling::Ignore("Requests go directly to the Service's endpoints.")),
    (
        "ssl-ciphers ssl-prefer-server-ciphers",
        Handling::Ignore("The gateway offers only AEAD ciphers with forward secrecy."),
    ),
    (
        "enable-access-log enable-rewrite-log enable-opentelemetry opentelemetry-* enable-opentracing \
         opentracing-* enable-influxdb influxdb-*",
        Handling::Ignore("The platform team configures logs and traces for the whole gateway."),
    ),
    (
        "connection-proxy-header proxy-http-version http2-push-preload preserve-trailing-slash relative-redirects \
         use-port-in-redirects websocket-services",
        Handling::Ignore("Remove it."),
    ),
];
