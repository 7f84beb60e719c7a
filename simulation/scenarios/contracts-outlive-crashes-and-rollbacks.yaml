# Each revision and trial brings a new OpenAPI document. The leader dies while it is replicated, nodes get it from their disk or from
# the leader, and a trial is rolled back to the previous one. A node without it would close the route.
for: 45s
calm: 10s
nodes: 3
network: {delay: 1ms to 2ms}
disk: {sync: 1ms to 4ms}
traffic:
  - {route: api, tenant: acme, rate: 10/s, spread: in turn}
faults:
  - at 2s revision
  - at 2.030s kill leader for 2s
  - at 7s wipe follower for 1s
  - at 8s revision
  - at 17s all-power lost for 1s
  - at 21s join
  - at 26s trial of 3s
  - at 27s power-cut follower, torn, for 4s
expect:
  - {served: 100%, after: 35s}
gateway:
  - &gateway |
    upstreams: {api: {endpoints: ["http://api.internal:8080"]}}
    contracts: {orders: {file: orders.openapi.yaml, publish: /api/openapi.json}}
    routes: [{name: api, match: {path: /api}, upstream: api, access: public, contract: {name: orders, costs: {listOrders: 5}}}]
  - *gateway
  - *gateway
