//! The annotations of ingress-nginx that are not translated.
//!
//! A protection that the gateway cannot apply keeps its Ingress from being served. A name that ingress-nginx
//! does not know has never had an effect, so it causes only a warning, unless it looks like a protection that
//! its author relies on.

use config::reader::nearest;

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

/// The annotations whose misspellings fail closed.
const PROTECTIONS: &str = "auth-type auth-secret auth-url auth-tls-secret auth-tls-match-cn \
    allowlist-source-range whitelist-source-range denylist-source-range limit-rps limit-rpm \
    limit-connections force-ssl-redirect ssl-passthrough configuration-snippet server-snippet \
    enable-modsecurity";
/// Parts of the names of protections in any controller, without `-`, `_` and `.`.
const PROTECTION_WORDS: &str = "auth jwt oidc saml ldap passw allowlist whitelist denylist blacklist \
    blocklist cidr sourcerange allowip allowedip denyip ratelimit limitr limitconn snippet waf modsec \
    appprotect middlewares plugins policies clientca clientcert mtls verifyclient tlsoptions configbackend";

const UNKNOWN: &str = "ingress-nginx has no such annotation. Check its spelling, or remove it.";
const UNKNOWN_PROTECTION: &str = "It looks like a protection, but ingress-nginx has no such annotation. \
    Check its spelling and its prefix `nginx.ingress.kubernetes.io/`, or remove it.";
pub(super) const BACKEND_TLS: &str =
    "Write `backend-protocol` with HTTP, HTTPS, GRPC or GRPCS, and use a port with that protocol.";
pub(super) const SNIPPET: &str = "Only the snippets of ingress-nginx that consist of `more_set_headers`, \
    `add_header`, `proxy_set_header`, `return`, and `location` with `deny all` or `return` are translated. \
    Write other rules as annotations, or as an HTTPRoute with a RoutePolicy. An HTTPRoute does not inherit \
    the protections of this Ingress.";

/// `name` has no prefix. A `*` in the lists stands for any suffix.
pub(super) fn classify(name: &str, value: &str) -> Handling {
    let is_listed = |names: &str| {
        let mut names = names.split_whitespace();
        names.any(|listed| listed.strip_suffix('*').map_or(listed == name, |prefix| name.starts_with(prefix)))
    };
    let is_redundant = match value {
        // Charts render an unset value in this way.
        "" => true,
        "false" | "off" => is_listed(
            "enable-modsecurity enable-owasp-core-rules enable-global-auth ssl-passthrough \
             auth-tls-verify-client proxy-buffering proxy-request-buffering session-cookie-change-on-failure \
             from-to-www-redirect",
        ),
        "1.1" => name == "proxy-http-version",
        "true" => name == "preserve-trailing-slash",
        "persistent" | "sticky" => is_listed("affinity-mode affinity-canary-behavior"),
        _ => false,
    };
    if is_redundant {
        return Handling::Redundant;
    }
    let found = CATALOG.iter().find(|(names, _)| is_listed(names));
    found.map_or_else(|| classify_unknown(name, value), |(_, handling)| *handling)
}

/// For an annotation with the prefix of another controller, or with a misspelled prefix.
pub(super) fn classify_foreign(prefix: &str, name: &str, value: &str) -> Handling {
    // Pomerium authenticates every route by default.
    if prefix.ends_with("pomerium.io") {
        return Handling::ClosePaths(UNKNOWN_PROTECTION);
    }
    match classify(name, value) {
        Handling::Ignore(_) => {
            Handling::Ignore("Only annotations with the prefix `nginx.ingress.kubernetes.io/` apply.")
        }
        handling => handling,
    }
}

fn classify_unknown(name: &str, value: &str) -> Handling {
    let letters = name.to_ascii_lowercase().replace(['-', '_', '.'], "");
    let is_protection = PROTECTION_WORDS.split_whitespace().any(|word| letters.contains(word))
        || nearest(name, PROTECTIONS.split_whitespace()).is_some();

    if !is_protection || matches!(value, "false" | "off") {
        Handling::Ignore(UNKNOWN)
    } else if letters.contains("authtls") {
        Handling::CloseHosts(UNKNOWN_PROTECTION)
    } else {
        Handling::ClosePaths(UNKNOWN_PROTECTION)
    }
}

/// The first entry that lists a name applies.
const CATALOG: &[(&str, Handling)] = &[
    // Harmless, although they resemble a protection or a later entry.
    (
        "limit-req-status-code limit-conn-status-code proxy-real-ip-cidr proxy-ssl-session-reuse \
         session-cookie-hash",
        Handling::Ignore(UNKNOWN),
    ),
    (
        "auth-tls-error-page",
        Handling::Ignore("A client without a valid certificate gets 403, or its handshake fails."),
    ),
    ("auth-tls-verify-client auth-tls-match-cn", Handling::CloseHosts("Name the CA in `auth-tls-secret`.")),
    (
        "auth-tls-verify-depth auth-tls-pass-certificate-to-upstream",
        Handling::Ignore("It needs `auth-tls-secret`."),
    ),
    ("server-snippet server-snippets", Handling::CloseHosts(SNIPPET)),
    (
        "ssl-passthrough",
        Handling::CloseHosts(
            "Remove it, and terminate TLS with `spec.tls` and `backend-protocol: HTTPS`. Or let the platform \
             team set `controller.sslPassthrough: true`.",
        ),
    ),
    ("configuration-snippet stream-snippet location-snippets", Handling::ClosePaths(SNIPPET)),
    (
        "auth-signin auth-snippet enable-global-auth",
        Handling::ClosePaths("It needs a valid `auth-url`. The ConfigMap of ingress-nginx is not read."),
    ),
    (
        "auth-method auth-response-headers auth-request-redirect auth-signin-redirect-param \
         auth-proxy-set-headers",
        Handling::Ignore("It needs `auth-url`."),
    ),
    ("auth-cache-key auth-cache-duration", Handling::Ignore("The service is called for every request.")),
    ("auth-keepalive* auth-always-set-cookie", Handling::Redundant),
    (
        "global-rate-limit*",
        Handling::ClosePaths("Write `limit-rps` or `limit-rpm`, which apply across all nodes."),
    ),
    ("limit-rate limit-rate-after", Handling::Ignore("The bandwidth of responses is not limited.")),
    (
        "secure-backends grpc-backend",
        Handling::Ignore("ingress-nginx has replaced it with `backend-protocol`."),
    ),
    (
        "secure-verify-ca-secret",
        Handling::ClosePaths("Name the CA in `proxy-ssl-secret`, and write `proxy-ssl-verify: \"on\"`."),
    ),
    (
        "enable-modsecurity enable-owasp-core-rules modsecurity-* lua-resty-waf*",
        Handling::ClosePaths(
            "Run a web application firewall in front of the gateway or the Service, then remove it.",
        ),
    ),
    (
        "custom-headers",
        Handling::ClosePaths(
            "Use an HTTPRoute with a ResponseHeaderModifier filter, and a RoutePolicy for any access rules.",
        ),
    ),
    (
        "proxy-ssl-ciphers proxy-ssl-protocols proxy-ssl-verify-depth",
        Handling::Ignore("Services are reached with TLS 1.2 or 1.3, and may send intermediate certificates."),
    ),
    ("proxy-ssl-* fastcgi-* ssl-services", Handling::ClosePaths(BACKEND_TLS)),
    (
        "affinity-mode affinity-canary-behavior session-cookie-change-on-failure",
        Handling::Ignore("A session stays with its pod until that is ejected or removed."),
    ),
    ("session-cookie-conditional-samesite-none", Handling::Ignore("All browsers get the same cookie.")),
    ("session-cookie-*", Handling::Ignore("It needs `affinity: cookie`.")),
    ("upstream-hash-by-subset upstream-hash-by-subset-size", Handling::Ignore("Each key has one endpoint.")),
    (
        "from-to-www-redirect",
        Handling::Ignore("Add an Ingress for the other host, with `permanent-redirect`."),
    ),
    (
        "mirror-*",
        Handling::Ignore(
            "Use an HTTPRoute with a RequestMirror filter, and a RoutePolicy for any access rules.",
        ),
    ),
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
        "client-body-buffer-size proxy-buffer* proxy-busy-buffers-size proxy-max-temp-file-size",
        Handling::Ignore("Bodies are streamed, except for requests with `proxy-request-buffering: on`."),
    ),
    ("proxy-next-upstream*", Handling::Ignore("Safe requests are retried at up to two other endpoints.")),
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
        "connection-proxy-header proxy-http-version http2-push-preload preserve-trailing-slash \
         relative-redirects use-port-in-redirects websocket-services",
        Handling::Ignore("Remove it."),
    ),
];
