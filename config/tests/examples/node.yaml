# A fuzz seed with every section of a node file.
name: node-1
data: /var/lib/quorumgate
zone: ${ZONE:-eu-1a}
cluster:
  listen: 0.0.0.0:7101
  advertise: node-1.internal:7101
  peers: {node-2: "node-2.internal:7101", node-3: "node-3.internal:7101"}
  bootstrap: node-1
  tls: {ca: pki/ca.pem, certificate: pki/node-1.pem, key: pki/node-1.key}
  protocol_max: 11 # only to keep a downgrade possible after an upgrade
http: {listen: "0.0.0.0:8101", workers: 4, trusted_proxies: [10.0.0.0/8], trusted_headers: [x-forwarded-for], proxy_protocol: {from: [10.0.1.0/24]}}
https:
  listen: 0.0.0.0:8443
  certificates: [{certificate: shop.pem, key: shop.key}]
  strict_sni: true
  client_ca: clients-ca.pem
  client_certificate: optional
  min_version: tls1.3
admin:
  listen: 127.0.0.1:9101
  https: {listen: "0.0.0.0:9443", certificate: pki/admin.pem, key: pki/admin.key, client_ca: operators-ca.pem}
health: {listen: "0.0.0.0:9102", metrics: true, tenant_metrics: false}
log: {filter: "info,quorumgate=debug", format: json}
access_log: {format: json, file: /var/log/quorumgate/access.log, query: true, sample_rate: 10%}
traces: {url: "https://collector.internal:4318/v1/traces", ca: internal-ca.pem, sample_rate: 1%}
alerts:
  - {url: "https://hooks.slack.com/services/T0/B0/secret", format: slack, min_severity: critical}
  - {url: "https://on-call.internal/quorumgate", secret: {file: alerts.secret}, ca: internal-ca.pem}
usage_webhook: {url: "https://billing.internal/quorumgate", secret: {file: usage.secret}, ca: internal-ca.pem}
limits:
  connections_max: 20000
  header_bytes_max: 32KiB
  headers_max: 200
  body_bytes_max: 1GiB
  header_timeout: 5s
  body_idle_timeout: 1m
  body_rate_min: 1KiB
  linger_timeout: 10s
  linger_bytes_max: 16MiB
  idle_timeout: 2m
  tls_handshakes_max: 512
  tls_handshake_timeout: 5s
  drain_delay: 10s
  drain_timeout: 1m
  quota_waiters_max: 20000
  quota_keys_max: 2000000
  tokens_cached_max: 200000
  mirrors_max: 128
  cache_bytes_max: 128MiB
  records_max: 100000
  http2:
    streams_max: 200
    stream_window_bytes: 128KiB
    connection_window_bytes: 32MiB
    frame_bytes_max: 32KiB
    send_buffer_bytes_max: 128KiB
    resets_pending_max: 50
    resets_local_max: 2048
    ping_interval: 1m
    ping_timeout: 20s
debug: {stamp_admissions: true, snapshot_after_entries: 20000}
