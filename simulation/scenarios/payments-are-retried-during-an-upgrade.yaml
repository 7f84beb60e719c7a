# Clients retry their payments at two nodes with renewed credentials, while the cluster switches from protocol 11.
# No payment is executed twice, and no response goes to another caller.
for: 26s
calm: 10s
nodes: 3
upgrade_from: 11
network: {delay: 2ms to 20ms}
disk: {sync: 1ms to 20ms}
traffic:
  - {route: payments, tenant: payer, tenants: 3, method: POST, rate: 30/s, retry_credential: renewed}
  - {route: checkout, token: none, method: POST, rate: 30/s, retry_credential: renewed}
faults:
  - at 1s upgrade node-1
  - at 6s upgrade node-2
  - at 11s upgrade node-3
gateway:
  - |
    upstreams: {api: {endpoints: ["http://api.internal:8080"]}}
    issuers: {login: {issuer: "https://login.example", audiences: [api], keys: [{kid: "1", algorithm: RS256, public_key: {file: login.pem}}]}}
    routes:
      - {name: payments, match: {path: /payments}, upstream: api, access: {issuers: [login]}, idempotency_keys: {}}
      - {name: checkout, match: {path: /checkout}, upstream: api, access: public, idempotency_keys: {}}
