# Slow responses and clients that disconnect keep 20 slots busy, while one node is killed and another is cut off.
for: 24s
calm: 6s
nodes: 5
network: {delay: 1ms to 2ms}
disk: {sync: 1ms to 4ms}
traffic:
  - {route: api, tenant: acme, rate: 15/s, response_time: 500ms to 3s, failures: [disconnect, disconnect]}
  - {route: api, tenant: acme, rate: 2/s, response_time: 8s to 10s, protocol: http2}
faults:
  - at 2s kill holder for 10s
  - at 10s isolate node-4 for 8s
gateway:
  - |
    upstreams: {api: {endpoints: ["http://api.internal:8080"]}}
    issuers: {dev: {issuer: dev, audiences: [api], keys: [{kid: dev, algorithm: HS256, secret: {file: dev.secret}}]}}
    quotas: {parallel: {key: tenant, concurrent: 20}}
    routes: [{name: api, match: {path: /api}, upstream: api, access: {issuers: [dev]}, quotas: [parallel]}]
