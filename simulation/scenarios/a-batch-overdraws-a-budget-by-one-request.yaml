# Batches on three nodes use up budgets with an overdraft, while a follower is cut off and the leader dies. Each export
# reserves more than its whole limit, and competes with small requests.
for: 14s
calm: 6s
nodes: 3
network: {delay: 1ms to 2ms}
disk: {sync: 1ms to 4ms}
traffic:
  - {route: chat, tenant: acme, rate: 15/s, at_once: 30, response_time: 100ms to 600ms}
  - {route: chat, tenant: globex, rate: 10/s, response_time: 200ms to 2s, failures: [disconnect, error, truncated]}
  - {route: export, tenant: acme, rate: 5/s, response_time: 200ms to 400ms}
  - {route: lookup, tenant: acme, rate: 20/s}
faults:
  - at 2s isolate follower for 2s
  - at 5s kill leader for 2s
gateway:
  - |
    upstreams: {api: {endpoints: ["http://api.internal:8080"]}}
    issuers: {dev: {issuer: dev, audiences: [api], keys: [{kid: dev, algorithm: HS256, secret: {file: dev.secret}}]}}
    quotas:
      spend: {key: tenant, unit: USD, limit: 3.5, period: month, overdraft: one-request}
      rows: {key: tenant, limit: 90, period: month, overdraft: one-request}
    models: {small: {max_input_tokens: 8000, max_output_tokens: 1000, per_million: {input: 150, output: 600}}}
    routes:
      - {name: chat, match: {path: /v1}, upstream: api, access: {issuers: [dev]}, meter: {api: openai-chat}, quotas: [spend]}
      - name: export
        match: {path: /export}
        upstream: api
        access: {issuers: [dev]}
        quotas: [{quota: rows, cost: {reserve: 100, settle: {header: x-cost}}}]
      - {name: lookup, match: {path: /lookup}, upstream: api, access: {issuers: [dev]}, quotas: [{quota: rows, cost: 7}]}
