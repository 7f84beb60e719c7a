# Recorded by `quorumgate incident`: a leader was killed after a limit change. The order is preserved: change, crash,
# election, restart.
for: 38.367s
calm: 15.000s
nodes: 3
faults:
  - at 3.000s revision
  - at 9.187s kill node-1 for 14.180s
gateway:
  - |
    # Orders, with a limit for each tenant.
    upstreams: {echo: {endpoints: ["http://127.0.0.1:18090"]}}
    issuers: {dev: {issuer: quorumgate-dev, audiences: [quorumgate], keys: [{kid: dev, algorithm: HS256, secret: {file: dev.secret}}]}}
    quotas: {per-tenant: {key: tenant, limit: 50/s}}
    routes:
      - {name: orders, match: {path: /orders}, upstream: echo, access: {issuers: [dev]}, quotas: [per-tenant]}
      - {name: open, match: {path: /open}, upstream: echo, access: public}
  - |
    # Orders, with a limit for each tenant.
    upstreams: {echo: {endpoints: ["http://127.0.0.1:18090"]}}
    issuers: {dev: {issuer: quorumgate-dev, audiences: [quorumgate], keys: [{kid: dev, algorithm: HS256, secret: {file: dev.secret}}]}}
    quotas: {per-tenant: {key: tenant, limit: 60/s}}
    routes:
      - {name: orders, match: {path: /orders}, upstream: echo, access: {issuers: [dev]}, quotas: [per-tenant]}
      - {name: open, match: {path: /open}, upstream: echo, access: public}
