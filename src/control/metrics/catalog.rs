//! The name, type, labels and meaning of every metric. `docs/reference/metrics.md` is generated from this
//! catalog.
//!
//! Names and labels are released: scrapers, dashboards and alert rules depend on them.

use prometheus_client::metrics::MetricType;

#[derive(Debug)]
pub(super) struct Metric {
    /// As exported, including the `_total` suffix of a counter.
    pub(super) name: &'static str,
    pub(super) kind: MetricType,
    pub(super) labels: &'static [&'static str],
    pub(super) help: &'static str,
}

/// Declares a constant for each metric, and `SECTIONS` for the reference page. The optional second string of
/// an entry is Markdown that appears only on that page.
macro_rules! catalog {
    ($($title:literal {
        $($constant:ident: $kind:ident $name:literal $labels:tt $help:literal $($notes:literal)?;)*
    })*) => {
        $($(
            pub(super) const $constant: Metric =
                Metric { name: $name, kind: MetricType::$kind, labels: &$labels, help: $help };
        )*)*

        #[cfg(test)]
        pub(super) const SECTIONS: &[(&str, &[(Metric, &str)])] =
            &[$(($title, &[$(($constant, concat!($($notes)?))),*])),*];
    };
}

catalog! {
    "Requests" {
        REQUESTS_RECEIVED: Counter "quorumgate_requests_received_total" []
            "Requests whose headers were received in full.";
        REQUESTS_ADMITTED: Counter "quorumgate_requests_admitted_total" []
            "Requests that passed all rate limits and were forwarded or served by their route.";
        RESPONSES: Counter "quorumgate_requests_answered_total" ["route", "class", "refusal"]
            "Responses by route, status class and rejection reason."
            "`class` is `1xx` to `5xx`. `refusal` is the problem type if the gateway rejected the \
            request, otherwise empty. `route` is empty if no route matched.";
        REQUEST_DURATION: Histogram "http_server_request_duration_seconds"
            ["http_request_method", "http_response_status_code", "http_route", "error_type"]
            "Time from the request headers to the response headers."
            "Named after the OpenTelemetry convention. `error_type` is the problem type, the reason why the \
             response was cut short (`upstream-cut`, `client-left`, `revoked`, `slot-expired`), `maintenance` \
             for a route's own 503 with a body, or a 5xx status. Each worker thread tracks 1,000 label sets. \
             Further ones are counted with an empty route, the method `_OTHER` and the status rounded down to \
             a multiple of 100. Buckets: 1 ms to 10 s.";
        UPSTREAM_DURATION: Histogram "quorumgate_upstream_duration_seconds" []
            "Time from forwarding a request until the upstream's response headers arrive or the gateway \
            gives up."
            "Buckets: 50 µs to 30 s.";
        ADDED_DURATION: Histogram "quorumgate_added_duration_seconds" []
            "Latency added by the gateway: the request duration minus the time spent waiting for the \
            upstream."
            "Buckets: 50 µs to 30 s.";
        SPLIT_RESPONSES: Counter "quorumgate_split_requests_answered_total" ["route", "upstream", "class"]
            "Responses on routes with several upstreams, by selected upstream and status class.";
        VERSION_REQUESTS: Counter "quorumgate_version_requests_total" ["route", "version"]
            "Admitted requests by API version, on routes that have one.";
        CACHE_REQUESTS: Counter "quorumgate_cache_requests_total" ["route", "result"]
            "Admitted requests on routes with `cache`, by result."
            "`result` is `hit`, `miss`, `revalidated`, `stale` or `bypass`.";
        IGNORED_CREDENTIALS: Counter "quorumgate_ignored_credentials_total" ["route"]
            "Invalid credentials that `ignore_invalid` has removed from requests.";
        MIRRORED_REQUESTS: Counter "quorumgate_mirrored_requests_total" ["route", "outcome"]
            "Mirrored requests by outcome."
            "`outcome` is the status class of the mirror's response, or `busy`, `too-large`, \
            `incomplete`, `failed` or `slow`.";
    }

    "Connections" {
        WORKER_LAG: Gauge "quorumgate_worker_lag_seconds" ["worker"]
            "How long work that is ready waits for a worker thread."
            "The duration of a turn of its event loop, or the time that a request has waited for the worker. \
             A peak is kept for one second.";
        WORKER_OVERLOADED: Gauge "quorumgate_worker_overloaded" ["worker"]
            "1 if a worker thread has been behind its work for 10 s, otherwise 0.";
        CONNECTIONS: Gauge "quorumgate_connections" []
            "Open client connections.";
        CONNECTIONS_OPENED: Counter "quorumgate_connections_opened_total" []
            "Accepted client connections.";
        CONNECTIONS_REFUSED: Counter "quorumgate_connections_refused_total" []
            "Client connections closed immediately because the connection limit was reached.";
        CONNECTIONS_FAILED: Counter "quorumgate_connections_failed_total" ["reason"]
            "Client connections closed before their first request, or evicted, by reason."
            "`reason` is `tls-handshake`, `tls-handshake-late`, `tls-handshake-displaced`, \
            `plaintext-on-a-tls-port`, `tls-on-a-plain-port`, `http2-without-settings`, \
            `http2-without-preface`, `proxy-header`, `proxy-header-late`, `no-tcp-route` or `evicted`.";
        TUNNELS: Gauge "quorumgate_tunnels" []
            "Open tunnels: WebSockets and other upgraded connections.";
        TUNNELS_OPENED: Counter "quorumgate_tunnels_opened_total" []
            "Tunnels opened.";
        TUNNEL_BYTES: Counter "quorumgate_tunnel_bytes_total" ["from"]
            "Bytes transferred through tunnels, by sender. Counted when a tunnel closes."
            "`from` is `client` or `upstream`.";
        TCP_CONNECTIONS: Gauge "quorumgate_tcp_connections" ["route"]
            "Open connections of a TCP route.";
        TCP_CONNECTIONS_CLOSED: Counter "quorumgate_tcp_connections_closed_total" ["route", "reason"]
            "Closed and rejected connections of a TCP route."
            "`reason` is empty if both sides have closed the connection. Otherwise it is that of the access log.";
        TCP_BYTES: Counter "quorumgate_tcp_bytes_total" ["route", "from"]
            "Bytes transferred by a TCP route, by sender. Counted when a connection closes."
            "`from` is `client` or `upstream`.";
    }

    "SLOs" {
        SLO_REQUESTS: Counter "quorumgate_objective_requests_total" ["route", "objective"]
            "Requests that count toward an SLO of their route."
            "`objective` is `availability` or `latency`.";
        SLO_MISSED: Counter "quorumgate_objective_missed_total" ["route", "objective"]
            "Requests that missed an SLO of their route.";
        SLO_ERROR_BUDGET: Gauge "quorumgate_objective_allowed_share" ["route", "objective"]
            "Error budget: the fraction of requests that may miss an SLO.";
    }

    "Rate limits" {
        QUOTA_DECISIONS: Counter "quorumgate_quota_decisions_total" ["quota", "decision"]
            "Decisions made by this node, for quotas of all kinds."
            "`decision` is `admitted`, `refused` (limit exceeded), `undecided` (no leader responded in \
            time) or `turned-away` (the ledger has no room for another key).";
        QUOTA_REJECTIONS: Counter "quorumgate_quota_rejections_total" ["quota", "reason"]
            "Requests that this node rejected because a limit was reached."
            "`reason` is the problem type: `over-quota`, `quota-exhausted`, `quota-reserved` or \
            `concurrency-exceeded`.";
        QUOTA_SHADOW_REJECTIONS: Counter "quorumgate_quota_shadow_rejections_total" ["quota"]
            "Requests that a quota would have rejected, had it not been in shadow mode.";
        QUOTA_LOCAL_SHARE: Counter "quorumgate_quota_local_share_total" ["quota"]
            "Requests admitted from this node's local share while no leader was reachable.";
        QUOTA_WAITS: Counter "quorumgate_quota_waits_total" ["quota"]
            "Requests that waited for the cluster before this node could decide on them, for quotas of all \
             kinds."
            "A request counts once for each quota that it lacked, whether or not it was admitted. A round \
             trip for the leader's approval is not counted.";
        QUOTA_WAIT_DURATION: Histogram "quorumgate_quota_wait_seconds" ["quota"]
            "Time that requests waited for the cluster."
            "Requests that did not wait are not included.";
        LEASE_CELLS: Gauge "quorumgate_lease_cells" []
            "Quota keys tracked by this node.";
        LEASE_TOKENS: Gauge "quorumgate_lease_tokens" []
            "Tokens held in unexpired leases on this node.";
        WAITERS: Gauge "quorumgate_waiters" []
            "Requests waiting for tokens.";
        LEASE_REQUESTS: Counter "quorumgate_lease_asks_total" []
            "Batches of lease requests sent to the leader.";
        LEASE_PUSHES: Counter "quorumgate_lease_pushes_total" []
            "Unsolicited messages from the leader, such as token recalls.";
        LEDGER_SILENT: Gauge "quorumgate_ledger_silent_seconds" []
            "Time since the oldest lease request that no leader has responded to, or 0 if there is none.";
        LEDGER_BUCKETS: Gauge "quorumgate_ledger_buckets" []
            "Token buckets in the cluster's ledger.";
        LEDGER_SESSIONS: Gauge "quorumgate_ledger_sessions" []
            "Gateway sessions registered with the ledger.";
    }

    "Calendar quotas and concurrency limits" {
        QUOTA_SETTLED: Counter "quorumgate_quota_settled_total" ["quota", "unit", "part"]
            "Amounts that this node has settled in a calendar quota."
            "`part` is `billed` or `lost`. What a crash loses appears only in \
             `quorumgate_quota_period_amount`.";
        QUOTA_PERIOD_WAIVED: Gauge "quorumgate_quota_period_waived" ["quota", "unit"]
            "Lost reservations of the current periods that do not count against their limits, in the whole \
             cluster."
            "An upstream or a node failed during these requests. The upstream may still charge for them.";
        QUOTA_COST_ERRORS: Counter "quorumgate_quota_cost_errors_total" ["quota", "reason"]
            "Requests whose cost the upstream did not report. Their reservations are lost."
            "`reason` is `missing` or `invalid`.";
        QUOTA_SLOTS: Gauge "quorumgate_quota_slots_in_use" ["quota"]
            "Requests in progress on this node that hold a slot of a concurrency limit.";
        ACCOUNT_REPORTS: Counter "quorumgate_account_reports_total" []
            "Usage reports sent to the leader.";
        QUOTA_PERIOD_AMOUNT: Gauge "quorumgate_quota_period_amount" ["quota", "unit", "part"]
            "Sum over all keys of a calendar quota in their current periods, in the whole cluster."
            "`part` is `used`, `overage`, `lost` or `granted`. Every node exports the same sums, and updates \
            them at least once per minute. Bill from `quorumgate usage`, not from metrics.";
        QUOTA_PERIOD_KEYS: Gauge "quorumgate_quota_period_keys" ["quota", "state"]
            "Keys of a calendar quota with usage in their current periods, in the whole cluster."
            "`state` is `available` or `exhausted`. Updated like `quorumgate_quota_period_amount`.";
        QUOTA_PERIOD_OPEN: Gauge "quorumgate_quota_period_open_seconds" ["cause"]
            "Time since the end of the oldest quota period that is not final, in whole minutes."
            "`cause` is `node` (a node has not reported the period) or `request` (a key has a request in \
            progress). Updated like `quorumgate_quota_period_amount`.";
    }

    "Language models" {
        MODEL_TOKENS: Histogram "gen_ai_client_token_usage"
            ["route", "gen_ai_operation_name", "gen_ai_provider_name", "gen_ai_request_model",
             "gen_ai_token_type"]
            "Tokens per metered request, as the provider reported them."
            "Named after the OpenTelemetry convention. `gen_ai_token_type` is `input`, which includes cached \
            tokens, or `output`. Each worker thread tracks 200 pairs of route and model. Further ones are \
            counted with both labels empty.";
        MODEL_DURATION: Histogram "gen_ai_client_operation_duration_seconds"
            ["route", "gen_ai_operation_name", "gen_ai_provider_name", "gen_ai_request_model", "error_type"]
            "Time from the admission of a metered request to the end of its response."
            "Named after the OpenTelemetry convention. `error_type` is the problem type, the reason why \
            the response was cut short, `4xx`, `5xx` or `usage-missing`. Buckets: 10 ms to 82 s.";
        MODEL_CACHED_TOKENS: Counter "quorumgate_model_cached_tokens_total"
            ["route", "gen_ai_operation_name", "gen_ai_provider_name", "gen_ai_request_model"]
            "Input tokens that the provider read from its prompt cache.";
        MODEL_UNPRICED_TOOL_CALLS: Counter "quorumgate_model_unpriced_tool_calls_total"
            ["route", "gen_ai_operation_name", "gen_ai_provider_name", "gen_ai_request_model", "tool"]
            "Calls of a provider's tool that were not billed, because the model has no price for it.";
        MODEL_COST: Counter "quorumgate_model_cost_total"
            ["route", "gen_ai_operation_name", "gen_ai_provider_name", "gen_ai_request_model"]
            "Cost of the reported tokens, in the currency of the model's prices."
            "For billing, use `quorumgate usage`, which is exact.";
    }

    "Contracts" {
        OPERATION_REQUESTS: Counter "quorumgate_operation_requests_total" ["contract", "operation", "class"]
            "Requests that reached validation, by `operationId` and status class."
            "`operation` is empty for a request that matches none.";
        CONTRACT_VIOLATIONS: Counter "quorumgate_contract_violations_total"
            ["contract", "operation", "reason", "mode"]
            "Requests that violate their contract, by problem type."
            "Those with the mode `report` were forwarded.";
        TENANT_CONTRACT_VIOLATIONS: Gauge "quorumgate_tenant_contract_violations"
            ["contract", "operation", "tenant"]
            "Contract violations since the node started, for the 100 pairs of operation and tenant with the \
             most."
            "The health listener exports it only if `health.tenant_metrics` is set.";
    }

    "Tenants" {
        TENANT_REQUESTS: Gauge "quorumgate_tenant_requests" ["tenant"]
            "Requests in the last 5 to 10 minutes, for the busiest tenants."
            "Per-tenant metric series exist for the top 20 tenants. All others are summed as `(others)`, \
            and an empty `tenant` counts requests without one. With thousands of tenants, counts may be \
            slightly too high. The health listener exports only `(others)` unless \
            `health.tenant_metrics` is set.";
        TENANT_RATE_LIMITED: Gauge "quorumgate_tenant_refused" ["tenant"]
            "Responses with status 429 in the last 5 to 10 minutes, for the most rate-limited tenants."
            "Limited in the same way as `quorumgate_tenant_requests`.";
        TENANT_SHADOW_REJECTIONS: Gauge "quorumgate_tenant_shadow_rejections" ["quota", "tenant"]
            "Requests that a quota in shadow mode would have rejected in the last 5 to 10 minutes, by tenant."
            "Limited in the same way as `quorumgate_tenant_requests`, for up to 16 quotas.";
    }

    "Upstream endpoints" {
        ENDPOINT_UP: Gauge "quorumgate_endpoint_up" ["upstream", "endpoint"]
            "1 if the endpoint is eligible for traffic, 0 if it is ejected, unhealthy or drained."
            "Each endpoint metric has at most 1,000 series. `GET /v1/upstreams` lists every endpoint.";
        ENDPOINT_EJECTED: Counter "quorumgate_endpoint_ejected_seconds_total" ["upstream", "endpoint"]
            "Time for which the endpoint has been ejected.";
        ENDPOINT_IN_FLIGHT: Gauge "quorumgate_endpoint_requests_in_flight" ["upstream", "endpoint"]
            "Requests in flight to the endpoint.";
        ENDPOINT_REQUESTS: Counter "quorumgate_endpoint_requests_total" ["upstream", "endpoint"]
            "Completed requests to the endpoint.";
        ENDPOINT_FAILURES: Counter "quorumgate_endpoint_failures_total" ["upstream", "endpoint"]
            "Failed requests to the endpoint: 5xx responses, timeouts and connection errors.";
        ENDPOINT_LATENCY: Gauge "quorumgate_endpoint_latency_microseconds" ["upstream", "endpoint"]
            "Typical time until the endpoint's response headers arrive.";
    }

    "Cluster" {
        RAFT_TERM: Gauge "quorumgate_raft_term" []
            "Current Raft term.";
        RAFT_IS_LEADER: Gauge "quorumgate_raft_is_leader" []
            "1 if this node is the leader and has a quorum.";
        RAFT_IS_VOTER: Gauge "quorumgate_raft_is_voter" []
            "1 if this node is a voter.";
        RAFT_HAS_LEADER: Gauge "quorumgate_raft_has_leader" []
            "1 if this node knows a leader that a majority has confirmed in the last 2.5 s.";
        RAFT_APPLIED_INDEX: Gauge "quorumgate_raft_applied_index" []
            "Index of the last applied Raft log entry.";
        LOG_ENTRIES: Gauge "quorumgate_log_entries" []
            "Entries in this node's Raft log.";
        LOG_WRITE_DURATION: Histogram "quorumgate_log_write_duration_seconds" []
            "Time to write a batch to this node's Raft log, including fsync."
            "A request that needs a new lease waits for a write on a majority of the voters. Buckets: 1 ms \
             to 10 s.";
        LOG_WRITE_PENDING: Gauge "quorumgate_log_write_pending_seconds" []
            "How long the Raft log write in progress has taken, or 0."
            "It keeps rising while an fsync hangs.";
        LOG_APPLY_MAX: Gauge "quorumgate_log_apply_max_seconds" []
            "The longest time that this node took to apply one Raft log entry in the last 5 minutes."
            "Heartbeats and new leases wait meanwhile. From 100 ms, a warning names the kind of entry.";
        DISK_FREE: Gauge "quorumgate_disk_free_bytes" []
            "Free space on the file system of the data directory.";
        MEMORY_LIMIT: Gauge "quorumgate_memory_limit_bytes" []
            "The memory limit of this node's container, or else the machine's memory.";
        MEMORY_NEEDED: Gauge "quorumgate_memory_needed_bytes" ["state"]
            "Estimated memory that this node needs while it receives a snapshot."
            "`state` is `current`, or `projected` for the time when all kept periods have filled.";
        CLOCK_SKEW: Gauge "quorumgate_clock_skew_seconds" []
            "How far this node's clock is ahead of a majority of the voters; negative if it is behind."
            "Accurate to about 2 s. Absent without a quorum.";
        CALENDAR_AHEAD: Gauge "quorumgate_calendar_ahead_seconds" []
            "How far the quota calendar is ahead of the voters' clocks, or 0."
            "Absent without a quorum.";
        MEMBERS: Gauge "quorumgate_members" []
            "Cluster members, including learners.";
        VOTERS: Gauge "quorumgate_voters" []
            "Voting cluster members.";
        MEMBERSHIP_OPERATION: Gauge "quorumgate_membership_operation" []
            "1 while a membership change is in progress.";
        VIEW_AGE: Gauge "quorumgate_view_age_seconds" []
            "Time since a leader last confirmed this node's view. A confirmation is valid for 5 s."
            "Absent until the first confirmation.";
        CERTIFICATE_EXPIRES: Gauge "quorumgate_certificate_expires_seconds" []
            "Time until this node's cluster certificate expires, or 0 if it has expired.";
        STORED_CERTIFICATES: Gauge "quorumgate_stored_certificates" []
            "Certificates that operators have added or ACME has obtained.";
        STORED_CERTIFICATES_EXPIRING: Gauge "quorumgate_stored_certificates_expiring" []
            "Stored certificates in the last 21 days and the last quarter of their lifetime, or expired.";
        STORED_CERTIFICATE_EXPIRES: Gauge "quorumgate_stored_certificate_expires_seconds" ["certificate"]
            "Time until a stored certificate expires, for the ten that expire first.";
        ACME_HOSTS_PENDING: Gauge "quorumgate_acme_hosts_pending" []
            "ACME hosts without a certificate.";
        ACME_HOSTS_FAILING: Gauge "quorumgate_acme_hosts_failing" []
            "ACME hosts whose last order or renewal failed.";
        LISTENER_CERTIFICATE_EXPIRES: Gauge "quorumgate_listener_certificate_expires_seconds"
            ["listener", "certificate"]
            "Time until a certificate of a TLS listener expires, or 0 if it has expired."
            "`listener` is `https`, `admin` or `quota-service`, and `certificate` is the file.";
        PEER_REJECTIONS: Counter "quorumgate_peer_refusals_total" ["reason"]
            "Peer messages rejected because of the identity or term that they claim."
            "`reason` is `no-member`, `term` or `message`.";
        FOREIGN_PEERS: Gauge "quorumgate_foreign_peers" []
            "Peers that belong to a different cluster. Any value above 0 indicates a split brain.";
    }

    "Configuration" {
        CONFIG_REVISION: Gauge "quorumgate_document_revision" []
            "Latest gateway configuration revision known to this node.";
        SERVING_REVISION: Gauge "quorumgate_serving_revision" []
            "Configuration revision that this node serves, or 0 if there is none yet.";
        CONFIG_DRIFT: Gauge "quorumgate_configuration_drift" []
            "1 if the active revision differs from the files that `apply --report-drift` watches, such as \
             the Helm chart's ConfigMap.";
        CONFIG_UNSAFE_SETTINGS: Gauge "quorumgate_configuration_unsafe_settings" []
            "Settings of the active revision that `apply` would reject as unsafe. Always 0 on a non-voter.";
        CONFIG_INCOMPLETE: Gauge "quorumgate_configuration_incomplete" []
            "1 if this node cannot use part of the gateway configuration. Its status gives the reason.";
    }

    "Capacity" {
        CAPACITY_USED: Gauge "quorumgate_capacity_used" ["resource", "scope", "when_full"]
            "Units in use of a resource that all tenants share."
            "`scope` is `total`, or `top_share` for the owner that holds the most. `when_full` is \
            `reject`, or `evict` for caches, which are normally full.";
        CAPACITY_LIMIT: Gauge "quorumgate_capacity_limit" ["resource", "scope", "when_full"]
            "Capacity of a resource that all tenants share."
            "Same labels as `quorumgate_capacity_used`.";
    }

    "Telemetry delivery" {
        ACCESS_LOG_DROPPED: Counter "quorumgate_access_log_dropped_total" []
            "Access log lines dropped because they could not be written in time.";
        LOG_LINES_DROPPED: Counter "quorumgate_log_lines_dropped_total" []
            "Lines of the process log dropped because standard error did not accept them in time.";
        SPANS_DROPPED: Counter "quorumgate_spans_dropped_total" []
            "Trace spans dropped because the queue was full or the OTLP collector did not accept them.";
        ALERTS_DROPPED: Counter "quorumgate_alerts_dropped_total" []
            "Alerts that a receiver rejected, that overflowed its queue, or that were not delivered \
            within a day.";
        USAGE_WEBHOOKS: Counter "quorumgate_usage_webhooks_total" ["outcome"]
            "Attempts by this node to deliver a usage webhook."
            "`outcome` is `delivered`, `dropped` (the receiver rejected the content) or `failed` (it is \
             retried).";
        USAGE_WEBHOOKS_PENDING: Gauge "quorumgate_usage_webhooks_pending" []
            "Usage webhooks that are due and not delivered, in the whole cluster."
            "Updated at least once per minute.";
        USAGE_WEBHOOKS_WAIT: Gauge "quorumgate_usage_webhooks_wait_seconds" []
            "The longest time for which this node has seen a usage webhook pending."
            "It times up to 1,024 keys at once, and starts again at 0 after a restart.";
    }

    "Process" {
        BUILD_INFO: Gauge "quorumgate_build_info" ["version"]
            "Always 1. The label holds this node's version.";
        PROCESS_CPU: Counter "process_cpu_seconds_total" []
            "User and system CPU time.";
        PROCESS_RESIDENT_MEMORY: Gauge "process_resident_memory_bytes" []
            "Resident memory size.";
        PROCESS_VIRTUAL_MEMORY: Gauge "process_virtual_memory_bytes" []
            "Virtual memory size.";
        PROCESS_START_TIME: Gauge "process_start_time_seconds" []
            "Start time of the process, in seconds since the Unix epoch.";
        PROCESS_OPEN_FDS: Gauge "process_open_fds" []
            "Open file descriptors.";
        PROCESS_MAX_FDS: Gauge "process_max_fds" []
            "Soft limit on open file descriptors."
            "Absent if there is no limit.";
    }
}
