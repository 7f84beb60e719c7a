# One tenant sends 1,000 times its limit to five nodes. The other tenants are all served, and not delayed.
for: 8s
nodes: 5
network: {delay: 1ms to 2ms}
disk: {sync: 1ms to 4ms}
traffic:
  - {route: api, tenant: greedy, rate: 1000/s}
  - {route: api, tenant: calm, rate: 30/s}
  - {route: api, tenant: wanderer, rate: 10/s, spread: hops every 170ms}
faults: []
expect:
  - {admitted: at most 9, tenant: greedy}
  - {served: at least 100%, tenant: calm}
  - {served: at least 100%, tenant: wanderer}
  - {latency: at most 30ms, percentile: 50, tenant: calm}
  - {latency: at most 30ms, percentile: 50, tenant: wanderer}
gateway:
  - |
    upstreams: {api: {endpoints: ["http://api.internal:8080"]}}
    issuers:
      login:
        issuer: https://login.example
        audiences: [api]
        keys: [{kid: "1", algorithm: RS256, public_key: {file: login.pem}}]
    quotas: {limit: {key: tenant, limit: 50/s}}
    tenants: {greedy: {limits: {limit: 1/s}}}
    routes: [{name: api, match: {path: /api}, upstream: api, access: {issuers: [login]}, quotas: [limit]}]
