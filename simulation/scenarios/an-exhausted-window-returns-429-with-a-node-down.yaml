# One node is down while a tenant uses up its hourly window. Once that node's draw counts as spent, the tenant gets 429 and no 503.
for: 45s
nodes: 3
network: {delay: 1ms to 2ms}
disk: {sync: 1ms to 4ms}
traffic:
  - {route: api, tenant: acme, rate: 5/s, spread: to node-1}
faults:
  - at 3s kill node-3 for 32s
expect:
  - {refused: 100%, after: 25s, before: 34s}
gateway:
  - |
    upstreams: {api: {endpoints: ["http://api.internal:8080"]}}
    quotas: {hourly: {key: tenant, limit: 40, period: hour}}
    routes: [{name: api, match: {path: /api}, upstream: api, access: {api_keys: true}, quotas: [hourly]}]
