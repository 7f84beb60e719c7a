# Two listeners swap their ports while the leader dies. An isolated node then misses a removal, and catches up. The listeners of the
# last revision survive a power cut, and a new node opens them too.
for: 45s
calm: 12s
nodes: 3
network: {delay: 1ms to 2ms}
disk: {sync: 1ms to 4ms}
traffic:
  - {route: api, tenant: acme, rate: 2/s, spread: in turn}
faults:
  - at 2s revision
  - at 2.020s kill leader for 2s
  - at 12s isolate node-3 for 8s
  - at 13s revision
  - at 26s all-power torn for 1s
  - at 30s join
gateway:
  - |
    upstreams: {api: {endpoints: ["http://api.internal:8080"]}}
    routes: [{name: api, match: {path: /api}, upstream: api, access: public}]
    listeners: {shop: {port: 10001}, blog: {port: 10002}}
  - |
    upstreams: {api: {endpoints: ["http://api.internal:8080"]}}
    routes: [{name: api, match: {path: /api}, upstream: api, access: public}]
    listeners: {shop: {port: 10002}, blog: {port: 10001}}
  - |
    upstreams: {api: {endpoints: ["http://api.internal:8080"]}}
    routes: [{name: api, match: {path: /api}, upstream: api, access: public}]
    listeners: {shop: {port: 10002}, wiki: {port: 10003}}
