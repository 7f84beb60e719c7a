# A tenant exceeds its limit during a fault that costs no token, so it must still get its whole rate.
for: 14s
calm: 1s
nodes: 3
network: {delay: 1ms to 2ms}
disk: {sync: 1ms to 4ms}
traffic:
  - {route: api, tenant: acme, rate: 50/s}
faults:
  - at 100ms upstream api slow by 50ms for 12s
gateway:
  - |
    upstreams: {api: {endpoints: ["http://api.internal:8080"]}}
    quotas: {limit: {key: tenant, limit: 30/s}}
    routes: [{name: api, match: {path: /api}, upstream: api, access: {api_keys: true}, quotas: [limit]}]
