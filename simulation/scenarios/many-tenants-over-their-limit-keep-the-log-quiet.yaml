# Tenants exceed limits per second, minute and hour. The log keeps its pace, and a paced tenant gets no 429.
for: 12s
nodes: 3
network: {delay: 1ms to 1ms}
disk: {sync: 1ms to 1ms}
traffic:
  - {route: api, tenant: many, tenants: 25, rate: 500/s}
  - {route: api, tenant: minute, rate: 20/s}
  - {route: api, tenant: hour, rate: 28/s}
  - {route: api, tenant: paced, rate: 9/s}
faults: []
expect:
  - {served: at least 70, tenant: minute}
  - {served: at least 64, tenant: hour}
  - {served: at least 100%, tenant: paced}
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
      minute: {limits: {limit: 60/min}}
      hour: {limits: {limit: {rate: 5000/h, burst: 50}}}
    routes: [{name: api, match: {path: /api}, upstream: api, access: {issuers: [login]}, quotas: [limit]}]
