# The leader shuts down gracefully and transfers leadership. Clients of the other nodes need a leader's decision for each request, and
# none of them waits as long as an election timeout (350 ms).
for: 10s
calm: 3s
nodes: 3
network: {delay: 1ms to 2ms}
disk: {sync: 1ms to 4ms}
traffic:
  - {route: api, tenant: acme, tenants: 500, rate: 20/s, spread: to node-2}
  - {route: api, tenant: globex, tenants: 500, rate: 20/s, spread: to node-3}
faults:
  - at 2s stop node-1 for 3s
expect:
  - {served: at least 100%}
  - {latency: at most 300ms, percentile: 100}
gateway:
  - |
    upstreams: {api: {endpoints: ["http://api.internal:8080"]}}
    issuers:
      login:
        issuer: https://login.example
        audiences: [api]
        keys: [{kid: "1", algorithm: RS256, public_key: {file: login.pem}}]
    quotas: {limit: {key: tenant, limit: 100/s}}
    routes: [{name: api, match: {path: /api}, upstream: api, access: {issuers: [login]}, quotas: [limit]}]
