# The bound holds while keys are over their limit, an isolated node stops rejecting, and the limits are used again afterwards.
for: 40s
nodes: 3
network: {delay: 1ms to 1ms}
disk: {sync: 1ms to 1ms}
traffic:
  - {route: api, tenant: small, rate: 30/s}
  - {route: api, tenant: large, rate: 200/s}
  - {route: api, tenant: slow, rate: 20/s}
faults:
  - at 4s kill leader for 2s
  - at 8s pause node-2 for 1s
  - at 11s isolate node-3 for 9s
expect:
  # The whole refill. An ideal bucket also has the few tokens that the failed nodes have cost.
  - {utilisation: at least 95%, quota: limit, tenant: small, after: 28s}
  - {utilisation: at least 97%, quota: limit, tenant: large, after: 28s}
  - {failed: 0, after: 28s, tenant: large}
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
      large: {limits: {limit: 100/s}}
      slow: {limits: {limit: 5/min}}
    routes: [{name: api, match: {path: /api}, upstream: api, access: {issuers: [login]}, quotas: [limit]}]
