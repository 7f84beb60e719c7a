# A host that never joined sends votes, entries and snapshots to all nodes.
nodes: 3
network: {delay: 1ms to 2ms}
disk: {sync: 1ms to 4ms}
for: 2s
traffic: [{route: api, rate: 2/s}]
faults: [at 100ms non-member every 20ms for 1s]
gateway:
  - |
    upstreams: {api: {endpoints: ["http://api.internal:8080"]}}
    routes: [{name: api, match: {path: /api}, upstream: api, access: public}]
