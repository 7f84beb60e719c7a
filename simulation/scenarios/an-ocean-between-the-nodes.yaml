# The round trip between nodes is 200 ms. The default burst of one second is just enough: a tenant below its limit is
# always served. One that sends exactly its limit, or three times as much, gets nearly all of it.
for: 45s
calm: 5s
nodes: 3
network: {delay: 1ms to 2ms}
disk: {sync: 1ms to 4ms}
traffic:
  - {route: api, tenant: acme, rate: 70/s}
  - {route: api, tenant: globex, rate: 100/s}
  - {route: api, tenant: initech, rate: 300/s}
faults:
  - at 1ms slow node-1 node-2 by 100ms for 39s
  - at 1ms slow node-1 node-3 by 100ms for 39s
  - at 1ms slow node-2 node-3 by 100ms for 39s
expect:
  - {served: 100%, tenant: acme, after: 5s}
  - {served: at least 99%, tenant: globex, after: 5s}
  - {utilisation: at least 95%, quota: limit, tenant: initech, after: 5s, before: 39s}
gateway:
  - |
    upstreams: {api: {endpoints: ["http://api.internal:8080"]}}
    issuers:
      login:
        issuer: https://login.example
        audiences: [api]
        keys: [{kid: "1", algorithm: RS256, public_key: {file: login.pem}}]
    quotas: {limit: {key: tenant, limit: 100/s}}
    routes: [{name: api, match: {path: /api}, upstream: api, access: {issuers: [login]}, quotas: [limit]}]
