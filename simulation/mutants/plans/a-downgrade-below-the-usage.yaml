# The new plan includes less than the tenant has already used.
nodes: 3
network: {delay: 1ms to 2ms}
disk: {sync: 1ms to 4ms}
for: 5s
calm: 500ms
traffic: [{route: api, tenant: acme, rate: 10/s}]
faults: [at 4s tenant acme plan free]
gateway:
  - |
    upstreams: {api: {endpoints: ["http://api.internal:8080"]}}
    issuers: {dev: {issuer: dev, audiences: [api], keys: [{kid: dev, algorithm: HS256, secret: {file: dev.secret}}]}}
    quotas: {sold: {key: tenant, limit: {included: 100, up_to: 200}, period: month}}
    plans: {free: {limits: {sold: {included: 5, up_to: 200}}}}
    routes: [{name: api, match: {path: /api}, upstream: api, access: {issuers: [dev]}, quotas: [sold]}]
