# The leader begins a write of 8 s just before its disk recovers. It resigns 5 s later, which `successor` must allow.
seed: 40269
for: 21.096s
calm: 9s
nodes: 3
network: {delay: 1ms to 4ms}
disk: {sync: 0s to 1ms}
snapshot_after_entries: 30
faults:
  - at 940ms empty-clone holder for 2.500s
  - at 7.543s slow-disk leader by 4s for 4.553s
traffic:
  - {route: jobs, tenant: acme, rate: 1/60ms, at_once: 1, spread: in turn, method: POST, token: good, protocol: http2, response_time: 0s to 50ms}
gateway:
  - |
    upstreams:
      api: {endpoints: ["http://api.example"], response_timeout: 4s, body_idle_timeout: 6s, connect_timeout: 1s}
    issuers:
      dev: {issuer: quorumgate-dev, audiences: [quorumgate], keys: [{kid: dev, algorithm: HS256, secret: {file: dev.secret}}]}
    quotas: {rate: {key: tenant, limit: {rate: 100/s, burst: 100}}, calls: {key: tenant, limit: 100000, period: month}}
    routes:
      - {name: jobs, match: {path: /jobs}, upstream: api, access: {issuers: [dev]}, quotas: [rate, calls]}
