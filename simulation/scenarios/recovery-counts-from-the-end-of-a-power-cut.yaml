# The recovery is measured from the end of the fault, which is long before the fault-free period.
for: 10s
calm: 1s
nodes: 3
network: {delay: 1ms}
disk: {sync: 1ms}
traffic: [{route: shop, rate: 5/s}]
faults: [at 1s all-power lost for 1s]
expect: [{recovery: 50ms to 4s}]
gateway:
  - |
    upstreams: {shop: {endpoints: "http://shop.example"}}
    quotas: {rate: {key: tenant, limit: 100/s}}
    routes: [{name: shop, match: {path: /}, upstream: shop, access: {api_keys: true}, quotas: [rate]}]
