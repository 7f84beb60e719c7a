# Five nodes share 3/s, and each has a client of the same tenant. Every node admits requests in each period of 10 s.
# The rates differ, because clients in lockstep would always reach the leader in the same order.
for: 20s
nodes: 5
network: {delay: 1ms to 2ms}
disk: {sync: 1ms to 4ms}
traffic:
  - {route: api, tenant: acme, client: at-1, rate: 331/min, spread: to node-1}
  - {route: api, tenant: acme, client: at-2, rate: 367/min, spread: to node-2}
  - {route: api, tenant: acme, client: at-3, rate: 397/min, spread: to node-3}
  - {route: api, tenant: acme, client: at-4, rate: 421/min, spread: to node-4}
  - {route: api, tenant: acme, client: at-5, rate: 457/min, spread: to node-5}
faults: []
expect:
  - {utilisation: at least 95%, quota: limit, tenant: acme}
  - {served: at least 1, client: at-1, before: 10s}
  - {served: at least 1, client: at-1, after: 10s}
  - {served: at least 1, client: at-2, before: 10s}
  - {served: at least 1, client: at-2, after: 10s}
  - {served: at least 1, client: at-3, before: 10s}
  - {served: at least 1, client: at-3, after: 10s}
  - {served: at least 1, client: at-4, before: 10s}
  - {served: at least 1, client: at-4, after: 10s}
  - {served: at least 1, client: at-5, before: 10s}
  - {served: at least 1, client: at-5, after: 10s}
gateway:
  - |
    upstreams: {api: {endpoints: ["http://api.internal:8080"]}}
    issuers:
      login:
        issuer: https://login.example
        audiences: [api]
        keys: [{kid: "1", algorithm: RS256, public_key: {file: login.pem}}]
    quotas: {limit: {key: tenant, limit: 3/s}}
    routes: [{name: api, match: {path: /api}, upstream: api, access: {issuers: [login]}, quotas: [limit]}]
