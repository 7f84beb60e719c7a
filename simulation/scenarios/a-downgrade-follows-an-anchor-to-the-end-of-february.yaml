# An anchor on the 31st ends the period on February 28, and brings the scheduled downgrade forward. globex cancels its downgrade.
nodes: 3
network: {delay: 1ms to 2ms}
disk: {sync: 1ms to 4ms}
for: 12s
calm: 5s
start: "2027-02-27T23:59:53Z"
traffic:
  - {route: api, tenant: acme, rate: 10/s}
  - {route: api, tenant: globex, rate: 10/s}
faults:
  - at 1s tenant acme schedule free
  - at 1s tenant globex schedule free
  - at 2s tenant globex unschedule
  - at 3s tenant acme anchor 2027-01-31
  - at 4.500s kill leader for 1s
expect:
  - {admitted: 20, tenant: acme, before: 5s}
  - {admitted: 25, tenant: acme}
  - {admitted: 40, tenant: globex}
gateway:
  - |
    upstreams: {api: {endpoints: ["http://api.internal:8080"]}}
    issuers: {dev: {issuer: dev, audiences: [api], keys: [{kid: dev, algorithm: HS256, secret: {file: dev.secret}}]}}
    quotas: {monthly: {key: tenant, limit: {included: 10, up_to: 20}, period: month}}
    plans: {free: {limits: {monthly: 5}}}
    tenants: {globex: {billing_anchor: "2027-01-29"}}
    routes: [{name: api, match: {path: /api}, upstream: api, access: {issuers: [dev]}, quotas: [monthly]}]
