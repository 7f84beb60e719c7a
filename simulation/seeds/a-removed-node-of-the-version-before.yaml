# Seed 285 broke `runs`: a node of the version before was cut off while it was removed, and the others went on to the newer protocol.
# They told it to upgrade, and nobody did, so it never learned that it was removed. A bug of the simulator's operator.
seed: 285
for: 30s
calm: 9s
nodes: 3
network: {delay: 1ms to 2ms}
disk: {sync: 0s to 1ms}
faults:
  - at 100ms isolate node-1 for 20s
  - at 1s upgrade node-2
  - at 5.500s upgrade node-3
  - at 8s leave node-1
traffic:
  - {route: api, tenant: globex, rate: 2/s}
gateway:
  - |
    upstreams: {api: {endpoints: ["http://api.internal:8080"]}}
    routes: [{name: api, match: {path: /api}, upstream: api, access: public}]
