# Seeds 1250083 and 1250285 found 429s within the burst: the leader took the first node's lease for spent, by the demand of a burst that was over.
for: 8s
calm: 1s
nodes: 5
network: {delay: 1ms to 2ms}
disk: {sync: 0s to 1ms}
traffic:
  - route: api
    tenant: acme
    spread: hops every 200ms
    at_once: 1
    replay: {every: 6s, at_ms: "0 2 4 6 8 10 12 14 16 18 20 22 24 26 28 30 32 34 36 38 40 42 44 46 48 50 200 200 200 200 200 200 200 200 200 200 200 200 200 200"}
faults: []
expect:
  - {served: 100%}
gateway:
  - |
    upstreams: {api: {endpoints: ["http://api.internal:8080"]}}
    issuers: {dev: {issuer: dev, audiences: [api], keys: [{kid: dev, algorithm: HS256, secret: {file: dev.secret}}]}}
    quotas: {limit: {key: tenant, limit: 40/s}}
    routes: [{name: api, match: {path: /api}, upstream: api, access: {issuers: [dev]}, quotas: [limit]}]
