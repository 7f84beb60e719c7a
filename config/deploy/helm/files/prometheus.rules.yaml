# Alert rules for a quorumgate cluster. Name the scrape job `quorumgate`, and make each node a target: either its `health` port with
# `metrics: true`, or its admin API. If one Prometheus scrapes several clusters, give their targets a `cluster` label: every rule keeps it.
groups:
  - name: quorumgate
    rules:
      - alert: QuorumgateNodeDown
        expr: up{job="quorumgate"} == 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} is not responding"
          description: The other nodes serve all traffic as long as a majority is up. `quorumgate cluster status` shows the remaining members.

      - alert: QuorumgateClusterDown
        # Without a node, the series of the other rules do not exist. Service discovery may also have removed the targets.
        expr: >-
          (max by (cluster) (max_over_time(up{job="quorumgate"}[1h])) unless max by (cluster) (up{job="quorumgate"}) == 1)
          or absent(sum(last_over_time(up{job="quorumgate"}[1h])))
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: No node of the cluster is responding
          description: Either no traffic is served, or Prometheus cannot reach any node as the job `quorumgate`. Start the nodes, or repair the scrape configuration.

      - alert: QuorumgateNoQuorum
        expr: max by (cluster) (quorumgate_raft_has_leader) == 0
        for: 15s
        labels: {severity: critical}
        annotations:
          summary: The cluster has lost its quorum
          description: Nodes admit rate-limited requests from their remaining leases or local shares, then return 503. Start the missing nodes, or renew expired certificates.

      - alert: QuorumgateNodeOutOfSync
        expr: quorumgate_raft_has_leader == 0 and on (cluster) max by (cluster) (quorumgate_raft_has_leader) == 1
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} is out of sync with the leader, but the cluster has a quorum"
          description: By default, it returns 503 on routes with authentication or quotas. Check its disk, and its connection to the leader.

      - alert: QuorumgateQuorumMargin
        expr: >-
          sum by (cluster) (quorumgate_raft_is_voter * quorumgate_raft_has_leader)
          == floor((max by (cluster) (quorumgate_voters) > 1) / 2) + 1
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: The cluster loses its quorum if one more voter stops
          description: Before any restart, start the missing voters, add voters, or remove those that are gone with `quorumgate cluster leave`.

      - alert: QuorumgateSplitBrain
        expr: quorumgate_foreign_peers > 0
        labels: {severity: critical}
        annotations:
          summary: "A peer of {{ $labels.instance }} belongs to another cluster"
          description: Each cluster enforces every quota separately. Stop the nodes of the unwanted cluster, move their data directories aside, and start them again.

      - alert: QuorumgateOverloaded
        expr: max without (worker) (quorumgate_worker_overloaded) == 1
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} is overloaded, so new connections wait or time out"
          description: Raise its CPU limit, or add nodes.

      - alert: QuorumgateClockSkew
        expr: abs(quorumgate_clock_skew_seconds) >= 5 < 60
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "The clock of {{ $labels.instance }} is off by {{ $value | humanizeDuration }}"
          description: Synchronize it with NTP. `quorumgate cluster calendar` shows each voter's clock.

      - alert: QuorumgateClockWrong
        expr: abs(quorumgate_clock_skew_seconds) >= 60
        for: 15s
        labels: {severity: critical}
        annotations:
          summary: "The clock of {{ $labels.instance }} is off by {{ $value | humanizeDuration }}"
          description: The node rejects valid tokens, or accepts expired ones. Correct its clock, or stop it.

      - alert: QuorumgateCalendarAhead
        expr: max by (cluster) (quorumgate_calendar_ahead_seconds) > 60
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "The quota calendar is {{ $value | humanizeDuration }} ahead of the voters' clocks"
          description: No quota period ends until the clocks catch up. If they are correct, run `quorumgate cluster calendar --set-back`.

      - alert: QuorumgateDiskSlow
        expr: >-
          rate(quorumgate_log_write_duration_seconds_sum[5m]) / rate(quorumgate_log_write_duration_seconds_count[5m]) >= 0.25
          and increase(quorumgate_log_write_duration_seconds_count[5m]) >= 3
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "The disk of {{ $labels.instance }} takes {{ $value | humanizeDuration }} per write"
          description: Requests with quotas may be delayed or rejected. Move the data directory to a faster disk.

      - alert: QuorumgateDiskStalled
        expr: quorumgate_log_write_pending_seconds >= 5
        labels: {severity: critical}
        annotations:
          summary: "The disk of {{ $labels.instance }} has not completed a write for {{ $value | humanizeDuration }}"
          description: Free space or repair the disk. With quorum_loss, a restart loses the usage that the node holds in memory.

      - alert: QuorumgateDiskSpaceLow
        expr: quorumgate_disk_free_bytes >= 128 * 2^20 < 512 * 2^20
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "The disk of {{ $labels.instance }} has {{ $value | humanize1024 }}B free"
          description: Free space, or grow the volume of the data directory.

      - alert: QuorumgateDiskNearlyFull
        expr: quorumgate_disk_free_bytes < 128 * 2^20
        labels: {severity: critical}
        annotations:
          summary: "The disk of {{ $labels.instance }} has {{ $value | humanize1024 }}B free"
          description: When a write fails, the node exits or suspends Raft. Free space, or grow the volume of the data directory.

      - alert: QuorumgateMemoryLow
        expr: >-
          max without (state) (quorumgate_memory_needed_bytes) / quorumgate_memory_limit_bytes >= 0.8
          unless ignoring (state) quorumgate_memory_needed_bytes{state="current"} > ignoring (state) quorumgate_memory_limit_bytes
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} needs {{ $value | humanizePercentage }} of its memory limit, now or once all kept periods have filled"
          description: Raise the memory limit of every node, lower keep_periods, or delete unused tenants and API keys. `quorumgate plan` shows the estimate.

      - alert: QuorumgateSnapshotDoesNotFit
        expr: quorumgate_memory_needed_bytes{state="current"} / ignoring (state) quorumgate_memory_limit_bytes > 1
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} needs {{ $value | humanizePercentage }} of its memory limit to receive a snapshot"
          description: The node would run out of memory if it fell behind. Raise the memory limit of every node, or lower keep_periods.

      - alert: QuorumgateErrors
        # A burn rate that exhausts a 30-day error budget for 99.9 % in two days, over the last hour and the last 5 minutes.
        # A maintenance page, from a rule in `require` or a route's `respond`, is no failure.
        expr: >
          (sum by (cluster) (rate(http_server_request_duration_seconds_count{job="quorumgate",http_response_status_code=~"5..",error_type!~"rule-not-met|maintenance"}[1h])) / sum by (cluster) (rate(http_server_request_duration_seconds_count{job="quorumgate"}[1h])) > 0.0144)
          and
          (sum by (cluster) (rate(http_server_request_duration_seconds_count{job="quorumgate",http_response_status_code=~"5..",error_type!~"rule-not-met|maintenance"}[5m])) / sum by (cluster) (rate(http_server_request_duration_seconds_count{job="quorumgate"}[5m])) > 0.0144)
        labels: {severity: critical}
        annotations:
          summary: "{{ $value | humanizePercentage }} of all requests are failing"
          description: The console lists recent failures with their reasons. `quorumgate upstreams` shows endpoint health.

      # Multiwindow burn-rate alerts for the `slo` of routes, as in Google's SRE workbook.
      - alert: QuorumgateObjectiveMissed
        expr: >
          (sum by (cluster, route, objective) (rate(quorumgate_objective_missed_total[1h])) / sum by (cluster, route, objective) (rate(quorumgate_objective_requests_total[1h])) > clamp_max(14.4 * max by (cluster, route, objective) (quorumgate_objective_allowed_share), 0.9))
          and
          (sum by (cluster, route, objective) (rate(quorumgate_objective_missed_total[5m])) / sum by (cluster, route, objective) (rate(quorumgate_objective_requests_total[5m])) > clamp_max(14.4 * max by (cluster, route, objective) (quorumgate_objective_allowed_share), 0.9))
          and
          (sum by (cluster, route, objective) (increase(quorumgate_objective_missed_total[1h])) >= 10)
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.route }} is missing its {{ $labels.objective }} SLO: {{ $value | humanizePercentage }} of requests in the last hour"
          description: At this burn rate the 30-day error budget is exhausted in two days. `quorumgate latency` shows the SLOs.

      - alert: QuorumgateObjectiveMissedSlowly
        expr: >
          (sum by (cluster, route, objective) (rate(quorumgate_objective_missed_total[6h])) / sum by (cluster, route, objective) (rate(quorumgate_objective_requests_total[6h])) > clamp_max(6 * max by (cluster, route, objective) (quorumgate_objective_allowed_share), 0.9))
          and
          (sum by (cluster, route, objective) (rate(quorumgate_objective_missed_total[30m])) / sum by (cluster, route, objective) (rate(quorumgate_objective_requests_total[30m])) > clamp_max(6 * max by (cluster, route, objective) (quorumgate_objective_allowed_share), 0.9))
          and
          (sum by (cluster, route, objective) (increase(quorumgate_objective_missed_total[6h])) >= 10)
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.route }} is missing its {{ $labels.objective }} SLO: {{ $value | humanizePercentage }} of requests in the last 6 hours"
          description: At this burn rate the 30-day error budget is exhausted in five days. `quorumgate latency` shows the SLOs.

      - alert: QuorumgateTenantOverLimit
        expr: sum by (cluster, tenant) (quorumgate_tenant_refused{tenant!="(others)"}) > 100
        labels: {severity: info}
        annotations:
          summary: "{{ if $labels.tenant }}{{ $labels.tenant }}{{ else }}Traffic without a tenant{{ end }} is being rate-limited"
          description: "{{ $value }} requests were rate-limited in the last 5 to 10 minutes. Raise a tenant's limits with `quorumgate tenant set`."

      - alert: QuorumgateCapacityNearlyFull
        expr: >-
          max by (cluster, resource, scope) (quorumgate_capacity_used{when_full="reject"} / quorumgate_capacity_limit{when_full="reject"}) >= 0.8
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.resource }} ({{ $labels.scope }}) is {{ $value | humanizePercentage }} full"
          description: New entries are rejected when it is full. The console shows the tenant that uses the most, and how to free capacity.

      - alert: QuorumgateAlertsDropped
        expr: increase(quorumgate_alerts_dropped_total[15m]) > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has dropped alerts that a receiver did not accept"
          description: The node's log has the receiver's response.

      - alert: QuorumgateUnpricedToolCalls
        # A series begins with its first call, which `increase` does not count.
        expr: >-
          sum by (cluster, gen_ai_request_model, tool) (
            (quorumgate_model_unpriced_tool_calls_total unless quorumgate_model_unpriced_tool_calls_total offset 1h)
            or increase(quorumgate_model_unpriced_tool_calls_total[1h])
          ) > 0
        labels: {severity: warning}
        annotations:
          summary: "Calls of {{ $labels.tool }} by {{ $labels.gen_ai_request_model }} are not billed"
          description: Add the tool's price to the model's `per_tool_call`.

      - alert: QuorumgateUsageWebhooksFailing
        expr: sum by (cluster) (increase(quorumgate_usage_webhooks_total{outcome!="delivered"}[5m])) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: The receiver of usage webhooks is not accepting them
          description: Customers are not notified of their usage. The leader's log has the receiver's response.

      - alert: QuorumgateUsageWebhooksUndelivered
        expr: max by (cluster) (quorumgate_usage_webhooks_wait_seconds) >= 600
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "A usage webhook has been pending for {{ $value | humanizeDuration }}"
          description: Check that every node has a `usage_webhook`. The leader's log has the receiver's response.

      - alert: QuorumgatePeriodOpen
        expr: max by (cluster, cause) (quorumgate_quota_period_open_seconds) >= 600
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "A quota period that ended {{ $value | humanizeDuration }} ago still waits for a {{ $labels.cause }}"
          description: Its bills are not final. `quorumgate usage --period all` names the node or the key, and what to do.

      - alert: QuorumgateCostUnknown
        expr: sum by (cluster, quota, reason) (increase(quorumgate_quota_cost_errors_total[15m])) >= 10
        labels: {severity: warning}
        annotations:
          summary: "The cost of requests in quota {{ $labels.quota }} is {{ $labels.reason }}"
          description: Their reservations are lost, and are not billed. Check the cost header or the usage in the upstream's responses.

      - alert: QuorumgateCostsWaived
        expr: max by (cluster, quota, unit) (quorumgate_quota_period_waived - min_over_time(quorumgate_quota_period_waived[15m])) > 0
        labels: {severity: warning}
        annotations:
          summary: "Quota {{ $labels.quota }} has waived {{ $value | humanize }} {{ $labels.unit }} after upstream or node failures"
          description: This does not count against any limit, but the upstream may charge up to that amount. `quorumgate usage` shows the keys.

      - alert: QuorumgateEndpointSick
        expr: min by (cluster, upstream, endpoint) (quorumgate_endpoint_up) == 0
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.endpoint }} of {{ $labels.upstream }} is receiving no traffic"
          description: At least one node considers it ejected, unhealthy or drained. `quorumgate upstreams` shows the reason.

      - alert: QuorumgateUpstreamDown
        # The last endpoint is never ejected, so the failure rate is checked too.
        expr: >-
          max by (cluster, upstream) (quorumgate_endpoint_up) == 0
          or sum by (cluster, upstream) (rate(quorumgate_endpoint_failures_total[1m]))
          / sum by (cluster, upstream) (rate(quorumgate_endpoint_requests_total[1m])) > 0.9
        for: 15s
        labels: {severity: critical}
        annotations:
          summary: "Upstream {{ $labels.upstream }} has no healthy endpoint"
          description: Its routes return their fallback responses, or 502 and 503.

      - alert: QuorumgateConfigurationDrift
        expr: max by (cluster) (quorumgate_configuration_drift) == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: The active revision differs from the deployed configuration files
          description: The files are invalid or were rejected, or `quorumgate history` shows a later change. See the log of `apply --watch`.

      - alert: QuorumgateUnsafeConfiguration
        expr: max by (cluster) (quorumgate_configuration_unsafe_settings) > 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: The active configuration has unsafe settings
          description: "`quorumgate show | quorumgate check -` lists each one with its safe form."

      - alert: QuorumgateConfigurationIncomplete
        expr: quorumgate_configuration_incomplete == 1
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} cannot use part of the gateway configuration"
          description: The usual cause is a secret file that is missing on that node. `/readyz` on its admin API names it.

      - alert: QuorumgateCertificateEnds
        expr: quorumgate_certificate_expires_seconds < 7 * 86400
        labels: {severity: warning}
        annotations:
          summary: "The certificate of {{ $labels.instance }} expires in {{ $value | humanizeDuration }}"
          description: Renew it with `quorumgate pki --renew`. The node reloads the new files automatically.

      - alert: QuorumgateCertificateExpiryImminent
        expr: quorumgate_certificate_expires_seconds < 3 * 86400
        labels: {severity: critical}
        annotations:
          summary: "The certificate of {{ $labels.instance }} expires in {{ $value | humanizeDuration }}"
          description: The other nodes reject a node with an expired certificate. Renew it with `quorumgate pki --renew`.

      - alert: QuorumgateStoredCertificateExpiring
        expr: max by (cluster) (quorumgate_stored_certificates_expiring) > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} stored certificates expire soon or have expired"
          description: Find them with `quorumgate certificate list`, and replace or remove them.

      - alert: QuorumgateAcmeFailing
        expr: max by (cluster) (quorumgate_acme_hosts_failing) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "ACME cannot obtain the certificates of {{ $value }} hosts"
          description: Read the errors in `quorumgate certificate list`.

      - alert: QuorumgateListenerCertificateExpiring
        expr: quorumgate_listener_certificate_expires_seconds > 0 < 14 * 86400
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.certificate }} on {{ $labels.instance }} expires in {{ $value | humanizeDuration }}"
          description: Replace the certificate and its key. The node reloads the new files automatically.

      - alert: QuorumgateListenerCertificateExpired
        expr: quorumgate_listener_certificate_expires_seconds == 0
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.certificate }} on {{ $labels.instance }} has expired"
          description: Clients reject the TLS handshake. Replace the certificate and its key. The node reloads the new files automatically.

      - alert: QuorumgateControllerStuck
        # The job `quorumgate-controller` has the pods of the Kubernetes controller, if there is one.
        expr: >-
          max by (cluster) (max_over_time(up{job="quorumgate-controller"}[1h]))
          unless max by (cluster) (quorumgate_controller_leader * quorumgate_controller_synced) == 1
        for: 3m
        labels: {severity: critical}
        annotations:
          summary: No replica of the Kubernetes controller is applying changes
          description: The gateway keeps its last routes and endpoints, so requests fail once backend pods are replaced. Read the controller's log.

      - alert: QuorumgateControllerObjectErrors
        expr: max by (cluster) (quorumgate_controller_objects_with_errors) > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} Kubernetes objects are not served as written"
          description: Their requests may get 404 or 500. `kubectl events --all-namespaces --types Warning` lists the objects and their errors.
