# The round trip between the nodes takes 200 ms, as over an ocean. With a burst of two seconds, a tenant that uses all of its limit is
# always served, and one that asks for three times as much gets nearly all of it. With the usual burst of a second, that holds for less.
for: 45s
calm: 5s
nodes: 3
network: {delay: 1ms to 2ms}
disk: {sync: 1ms to 4ms}
traffic:
  - {route: api, tenant: acme, rate: 70/s}
  - {route: api, tenant: globex, rate: 100/s}
  - {route: api, tenant: initech, rate: 300/s}
  - {route: api, tenant: hooli, rate: 300/s}
faults:
  - at 1ms slow node-1 node-2 by 100ms for 39s
  - at 1ms slow node-1 node-3 by 100ms for 39s
  - at 1ms slow node-2 node-3 by 100ms for 39s
expect:
  - {served: 100%, tenant: acme, after: 5s}
  - {served: 100%, tenant: globex, after: 5s}
  - {utilisation: at least 95%, quota: limit, tenant: initech, after: 5s, before: 39s}
  - {utilisation: at least 80%, quota: limit, tenant: hooli, after: 5s, before: 39s}
gateway:
  - |
    upstreams: {api: {endpoints: ["http://api.internal:8080"]}}
    issuers:
      login:
        issuer: https://login.example
        audiences: [api]
        keys: [{kid: "1", algorithm: RS256, public_key: {file: login.pem}}]
    quotas: {limit: {key: tenant, limit: {rate: 100/s, burst: 200}}}
    tenants:
      acme: {limits: {limit: 100/s}}
      hooli: {limits: {limit: 100/s}}
    routes: [{name: api, match: {path: /api}, upstream: api, access: {issuers: [login]}, quotas: [limit]}]
