# Seed 51007 found that a leader that resumed without a majority responded with 429 from its outdated ledger.
for: 18s
calm: 3s
nodes: 3
network: {delay: 1ms}
disk: {sync: 1ms}
traffic:
  - {route: shop, rate: 10/s, spread: to node-1}
faults:
  - at 3s isolate node-1 for 11s
  - at 3.020s pause node-1 for 8s
gateway:
  - |
    upstreams: {shop: {endpoints: "http://shop.example"}}
    quotas: {hourly: {key: all, limit: 3/h}}
    routes: [{name: shop, match: {path: /}, upstream: shop, access: public, quotas: [hourly]}]
