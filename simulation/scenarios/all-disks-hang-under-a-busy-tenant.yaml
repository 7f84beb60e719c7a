# The disks of all nodes hang under 400 requests per second. Only requests of the first 1.25 s may get 503.
# Detection takes 3.5 s from the last probe that succeeds, which can be 250 ms after the hang, and a request waits 2.5 s.
for: 16s
calm: 3s
nodes: 3
network: {delay: 1ms to 2ms}
disk: {sync: 1ms to 4ms}
traffic:
  - {route: api, tenant: acme, rate: 400/s, spread: in turn}
faults:
  - at 3s disk-hang node-1 node-2 node-3 for 9s
expect:
  - {served: 100%, after: 4250ms}
gateway:
  - |
    quorum_loss: {serve_for: 1h, rate_limits: whole}
    upstreams: {api: {endpoints: ["http://api.internal:8080"]}}
    quotas:
      rate: {key: tenant, limit: 1000/s}
      monthly: {key: tenant, limit: 100000, period: month}
    routes:
      - {name: api, match: {path: /api}, upstream: api, access: {api_keys: true}, quotas: [rate, monthly]}
