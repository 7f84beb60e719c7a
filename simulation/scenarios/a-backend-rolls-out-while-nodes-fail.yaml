# Endpoints are replaced while a follower hears nothing, and while the leader dies. The last set survives a power cut, and reaches a new
# node in a snapshot.
for: 30s
calm: 10s
nodes: 3
network: {delay: 1ms to 2ms}
disk: {sync: 1ms to 4ms}
snapshot_after_entries: 8
traffic:
  - {route: api, tenant: acme, rate: 30/s, spread: in turn}
faults:
  - at 1s rollout
  - at 3s deaf node-3 for 3s
  - at 3.100s rollout
  - at 3.200s rollout
  - at 10s rollout
  - at 10.060s kill leader for 2s
  - at 14s rollout
  - at 16s all-power torn for 1s
  - at 19s join
gateway:
  - |
    upstreams: {api: {endpoint_set: api}}
    routes: [{name: api, match: {path: /api}, upstream: api, access: public}]
