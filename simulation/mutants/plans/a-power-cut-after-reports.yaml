# All nodes lose their power while a job queue reports its costs, and repeats them.
nodes: 3
network: {delay: 1ms to 2ms}
disk: {sync: 1ms to 4ms}
for: 9s
calm: 4s
traffic: [{route: api, token: none, rate: 1/s}]
faults: [at 2s all-power lost for 1s]
gateway:
  - |
    upstreams: {api: {endpoints: ["http://api.internal:8080"]}}
    quotas:
      reported-total: {key: tenant, limit: 1000000000, period: month}
      reported-budget: {key: tenant, limit: 1000, period: month, overflow: reported-credit}
      reported-credit: {key: tenant, limit: 50000, period: never}
    routes: [{name: api, match: {path: /api}, upstream: api, access: public}]
