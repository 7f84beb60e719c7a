# Seed 964: a stopping node returned its lease of a removed quota over and over, because the reply did not end the lease.
# On the leader, that was a busy loop.
seed: 1
for: 6s
calm: 2s
nodes: 1
traffic:
  - {route: api, tenant: acme, rate: 100/s}
faults:
  - at 2s revision
  - at 2.5s stop node-1 for 500ms
gateway:
  - |
    upstreams: {api: {endpoints: ["http://api.internal:8080"]}}
    issuers: {dev: {issuer: dev, audiences: [api], keys: [{kid: dev, algorithm: HS256, secret: {file: dev.secret}}]}}
    quotas: {old: {key: tenant, limit: 100/s}}
    routes: [{name: api, match: {path: /api}, upstream: api, access: {issuers: [dev]}, quotas: [old]}]
  - |
    upstreams: {api: {endpoints: ["http://api.internal:8080"]}}
    issuers: {dev: {issuer: dev, audiences: [api], keys: [{kid: dev, algorithm: HS256, secret: {file: dev.secret}}]}}
    quotas: {new: {key: tenant, limit: 100/s}}
    routes: [{name: api, match: {path: /api}, upstream: api, access: {issuers: [dev]}, quotas: [new]}]
