# Seed 1250179 violated `runs`: a joining node lost its disk while it caught up, and could not join again until the
# catch-up of its old Raft ID timed out. The slow link makes the catch-up last about a second.
for: 8s
calm: 3s
nodes: 3
network: {delay: 1ms}
disk: {sync: 1ms}
traffic:
  - {route: shop, rate: 1/s, spread: to node-1}
faults:
  - at 1s join
  - at 1.001s slow node-1 node-4 by 100ms for 3s
  - at 2.200s wipe node-4 for 300ms
gateway:
  - |
    upstreams: {shop: {endpoints: "http://shop.example"}}
    routes: [{name: shop, match: {path: /}, upstream: shop, access: public}]
