# All nodes stop gracefully, which syncs their logs. After their restart they acknowledge a revision, and then lose power.
nodes: 3
network: {delay: 1ms to 2ms}
disk: {sync: 1ms to 4ms}
drain_delay: 0s
for: 8s
calm: 1s
traffic: [{route: api, rate: 1/s}]
faults:
  - at 100ms stop node-1 node-2 node-3 for 100ms
  - at 5s revision
  - at 6s all-power lost for 100ms
gateway:
  - |
    upstreams: {api: {endpoints: ["http://api.internal:8080"]}}
    routes: [{name: api, match: {path: /api}, upstream: api, access: public}]
  - |
    upstreams: {api: {endpoints: ["http://api.internal:8080"]}}
    routes:
      - {name: api, match: {path: /api}, upstream: api, access: public}
      - {name: new, match: {path: /new}, upstream: api, access: public}
