# Two of five nodes are cut off for longer than their slots last, while their TCP connections stay in use.
nodes: 5
network: {delay: 1ms to 2ms}
disk: {sync: 1ms to 4ms}
for: 28s
calm: 6s
traffic:
  - {route: api, tenant: acme, rate: 1/s}
faults: ["at 10s isolate node-4 node-5 for 12s"]
gateway:
  - |
    listeners: {simulated-database: {port: 8102, protocol: tcp}}
    upstreams:
      api: {endpoints: ["http://api.internal:8080"]}
      simulated-database: {endpoints: ["db.internal:5432"], protocol: tcp}
    issuers: {dev: {issuer: dev, audiences: [api], keys: [{kid: dev, algorithm: HS256, secret: {file: dev.secret}}]}}
    quotas: {simulated-database: {key: all, concurrent: 3}}
    routes: [{name: api, match: {path: /api}, upstream: api, access: {issuers: [dev]}}]
    tcp_routes:
      - {name: simulated-database, match: {listeners: simulated-database}, upstream: simulated-database, access: public, quotas: [simulated-database]}
