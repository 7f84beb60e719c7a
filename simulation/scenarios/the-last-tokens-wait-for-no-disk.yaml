# Every sync takes 20 ms, and tenants live on the last tokens of small limits. The leader approves those from memory, so a request takes
# three round trips: to the node, to the leader and to the upstream.
for: 20s
nodes: 3
network: {delay: 1ms to 1ms}
disk: {sync: 20ms to 20ms}
traffic:
  - {route: api, tenant: second, rate: 19/s}
  - {route: api, tenant: minute, rate: 11/s}
  - {route: login, tenant: rare, tenants: 500, rate: 20/s}
faults: []
expect:
  - {utilisation: at least 95%, quota: limit, tenant: second, after: 8s}
  - {utilisation: at least 90%, quota: limit, tenant: minute, after: 8s}
  - {served: 100%, route: login}
  - {latency: at most 6ms, percentile: 99, route: api, after: 8s}
  - {latency: at most 6ms, percentile: 99, route: login, after: 3s}
  - {failed: 0}
gateway:
  - |
    upstreams: {api: {endpoints: ["http://api.internal:8080"]}}
    issuers: {dev: {issuer: dev, audiences: [api], keys: [{kid: dev, algorithm: HS256, secret: {file: dev.secret}}]}}
    quotas:
      limit: {key: tenant, limit: 10/s}
      logins: {key: tenant, limit: 5/min}
    tenants:
      minute: {limits: {limit: 60/min}}
    routes:
      - {name: api, match: {path: /api}, upstream: api, access: {issuers: [dev]}, quotas: [limit]}
      - {name: login, match: {path: /login}, upstream: api, access: {issuers: [dev]}, quotas: [logins]}
