# Tenants send 2 and 20 times their limit. They get all of it, and nine of ten requests wait for no commit.
# A request that does not wait takes 4 ms: two round trips, to the node and to the upstream. An approval adds a third.
for: 23s
nodes: 3
network: {delay: 1ms to 1ms}
disk: {sync: 1ms to 1ms}
traffic:
  - {route: api, tenant: twice, rate: 20/s}
  - {route: api, tenant: flood, rate: 200/s}
  - {route: api, tenant: moving, rate: 200/s, spread: hops every 2s}
faults: []
expect:
  - {utilisation: at least 98%, quota: limit, tenant: twice, after: 3s}
  - {utilisation: at least 98%, quota: limit, tenant: flood, after: 3s}
  - {utilisation: at least 98%, quota: limit, tenant: moving, after: 3s}
  - {latency: at most 6ms, percentile: 90, tenant: twice, after: 3s}
  - {latency: at most 6ms, percentile: 90, tenant: flood, after: 3s}
  - {latency: at most 4ms, percentile: 90, tenant: moving, after: 3s}
  - {failed: 0}
gateway:
  - |
    upstreams: {api: {endpoints: ["http://api.internal:8080"]}}
    issuers:
      login:
        issuer: https://login.example
        audiences: [api]
        keys: [{kid: "1", algorithm: RS256, public_key: {file: login.pem}}]
    quotas: {limit: {key: tenant, limit: 10/s}}
    tenants:
      moving: {limits: {limit: 100/s}}
    routes: [{name: api, match: {path: /api}, upstream: api, access: {issuers: [login]}, quotas: [limit]}]
