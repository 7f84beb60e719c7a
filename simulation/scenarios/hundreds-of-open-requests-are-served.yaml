# One client has 200 requests open at one node. Without a fault, there is nothing to recover from.
for: 6s
nodes: 3
network: {delay: 1ms}
disk: {sync: 1ms}
traffic: [{route: shop, rate: 50/s, response_time: 4s, spread: to node-1}]
faults: []
expect: [{served: 100%}, {recovery: 0s}]
gateway:
  - |
    upstreams: {shop: {endpoints: "http://shop.example"}}
    quotas: {rate: {key: tenant, limit: 100/s}}
    routes: [{name: shop, match: {path: /}, upstream: shop, access: {api_keys: true}, quotas: [rate]}]
