# A job queue reports its costs to the quota service, and repeats them at other nodes, while nodes crash and are cut off.
# Every acknowledged report is billed exactly once.
for: 26s
calm: 8s
nodes: 3
network: {delay: 2ms to 20ms}
disk: {sync: 1ms to 20ms}
traffic: [{route: api, token: none, rate: 2/s}]
faults:
  - at 1s kill leader for 1s
  - at 4s deaf node-2 for 3s
  - at 8s isolate leader for 3s
  - at 12s kill node-3 for 1s
  - at 15s all-power lost for 1s
gateway:
  - |
    upstreams: {api: {endpoints: ["http://api.internal:8080"]}}
    quotas:
      reported-total: {key: tenant, limit: 1000000000, period: month}
      reported-budget: {key: tenant, limit: 1000, period: month, overflow: reported-credit}
      reported-credit: {key: tenant, limit: 50000, period: never}
    routes: [{name: api, match: {path: /api}, upstream: api, access: public}]
