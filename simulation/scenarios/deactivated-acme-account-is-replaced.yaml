# The CA deactivates the first account. The next attempt uses a new one.
for: 36s
calm: 26s
nodes: 3
network: {delay: 1ms to 2ms}
disk: {sync: 1ms to 4ms}
traffic:
  - {route: api, tenant: acme, rate: 2/s, spread: in turn}
faults:
  - at 0s ca deactivates for 3s
  - at 1s revision
gateway:
  - |
    upstreams: {api: {endpoints: ["http://api.internal:8080"]}}
    routes: [{name: api, match: {path: /api}, upstream: api, access: public}]
  - |
    upstreams: {api: {endpoints: ["http://api.internal:8080"]}}
    routes: [{name: api, match: {path: /api}, upstream: api, access: public}]
    acme: {hosts: [shop.example], directory: "http://127.0.0.1:14000/dir"}
