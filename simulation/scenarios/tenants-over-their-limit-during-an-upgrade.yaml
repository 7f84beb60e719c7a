# Two tenants send twice their limit while the nodes are upgraded, one of them with a rollback.
# Both limits are used, and never exceeded.
for: 40s
calm: 15s
nodes: 3
network: {delay: 1ms to 2ms}
disk: {sync: 1ms to 4ms}
traffic:
  - {route: small, tenant: acme, rate: 20/s, spread: in turn}
  - {route: large, tenant: globex, rate: 100/s, spread: in turn}
faults:
  - at 1s upgrade node-1
  - at 6s upgrade node-1
  - at 11s upgrade node-1
  - at 16s upgrade node-2
  - at 21s upgrade node-3
expect:
  - {utilisation: at least 95%, quota: small, tenant: acme}
  - {utilisation: at least 95%, quota: large, tenant: globex}
gateway:
  - |
    upstreams: {api: {endpoints: ["http://api.internal:8080"]}}
    issuers: {login: {issuer: "https://login.example", audiences: [api], keys: [{kid: "1", algorithm: RS256, public_key: {file: login.pem}}]}}
    quotas: {small: {key: tenant, limit: 10/s}, large: {key: tenant, limit: 50/s}}
    routes:
      - {name: small, match: {path: /small}, upstream: api, access: {issuers: [login]}, quotas: [small]}
      - {name: large, match: {path: /large}, upstream: api, access: {issuers: [login]}, quotas: [large]}
