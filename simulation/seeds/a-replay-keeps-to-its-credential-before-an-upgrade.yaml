# Seed 1230174 violated `once`: in a cluster that still used the previous protocol, the anonymous callers of a route shared
# their idempotency keys, so a response was replayed to another credential. Shrunk from 13 faults.
seed: 1230174
for: 4s
calm: 2s
nodes: 3
faults:
  - at 1s upgrade node-1
traffic:
  - {route: checkout, token: none, method: POST, rate: 3/s, retry_credential: renewed}
gateway:
  - |
    upstreams: {api: {endpoints: ["http://api.internal:8080"]}}
    routes:
      - {name: checkout, match: {path: /checkout}, upstream: api, access: public, idempotency_keys: {}}
