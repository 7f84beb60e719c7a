# Each export reserves more than its limit, and must be admitted while anything is left. No fault can excuse a rejection.
for: 6s
calm: 6s
nodes: 3
network: {delay: 1ms to 2ms}
disk: {sync: 1ms to 4ms}
traffic:
  - {route: export, tenant: acme, rate: 2/s}
gateway:
  - |
    upstreams: {api: {endpoints: ["http://api.internal:8080"]}}
    issuers: {dev: {issuer: dev, audiences: [api], keys: [{kid: dev, algorithm: HS256, secret: {file: dev.secret}}]}}
    quotas:
      rows: {key: tenant, limit: 90, period: month, overdraft: one-request}
    routes:
      - name: export
        match: {path: /export}
        upstream: api
        access: {issuers: [dev]}
        quotas: [{quota: rows, cost: {reserve: 100, settle: {header: x-cost}}}]
