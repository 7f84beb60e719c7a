# Seed 1250280 violated `panics`: the replica failed while the node shut down after another failure, and the node reported
# only the replica's error.
for: 8s
calm: 3s
nodes: 3
network: {delay: 1ms}
disk: {sync: 1ms}
traffic:
  - {route: shop, rate: 10/s, spread: to node-1}
faults:
  - at 1s panic node-1 in accounts
  - at 1s panic node-1 in accounts
  - at 1s panic node-1 in accounts
  - at 1s panic node-1 in accounts
  - at 1s panic node-1 in accounts
  - at 1s panic node-1 in accounts
  - at 2.500s panic node-1 in view-lease
gateway:
  - |
    upstreams: {shop: {endpoints: "http://shop.example"}}
    quotas: {daily: {key: all, limit: 1000, period: day}}
    routes: [{name: shop, match: {path: /}, upstream: shop, access: public, quotas: [daily]}]
