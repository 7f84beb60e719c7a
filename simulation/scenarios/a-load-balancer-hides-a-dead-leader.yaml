# Only a request that the leader is serving when it dies can be lost.
for: 10s
calm: 2s
nodes: 3
network: {delay: 1ms}
disk: {sync: 1ms}
load_balancer: {}
traffic: [{route: shop, rate: 20/s}]
faults: [at 2.025s kill leader for 5s]
expect: [{served: 100%}]
gateway:
  - |
    upstreams: {shop: {endpoints: "http://shop.example"}}
    quotas: {rate: {key: tenant, limit: 100/s}}
    routes: [{name: shop, match: {path: /}, upstream: shop, access: {api_keys: true}, quotas: [rate]}]
