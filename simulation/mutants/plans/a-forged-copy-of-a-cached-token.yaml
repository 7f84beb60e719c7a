# A forged token differs from a valid one only in its signature.
for: 5s
calm: 5s
nodes: 3
traffic:
  - {route: api, tenant: globex, client: shop, rate: 5/s}
  - {route: api, tenant: globex, client: shop, rate: 5/s, token: forged}
faults: []
gateway:
  - |
    upstreams: {api: {endpoints: ["http://api.internal:8080"]}}
    issuers: {login: {issuer: "https://login.example", audiences: [api], keys: [{kid: one, algorithm: HS256, secret: {file: login.secret}}]}}
    routes: [{name: api, match: {path: /api}, upstream: api, access: {issuers: [login]}}]
