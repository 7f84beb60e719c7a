# Five voters, and 25 non-voters that join at once and leave again, twice. In between, some crash, some are cut off until they are
# removed, and the leader dies. Every member may draw, and no tenant may exceed its limit.
for: 42s
calm: 6s
nodes: 5
network: {delay: 1ms to 2ms}
disk: {sync: 1ms to 4ms}
snapshot_after_entries: 100
traffic:
  - {route: api, tenant: acme, rate: 16/s, at_once: 32}
  - {route: reports, tenant: acme, rate: 4/s}
faults:
  - at 0s scale to 25
  - at 5s scale to 8
  - at 7s non-voters 2 isolated for 23s
  - at 9s non-voters 2 killed for 1s
  - at 10s non-voters 2 lost for 1s
  - at 12s revoke every 200ms for 10s
  - at 20s scale to 25
  - at 21s kill leader for 3s
  - at 35s scale to 2
gateway:
  - |
    upstreams: {api: {endpoints: ["http://api.internal:8080"]}}
    issuers:
      login:
        issuer: https://login.example
        audiences: [api]
        keys: [{kid: "1", algorithm: RS256, public_key: {file: login.pem}}]
    quotas:
      limit: {key: tenant, limit: {rate: 8/s, burst: 64}}
      monthly: {key: tenant, limit: 100, period: month}
    routes:
      - {name: api, match: {path: /api}, upstream: api, access: {issuers: [login], scopes: []}, quotas: [limit]}
      - {name: reports, match: {path: /reports}, upstream: api, access: {issuers: [login], scopes: []}, quotas: [monthly]}
