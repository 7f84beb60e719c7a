//! The table of problem types (RFC 9457): status, gRPC status and title of every error that a client can get.
//!
//! The same table generates docs/reference/errors.md.

use http::StatusCode;

/// The gRPC status codes that the gateway sends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum GrpcCode {
    Cancelled = 1,
    InvalidArgument = 3,
    DeadlineExceeded = 4,
    PermissionDenied = 7,
    ResourceExhausted = 8,
    Aborted = 10,
    Unimplemented = 12,
    Internal = 13,
    Unavailable = 14,
    Unauthenticated = 16,
}

impl GrpcCode {
    /// The name in gRPC's documentation, such as `RESOURCE_EXHAUSTED`.
    pub fn name(self) -> String {
        let mut name = String::new();
        for letter in format!("{self:?}").chars() {
            if letter.is_ascii_uppercase() && !name.is_empty() {
                name.push('_');
            }
            name.push(letter.to_ascii_uppercase());
        }
        name
    }
}

struct Definition {
    slug: &'static str,
    status: StatusCode,
    grpc: GrpcCode,
    title: &'static str,
    cause: &'static str,
    remedy: &'static str,
}

/// Declares the enum and its table together, so that no type can lack an entry.
macro_rules! problem_types {
    ($($variant:ident($slug:literal, $status:ident, $grpc:ident) {
        title: $title:literal, cause: $cause:literal, remedy: $remedy:literal,
    })+) => {
        /// A class of errors, identified to clients by `urn:quorumgate:problem:SLUG`.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum ProblemType {
            $($variant),+
        }

        impl ProblemType {
            pub const ALL: &[Self] = &[$(Self::$variant),+];
        }

        static DEFINITIONS: [Definition; ProblemType::ALL.len()] = [$(Definition {
            slug: $slug,
            status: StatusCode::$status,
            grpc: GrpcCode::$grpc,
            title: $title,
            cause: $cause,
            remedy: $remedy,
        }),+];
    };
}

impl ProblemType {
    fn definition(self) -> &'static Definition {
        &DEFINITIONS[self as usize]
    }

    /// Clients and dashboards match on it, so it never changes.
    pub fn slug(self) -> &'static str {
        self.definition().slug
    }

    pub fn status(self) -> StatusCode {
        self.definition().status
    }

    pub fn grpc_code(self) -> GrpcCode {
        self.definition().grpc
    }

    pub fn title(self) -> &'static str {
        self.definition().title
    }

    /// When it occurs, in Markdown.
    pub fn cause(self) -> &'static str {
        self.definition().cause
    }

    /// What the client or the operator should do, in Markdown.
    pub fn remedy(self) -> &'static str {
        self.definition().remedy
    }
}

problem_types! {
    Malformed("malformed", BAD_REQUEST, Internal) {
        title: "Malformed request",
        cause: "The request is invalid, or two HTTP parsers could read it differently. `detail` names the \
            defect.",
        remedy: "Correct the request. Retrying it unchanged fails again.",
    }
    TooManyFields("too-many-fields", REQUEST_HEADER_FIELDS_TOO_LARGE, ResourceExhausted) {
        title: "Too many request headers",
        cause: "An HTTP/2 request has more headers than `limits.headers_max`.",
        remedy: "Send fewer headers, or raise the limit in the node configuration.",
    }
    BodyTooLarge("body-too-large", PAYLOAD_TOO_LARGE, ResourceExhausted) {
        title: "Request body too large",
        cause: "The body exceeds the route's `body_bytes_max`, by default `limits.body_bytes_max`, or 1 MiB \
            for a request that is deduplicated by its `Idempotency-Key`. `detail` gives the limit.",
        remedy: "Send a smaller body, or raise `body_bytes_max`.",
    }
    BodyTooSlow("body-too-slow", REQUEST_TIMEOUT, DeadlineExceeded) {
        title: "Request body timed out",
        cause: "The client paused for longer than `limits.body_idle_timeout`, or sent more slowly than \
            `limits.body_rate_min`.",
        remedy: "Retry on a new connection. For slow uploads, relax these limits.",
    }
    ClientGone("client-gone", REQUEST_TIMEOUT, Cancelled) {
        title: "Request body incomplete",
        cause: "The client closed its connection or stream before the end of the body. It rarely sees this \
            response.",
        remedy: "If it is frequent in the logs, check the clients' timeouts and the load balancer in front \
            of the gateway.",
    }
    NotSupported("not-supported", NOT_IMPLEMENTED, Unimplemented) {
        title: "Not supported by the gateway",
        cause: "The request uses `TRACE`, plain `CONNECT`, `OPTIONS *`, a transfer coding other than \
            `chunked`, an extended `CONNECT` that the route or its upstream does not support, an upgrade \
            or a gRPC call whose body an auth service would have to read, or an \
            `Idempotency-Key` on a gRPC call to a route with `idempotency_keys`. `detail` says which.",
        remedy: "Avoid the feature. For extended `CONNECT`, list the protocol in the route's `upgrades` and \
            use an HTTP/1.1 upstream.",
    }
    ExpectationFailed("expectation-failed", EXPECTATION_FAILED, Unimplemented) {
        title: "Unsupported Expect header",
        cause: "`Expect` has a value other than `100-continue`.",
        remedy: "Remove the header.",
    }
    MisdirectedRequest("misdirected-request", MISDIRECTED_REQUEST, Unavailable) {
        title: "Misdirected request",
        cause: "The host has other certificates than the TLS server name, or a TCP route, or the listener \
            was removed or serves no routes.",
        remedy: "Retry on a new connection. If the node has `http.serves_routes: false`, use HTTPS.",
    }
    ClientCertificate("client-certificate", FORBIDDEN, PermissionDenied) {
        title: "Client certificate required",
        cause: "The client sent no certificate, or one that the host's `client_certificates` do not accept.",
        remedy: "Connect with a valid certificate of the host's CA.",
    }
    NoRoute("no-route", NOT_FOUND, Unimplemented) {
        title: "No matching route",
        cause: "No route matches the request.",
        remedy: "Check the host, the path and the other conditions in the route's `match`.",
    }
    MethodNotAllowed("method-not-allowed", METHOD_NOT_ALLOWED, Unimplemented) {
        title: "Method not allowed",
        cause: "Routes match the host and path, but not the method.",
        remedy: "Use one of the methods in the `Allow` header.",
    }
    VersionGone("version-gone", GONE, Unimplemented) {
        title: "API version retired",
        cause: "The route belongs to an API version that has been retired. `detail` names the version.",
        remedy: "Move to a current version of the API.",
    }
    NoPartition("no-partition", NOT_FOUND, Unimplemented) {
        title: "No upstream for this partition",
        cause: "The route is partitioned, and none of its upstreams serves the request's partition key.",
        remedy: "Check the key in the request, or give the route's `partition` a `default` upstream.",
    }
    NoBackend("no-backend", INTERNAL_SERVER_ERROR, Unavailable) {
        title: "No valid backend",
        cause: "The route responds to some or all requests with `status: 500`.",
        remedy: "On Kubernetes, read the route's `ResolvedRefs` condition.",
    }
    AddressDenied("address-denied", FORBIDDEN, PermissionDenied) {
        title: "Client address not allowed",
        cause: "An `ip_restriction`, of the route or at the top level, excludes the client's IP address. Or it, \
            or `match.sources`, excludes an address that an unlisted proxy reports.",
        remedy: "Connect from an allowed network. Behind a load balancer, check `trusted_proxies`; \
            `quorumgate explain` shows the address that the gateway saw.",
    }
    NoToken("no-token", UNAUTHORIZED, Unauthenticated) {
        title: "Authentication required",
        cause: "The route requires a token, an API key or a client certificate, and the request has none.",
        remedy: "Send a credential where the route expects it, usually in `Authorization: Bearer`.",
    }
    InvalidToken("invalid-token", UNAUTHORIZED, Unauthenticated) {
        title: "Invalid credentials",
        cause: "The credential is malformed, expired, revoked or not valid for this route. The response does \
            not reveal which signature or claim check failed.",
        remedy: "Get a new token or API key. An operator can find the exact reason with `quorumgate \
            explain`.",
    }
    InsufficientScope("insufficient-scope", FORBIDDEN, PermissionDenied) {
        title: "Insufficient scope",
        cause: "The credential is valid, but lacks a scope that the route requires.",
        remedy: "Request the scopes that `WWW-Authenticate` and `detail` list.",
    }
    WrongClaim("wrong-claim", FORBIDDEN, PermissionDenied) {
        title: "Claim value not allowed",
        cause: "A claim of the token has none of the values that the route requires.",
        remedy: "Use a token with one of the values in `detail`.",
    }
    MissingClaim("missing-claim", FORBIDDEN, PermissionDenied) {
        title: "Required claim missing",
        cause: "A quota of the route is keyed by the tenant or by a claim, and the credential has no usable \
            value for it.",
        remedy: "Have the identity provider add the claim, or use an API key that has a tenant.",
    }
    RuleNotMet("rule-not-met", FORBIDDEN, PermissionDenied) {
        title: "Access rule not met",
        cause: "A rule in the route's `require` is false for this request, or could not be evaluated. \
            `detail` names the rule. A rule can have a status of its own, such as 503. The route may also have \
            no quota for the class of the request.",
        remedy: "Send a request that the rule allows. An operator sees the reason with `quorumgate explain`.",
    }
    InvalidValue("invalid-value", BAD_REQUEST, InvalidArgument) {
        title: "Invalid request value",
        cause: "The route computes a quota key, a cost, a header or a path from the request. A part that it \
            needs is missing, repeated or out of range, or the body is not plain JSON.",
        remedy: "Correct the part of the request that `detail` names.",
    }
    TenantSuspended("tenant-suspended", FORBIDDEN, PermissionDenied) {
        title: "Account suspended",
        cause: "The credential is valid, but an operator has suspended its tenant. `detail` is the \
            operator's reason, if one was given. Routes with `usage: true` stay readable.",
        remedy: "Contact the API's provider, who can run `quorumgate tenant resume`. Retrying does not help.",
    }
    NotPermitted("not-permitted", FORBIDDEN, PermissionDenied) {
        title: "Request denied",
        cause: "An auth service of the route responded with 3xx or 4xx. An HTTP client gets that \
            response, with the service's status, instead of a problem document.",
        remedy: "Follow the service's response.",
    }
    LogIn("log-in", FOUND, Unauthenticated) {
        title: "Login required",
        cause: "A browser without a valid session navigated to a route with browser login. It gets a \
            redirect to the identity provider instead of a problem document.",
        remedy: "Log in. The browser then returns to the page that it requested.",
    }
    LoginFailed("login-failed", BAD_GATEWAY, Unavailable) {
        title: "The login failed",
        cause: "The identity provider rejected the gateway's client or request, or did not issue a token \
            that the gateway needs. `detail` has the provider's error code.",
        remedy: "Compare the issuer's `login` settings with the client at the provider. The node's log has \
            the provider's description of the error.",
    }
    ProviderDown("provider-down", SERVICE_UNAVAILABLE, Unavailable) {
        title: "The authentication service is unavailable",
        cause: "The identity provider (token introspection or login) or an auth service failed or \
            timed out.",
        remedy: "Retry after `Retry-After`. Check the service and its network path from the node.",
    }
    WrongCredential("wrong-credential", FORBIDDEN, PermissionDenied) {
        title: "Credential not accepted for this operation",
        cause: "The credential is valid, but meets none of the operation's security requirements.",
        remedy: "Send credentials for the schemes that `detail` lists.",
    }
    UnknownOperation("unknown-operation", NOT_FOUND, Unimplemented) {
        title: "No such operation",
        cause: "The OpenAPI contract of the route has no operation with this path.",
        remedy: "Check the path. If the operation exists, check the contract's `base`.",
    }
    UnsupportedMediaType("unsupported-media-type", UNSUPPORTED_MEDIA_TYPE, InvalidArgument) {
        title: "Unsupported media type",
        cause: "The operation takes no body, or none with this `Content-Type`. Or a JSON or form body is \
            compressed or not UTF-8.",
        remedy: "Send one of the media types that `detail` lists.",
    }
    InvalidRequest("invalid-request", BAD_REQUEST, InvalidArgument) {
        title: "Invalid request",
        cause: "A parameter or the JSON body violates the OpenAPI contract. `errors` lists up to 10 \
            violations, each with `in`, the parameter's `name`, a JSON `pointer` and a `detail`.",
        remedy: "Correct the request. Retrying it unchanged fails again.",
    }
    InvalidLlmRequest("invalid-llm-request", BAD_REQUEST, Internal) {
        title: "Invalid model request",
        cause: "The route's meter cannot bound the cost of the request. Its body is not valid JSON, has a \
            duplicate key or an invalid maximum, is compressed, or starts a background job. `detail` names \
            the defect.",
        remedy: "Correct the request. Nothing was reserved or sent to the provider.",
    }
    UnmeteredEndpoint("unmetered-endpoint", NOT_FOUND, Unimplemented) {
        title: "Endpoint not available",
        cause: "The route meters an LLM API, and the request is for an endpoint whose cost the meter cannot \
            measure.",
        remedy: "Check the SDK's base URL. The operator can add a route for the endpoint.",
    }
    UnknownModel("unknown-model", NOT_FOUND, Unimplemented) {
        title: "Unknown model",
        cause: "The request names a model that is not in `models`, or not among the `models` of the route's \
            meter.",
        remedy: "Use another model, or add this one to the configuration.",
    }
    ModelNotAllowed("model-not-allowed", FORBIDDEN, PermissionDenied) {
        title: "Model not allowed",
        cause: "The `models` of the tenant's plan or of the API key do not include the requested model.",
        remedy: "Use another model, or change the tenant's plan or the key.",
    }
    OverQuota("over-quota", TOO_MANY_REQUESTS, ResourceExhausted) {
        title: "Rate limit exceeded",
        cause: "A token bucket is empty. `violated-policies` names it.",
        remedy: "Retry after `Retry-After`. Use the `RateLimit` header to pace requests.",
    }
    QuotaExhausted("quota-exhausted", TOO_MANY_REQUESTS, ResourceExhausted) {
        title: "Quota exhausted",
        cause: "What is left of a calendar quota or of prepaid credit does not cover the request. \
            `violated-policies` names the quota. The response has `x-should-retry: false`.",
        remedy: "Wait until the period ends, which `Retry-After` gives, or raise the limit with a plan \
            change or `quorumgate quota grant`. There is no `Retry-After` if the next period would not help: \
            for prepaid credit, a limit of 0, or a request that may cost more than the whole limit.",
    }
    QuotaReserved("quota-reserved", TOO_MANY_REQUESTS, ResourceExhausted) {
        title: "Quota reserved by other requests",
        cause: "What is left of a calendar quota is reserved by requests in progress, or held by a node that \
            has not returned it yet. `violated-policies` names the quota.",
        remedy: "Retry after `Retry-After`. A smaller worst-case cost, such as a lower `max_tokens`, fits \
            sooner.",
    }
    ConcurrencyExceeded("concurrency-exceeded", TOO_MANY_REQUESTS, ResourceExhausted) {
        title: "Too many concurrent requests",
        cause: "All slots of a concurrency limit were taken for as long as the request could wait. \
            `violated-policies` names the quota.",
        remedy: "Retry when another request has completed, or after `Retry-After`.",
    }
    ReservationTooLarge("reservation-too-large", BAD_REQUEST, InvalidArgument) {
        title: "Request too large for the rate limit",
        cause: "The worst-case cost of the request is more than a token bucket can admit at once. \
            `violated-policies` names the quota, and `detail` gives both amounts.",
        remedy: "Send a shorter prompt or a lower `max_tokens`, or raise the quota's `burst`.",
    }
    SlotExpired("slot-expired", SERVICE_UNAVAILABLE, Unavailable) {
        title: "The concurrency slot expired",
        cause: "The node lost contact with the leader while the request held a concurrency slot, and \
            cancelled it. The upstream may have executed the request.",
        remedy: "Retry if the request is idempotent, ideally through another node; see [concurrency \
            limits](../guides/concurrency-limits.md).",
    }
    TooManyKeys("too-many-keys", TOO_MANY_REQUESTS, ResourceExhausted) {
        title: "Too many rate limit keys",
        cause: "The request needs a new bucket or account, and the ledger has no room for one. \
            `violated-policies` names the quota. Existing buckets keep working.",
        remedy: "Retry after `Retry-After`. A bucket is dropped once it has refilled; see \
            [capacity](../operate/capacity.md).",
    }
    QuotaUndecided("quota-undecided", SERVICE_UNAVAILABLE, Unavailable) {
        title: "The rate limit could not be checked in time",
        cause: "The node had no tokens, budget or slot for a quota and got no decision from the leader in \
            time, or the last tokens are with a node that has failed. Without a quorum, the quota fails \
            closed or the node's local share is used up. `undecided-policies` names the quota.",
        remedy: "Retry after `Retry-After`. If it persists, run `quorumgate cluster status`; see [quorum \
            loss](../operate/quorum-loss.md).",
    }
    RequestInProgress("request-under-way", CONFLICT, Aborted) {
        title: "Request already in progress",
        cause: "An earlier request with the same `Idempotency-Key` has not completed yet.",
        remedy: "Retry with the same key after `Retry-After` to get its response.",
    }
    IdempotencyKeyReused("idempotency-key-reused", UNPROCESSABLE_ENTITY, Aborted) {
        title: "Idempotency-Key reused",
        cause: "The `Idempotency-Key` was already used with a different method, target or body, or by an \
            anonymous caller with different cookies.",
        remedy: "Use a new key for a new request, and repeat a retry exactly.",
    }
    OutcomeUnknown("outcome-unknown", CONFLICT, Aborted) {
        title: "Request outcome unknown",
        cause: "A request with this `Idempotency-Key` was sent to the upstream, but no response was stored: \
            a node or the upstream failed, or a long response is still streaming. Or it had other \
            credentials, which the gateway does not verify. It is not sent again.",
        remedy: "Check with the service whether it took effect. If it did not, send it with a new key.",
    }
    ResponseNotStored("answer-not-kept", CONFLICT, Aborted) {
        title: "Original response not stored",
        cause: "The request with this `Idempotency-Key` was executed, but its response was too large to \
            store for replay.",
        remedy: "Do not repeat the request. Fetch its result from the service.",
    }
    IdempotencyUndecided("idempotency-undecided", SERVICE_UNAVAILABLE, Unavailable) {
        title: "The Idempotency-Key could not be checked in time",
        cause: "The cluster could not record the key in time. A proxied request was not sent. A report to the \
            quota service may have been billed, and a repeat is not billed again.",
        remedy: "Retry with the same key after `Retry-After`. If it persists, run `quorumgate cluster \
            status`.",
    }
    TooManyIdempotencyKeys("too-many-idempotency-keys", TOO_MANY_REQUESTS, Aborted) {
        title: "Too many idempotency keys",
        cause: "The caller's tenant has used up its share of the idempotency store. The request was not \
            sent.",
        remedy: "Wait for records to expire, run `quorumgate idempotency purge`, or shorten the route's \
            `keep_for`.",
    }
    NoEndpoints("no-endpoints", SERVICE_UNAVAILABLE, Unavailable) {
        title: "The upstream service has no endpoints",
        cause: "The upstream's endpoint set is empty or does not exist.",
        remedy: "Check `quorumgate endpoint-set list`, and that the Service has ready pods.",
    }
    UpstreamUnreachable("upstream-unreachable", BAD_GATEWAY, Unavailable) {
        title: "The upstream service is unreachable",
        cause: "The gateway could not connect to an endpoint of the upstream.",
        remedy: "Check the endpoints with `quorumgate upstreams`. The log has the connection or TLS error.",
    }
    UpstreamBroken("upstream-broken", BAD_GATEWAY, Unavailable) {
        title: "The upstream service sent no valid response",
        cause: "The connection failed before the response head, or the response was not valid HTTP. The \
            upstream may have executed the request.",
        remedy: "Retry if the request is idempotent. The log has the endpoint and the error.",
    }
    InvalidResponseValue("invalid-response-value", BAD_GATEWAY, Internal) {
        title: "A response header could not be computed",
        cause: "The route computes a header from the upstream's response, and the expression failed. The \
            upstream has executed the request.",
        remedy: "An operator sees the reason with `quorumgate explain`. Give the value a default with `orValue`.",
    }
    UpstreamSlow("upstream-slow", GATEWAY_TIMEOUT, DeadlineExceeded) {
        title: "The upstream service timed out",
        cause: "The response head did not arrive within the route's `timeout`, the upstream's \
            `response_timeout` or the call's `grpc-timeout`. The upstream may have executed the request.",
        remedy: "Retry if the request is idempotent. Check the upstream's latency, or raise the timeout.",
    }
    Overloaded("overloaded", SERVICE_UNAVAILABLE, Unavailable) {
        title: "The gateway is overloaded",
        cause: "A capacity limit is reached: an upstream's `connections_max` and its queue, its adaptive \
            concurrency limit, the node's quota keys or waiters, or the idempotency store.",
        remedy: "Retry after `Retry-After`. The log names the limit; see [capacity](../operate/capacity.md).",
    }
    CallerDenied("caller-denied", FORBIDDEN, Unauthenticated) {
        title: "The caller of the quota service is not authenticated",
        cause: "A call to the [quota service](../guides/quota-service.md) has none of the node's \
            `quota_service.tokens`, or comes from outside `allow`.",
        remedy: "Have the proxy or the application send one in the `quorumgate-token` header, or allow its \
            network.",
    }
    UnknownQuota("unknown-quota", BAD_REQUEST, InvalidArgument) {
        title: "Unknown quota",
        cause: "A call to the quota service names a quota that is not in the gateway configuration.",
        remedy: "Correct the name in `detail`, or apply a configuration that has the quota.",
    }
    InvalidQuotaKey("invalid-quota-key", BAD_REQUEST, InvalidArgument) {
        title: "Invalid quota key",
        cause: "A call to the quota service lacks a part of the quota's key, or has a surplus or invalid \
            one.",
        remedy: "Send exactly the [parts of the key](../guides/quota-service.md#keys). `detail` names the \
            wrong one.",
    }
    InvalidCheck("invalid-check", BAD_REQUEST, InvalidArgument) {
        title: "Invalid call to the quota service",
        cause: "The message is malformed, a cost is invalid, or a forward auth call lacks an `X-Forwarded-*` \
            header.",
        remedy: "Correct what `detail` names. The [guide](../guides/quota-service.md) has a recipe for each \
            proxy.",
    }
    NeedsProxying("needs-proxying", NOT_IMPLEMENTED, Unimplemented) {
        title: "Not supported by the quota service",
        cause: "The quota or the route needs more than a request's headers, such as a concurrency limit, a \
            late cost or a meter.",
        remedy: "Proxy these requests through the gateway, or use a quota with a cost that is known up \
            front.",
    }
    ReportUnconfirmed("report-unconfirmed", CONFLICT, Aborted) {
        title: "The report was not confirmed in time",
        cause: "The node has recorded a report without an `Idempotency-Key`, and has then lost its quorum. It \
            bills the cost when the quorum returns, unless it crashes first.",
        remedy: "Do not repeat the report, which could bill it twice. Send reports with an `Idempotency-Key`, \
            so that a repeat is always safe.",
    }
    NoConfiguration("no-configuration", SERVICE_UNAVAILABLE, Unavailable) {
        title: "The gateway has no configuration yet",
        cause: "The node has not received a gateway configuration.",
        remedy: "Run `quorumgate apply`, or wait until the node has joined its cluster.",
    }
    IncompleteConfiguration("incomplete-configuration", SERVICE_UNAVAILABLE, Unavailable) {
        title: "This gateway node cannot serve the request",
        cause: "The request needs a part of the configuration that this node cannot use, such as a secret \
            file that is missing there.",
        remedy: "Retry, ideally through another node. `quorumgate cluster status` or `quorumgate explain` \
            shows the node's problem.",
    }
    StaleView("stale-view", SERVICE_UNAVAILABLE, Unavailable) {
        title: "The gateway has lost contact with its cluster",
        cause: "The node has no current view lease, so it may have missed a revocation or a configuration \
            change.",
        remedy: "Retry, ideally through another node; see [quorum loss](../operate/quorum-loss.md).",
    }
    Internal("internal", INTERNAL_SERVER_ERROR, Internal) {
        title: "Internal gateway error",
        cause: "A bug in the gateway.",
        remedy: "Report it, with the log line that has the response's `request_id`.",
    }
}
