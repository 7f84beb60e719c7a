# A tenant sends three times its limit across all nodes. The limit is large enough to have draws.
for: 20s
calm: 5s
nodes: 3
network: {delay: 1ms to 1ms}
disk: {sync: 0s to 1ms}
traffic:
  - {route: api, tenant: globex, rate: 200/s}
faults: []
gateway:
  - |
    upstreams: {api: {endpoints: ["http://api.internal:8080"]}}
    issuers: {login: {issuer: "https://login.example", audiences: [api]}}
    quotas: {limit: {key: tenant, limit: 64/s}}
    routes: [{name: api, match: {path: /api}, upstream: api, access: {issuers: [login]}, quotas: [limit]}]
