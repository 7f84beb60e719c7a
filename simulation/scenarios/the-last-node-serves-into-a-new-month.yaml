# Two of three nodes are down for a minute, in which a month starts and the third node restarts. No request gets 503, and the
# invariants check that each is billed once.
start: 2027-02-28T23:59:30Z
for: 80s
nodes: 3
network: {delay: 1ms to 2ms}
disk: {sync: 1ms to 4ms}
traffic:
  - {route: api, tenant: acme, rate: 15/min, spread: to node-3}
faults:
  - at 5s kill node-1 for 60s
  - at 5s kill node-2 for 60s
  - at 40s stop node-3 for 1s
expect:
  - {failed: 0}
  - {admitted: at least 17}
gateway:
  - |
    quorum_loss: {serve_for: 1h}
    upstreams: {api: {endpoints: ["http://api.internal:8080"]}}
    issuers:
      login:
        issuer: https://login.example
        audiences: [api]
        keys: [{kid: "1", algorithm: RS256, public_key: {file: login.pem}}]
    quotas:
      rate: {key: tenant, limit: 60/min}
      monthly: {key: tenant, limit: 1000, period: month}
    routes: [{name: api, match: {path: /api}, upstream: api, access: {issuers: [login]}, quotas: [rate, monthly]}]
