# After 100 small requests, the nodes have prefetched a part of the remaining 10,000 of credit. An export then needs
# the rest of the month and nearly all of that credit.
nodes: 3
network: {delay: 1ms to 2ms}
disk: {sync: 1ms to 4ms}
for: 10s
calm: 4s
traffic:
  - {route: prepaid, tenant: acme, rate: 50/s, during: 1s to 3s}
  - {route: export, tenant: acme, rate: 1/s, during: 6s to 7s}
faults: ["at 0s quota-grant credit acme 10100"]
expect: [{admitted: 1, route: export}]
gateway:
  - |
    upstreams: {api: {endpoints: ["http://api.internal:8080"]}}
    issuers: {dev: {issuer: dev, audiences: [api], keys: [{kid: dev, algorithm: HS256, secret: {file: dev.secret}}]}}
    quotas:
      monthly: {key: tenant, limit: 10000, period: month, overflow: credit}
      credit: {key: tenant, limit: 0, period: never}
    tenants: {acme: {limits: {monthly: 10}}}
    routes:
      - {name: prepaid, match: {path: /prepaid}, upstream: api, access: {issuers: [dev]}, quotas: [credit]}
      - {name: export, match: {path: /export}, upstream: api, access: {issuers: [dev]}, quotas: [{quota: monthly, cost: 10000}]}
