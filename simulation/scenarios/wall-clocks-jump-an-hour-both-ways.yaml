# Wall clocks jump an hour forwards and back: buckets are not affected, and no client below its limit is rejected.
for: 30s
calm: 18s
nodes: 3
network: {delay: 1ms to 2ms}
disk: {sync: 1ms to 4ms}
traffic:
  - {route: api, tenant: acme, rate: 20/s}
  - {route: api, tenant: greedy, rate: 150/s}
faults:
  - at 3s wall-jump node-1 by +1h
  - at 6s wall-jump node-2 by -1h
  - at 9s wall-jump leader by +1h
  - at 11s wall-jump leader by -1h
expect:
  - {served: 100%, tenant: acme}
  - {utilisation: at least 98%, quota: limit, tenant: greedy}
gateway:
  - |
    upstreams: {api: {endpoints: ["http://api.internal:8080"]}}
    issuers:
      login:
        issuer: https://login.example
        audiences: [api]
        keys: [{kid: "1", algorithm: RS256, public_key: {file: login.pem}}]
    quotas: {limit: {key: tenant, limit: {rate: 100/s, burst: 200}}}
    routes: [{name: api, match: {path: /api}, upstream: api, access: {issuers: [login]}, quotas: [limit]}]
