# With a round trip of 150 ms, followers need over a second to notice that the leader is paused. Requests that need the leader wait
# for its successor, and none fails.
for: 16s
calm: 4s
nodes: 3
network: {delay: 1ms to 2ms}
disk: {sync: 1ms to 4ms}
traffic:
  - {route: api, rate: 5/s, spread: to node-2, during: 7s to 11s}
faults:
  - at 1ms slow node-1 node-2 by 75ms for 7s
  - at 1ms slow node-1 node-3 by 75ms for 7s
  - at 7s pause node-1 for 4s
expect:
  - {served: 100%}
gateway:
  - |
    upstreams: {api: {endpoints: ["http://api.internal:8080"]}}
    quotas: {limit: {key: route, limit: 30/s}}
    routes: [{name: api, match: {path: /api}, upstream: api, access: public, quotas: [limit]}]
