# A node is paused until the ledger has taken its rate share back and is full again. The surge goes to that node alone, and no request
# waits during the pause, so nothing but the expiry makes the node close the share.
for: 21s
calm: 6s
nodes: 3
network: {delay: 1ms to 2ms}
disk: {sync: 0s to 1ms}
traffic:
  - {route: api, rate: 10/s, spread: to node-3, during: 0s to 6.500s}
  - {route: api, rate: 400/s, spread: to node-3, during: 16s to 17.500s}
faults:
  - at 6.500s pause node-3 for 8s
gateway:
  - |
    upstreams: {api: {endpoints: ["http://api.internal:8080"]}}
    quotas: {limit: {key: route, limit: {rate: 64/s, burst: 128}}}
    routes: [{name: api, match: {path: /api}, upstream: api, access: public, quotas: [limit]}]
