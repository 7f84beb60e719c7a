# acme uses up the free plan, subscribes while the leader dies, and cancels in the next minute. Each period has its whole limit.
# globex spends its included amount, then its credit, and then has overage.
nodes: 3
network: {delay: 1ms to 2ms}
disk: {sync: 1ms to 4ms}
for: 23s
calm: 6s
start: "2027-01-15T09:30:50Z"
traffic:
  - {route: api, tenant: acme, rate: 10/s}
  - {route: api, tenant: globex, rate: 10/s}
  - {route: api, tenant: initech, rate: 20/s}
faults:
  - at 2s tenant initech subscribe free
  - at 4s tenant acme subscribe paid
  - at 4.050s kill leader for 1s
  - at 16s tenant acme subscribe free
expect:
  - {admitted: 5, tenant: acme, before: 4s}
  - {admitted: 5, tenant: acme, after: 15s}
gateway:
  - |
    upstreams: {api: {endpoints: ["http://api.internal:8080"]}}
    issuers: {dev: {issuer: dev, audiences: [api], keys: [{kid: dev, algorithm: HS256, secret: {file: dev.secret}}]}}
    quotas:
      monthly: {key: tenant, limit: 5, period: month, overflow: credit, overflow_after: included}
      credit: {key: tenant, limit: 0, period: never}
    plans:
      free: {limits: {monthly: 5}}
      paid: {limits: {monthly: {included: 10, up_to: 20}}}
      large: {limits: {monthly: {included: 10, up_to: 100000}}}
    tenants: {globex: {plan: large, limits: {credit: 25}}, initech: {plan: large}}
    routes: [{name: api, match: {path: /api}, upstream: api, access: {issuers: [dev]}, quotas: [monthly]}]
