# A tenant spends its included amount, then a grant, and then a part of its credit.
for: 10s
calm: 2s
nodes: 3
network: {delay: 1ms to 2ms}
disk: {sync: 1ms to 4ms}
traffic:
  - {route: api, tenant: acme, rate: 5/s}
faults:
  - at 1s quota-grant monthly acme 10
gateway:
  - |
    upstreams: {api: {endpoints: ["http://api.internal:8080"]}}
    quotas:
      monthly: {key: tenant, limit: {included: 20, up_to: 1000}, period: month, overflow: credit, overflow_after: included}
      credit: {key: tenant, limit: 100, period: never}
    routes: [{name: api, match: {path: /api}, upstream: api, access: {api_keys: true}, quotas: [monthly]}]
