# Batches of 50 streams meet a budget that fits five reservations. Streams break off, overrun or lack usage, and the leader dies.
for: 16s
calm: 8s
nodes: 3
network: {delay: 1ms to 2ms}
disk: {sync: 1ms to 4ms}
traffic:
  - route: chat
    tenant: acme
    rate: 25/s
    at_once: 50
    response_time: 500ms to 3s
    failures: [disconnect, error, truncated, overrun, no-usage]
faults:
  - at 3s quota-grant spend acme 10
  - at 5s kill leader for 2s
expect:
  - {admitted: at least 5, before: 100ms}
gateway:
  - |
    upstreams: {api: {endpoints: ["http://api.internal:8080"]}}
    issuers: {dev: {issuer: dev, audiences: [api], keys: [{kid: dev, algorithm: HS256, secret: {file: dev.secret}}]}}
    quotas: {spend: {key: tenant, unit: USD, limit: 3.5, period: month}}
    models: {small: {max_input_tokens: 8000, max_output_tokens: 1000, per_million: {input: 150, output: 600}}}
    routes:
      - name: chat
        match: {path: /v1}
        upstream: api
        access: {issuers: [dev]}
        meter: {api: openai-chat}
        quotas: [spend]
