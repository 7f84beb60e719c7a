# The nodes have settled the current minute when acme's period is closed. It has too little traffic for a lease, and no crash
# can excuse a missing request.
for: 14s
calm: 6s
nodes: 3
network: {delay: 1ms to 2ms}
disk: {sync: 1ms to 4ms}
start: "2027-01-15T09:30:56Z"
traffic:
  - {route: api, tenant: acme, rate: 3/s}
faults:
  - at 7.2s tenant acme subscribe paid
gateway:
  - |
    upstreams: {api: {endpoints: ["http://api.internal:8080"]}}
    issuers: {dev: {issuer: dev, audiences: [api], keys: [{kid: dev, algorithm: HS256, secret: {file: dev.secret}}]}}
    quotas:
      monthly: {key: tenant, limit: 100000, period: month}
    plans:
      paid: {limits: {monthly: 200000}}
    routes: [{name: api, match: {path: /api}, upstream: api, access: {issuers: [dev]}, quotas: [monthly]}]
