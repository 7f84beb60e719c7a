# Seeds 83 and 98: the request of a client that had left was forwarded and cancelled at once, before its body was sent. The
# simulated upstream ignored the truncated body and kept working, so it had one request more than the limit.
seed: 4
for: 10s
calm: 2s
nodes: 1
traffic:
  - {route: api, tenant: acme, rate: 30/s, method: POST, response_time: 1s to 3s, failures: [disconnect, disconnect]}
faults: []
gateway:
  - |
    upstreams: {api: {endpoints: ["http://api.internal:8080"]}}
    issuers: {dev: {issuer: dev, audiences: [api], keys: [{kid: dev, algorithm: HS256, secret: {file: dev.secret}}]}}
    quotas: {parallel: {key: tenant, concurrent: 30, wait: 1s}}
    routes: [{name: api, match: {path: /api}, upstream: api, access: {issuers: [dev]}, quotas: [parallel]}]
