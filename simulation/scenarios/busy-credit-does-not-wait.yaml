# A commit takes over 40 ms, but requests on credit do not wait for one: acme names the credit, and globex has used up
# its month. initech spends its credit to the last unit.
nodes: 3
network: {delay: 1ms to 1ms}
disk: {sync: 40ms to 40ms}
for: 12s
calm: 4s
traffic:
  - {route: prepaid, tenant: acme, rate: 30/s, during: 2s to 12s}
  - {route: bundle, tenant: globex, rate: 30/s, during: 2s to 12s}
  - {route: prepaid, tenant: initech, rate: 80/s, during: 2s to 12s}
faults:
  - at 0s quota-grant credit acme 100000
  - at 0s quota-grant credit globex 100000
  - at 0s quota-grant credit initech 600
expect:
  - {served: 100%, tenant: acme}
  - {served: 100%, tenant: globex}
  - {latency: at most 30ms, tenant: acme, after: 5s}
  - {latency: at most 30ms, tenant: globex, after: 5s}
  - {admitted: 600, tenant: initech}
gateway:
  - |
    upstreams: {api: {endpoints: ["http://api.internal:8080"]}}
    issuers: {dev: {issuer: dev, audiences: [api], keys: [{kid: dev, algorithm: HS256, secret: {file: dev.secret}}]}}
    quotas:
      monthly: {key: tenant, limit: 10, period: month, overflow: credit}
      credit: {key: tenant, limit: 0, period: never}
    routes:
      - {name: prepaid, match: {path: /prepaid}, upstream: api, access: {issuers: [dev]}, quotas: [credit]}
      - {name: bundle, match: {path: /bundle}, upstream: api, access: {issuers: [dev]}, quotas: [monthly]}
