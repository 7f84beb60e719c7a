# Each `revoke` names the issuer, and each revision renames it. One tenant is revoked before the first rename, one while a
# follower is isolated and still has the first name, and one before the first name returns. A node then restarts.
for: 18s
calm: 3s
nodes: 3
network: {delay: 1ms to 2ms}
disk: {sync: 1ms to 4ms}
traffic: [{route: shop, rate: 20/s}]
faults:
  - at 1s revoke every 50ms for 13s
  - at 2s isolate node-3 for 3s
  - at 2.5s revision
  - at 3s revoke every 50ms for 11s
  - at 8s revision
  - at 9s revoke every 50ms for 5s
  - at 10s revision
  - at 11s kill node-2 for 1s
gateway:
  - |
    upstreams: {shop: {endpoints: "http://shop.example"}}
    issuers: {main: {issuer: members, audiences: [api], keys: [{kid: dev, algorithm: HS256, secret: {file: dev.secret}}]}}
    quotas: {rate: {key: tenant, limit: 100/s}}
    routes: [{name: shop, match: {path: /}, upstream: shop, access: {issuers: [main]}, quotas: [rate]}]
  - |
    upstreams: {shop: {endpoints: "http://shop.example"}}
    issuers: {customers: {issuer: members, audiences: [api], keys: [{kid: dev, algorithm: HS256, secret: {file: dev.secret}}]}}
    quotas: {rate: {key: tenant, limit: 100/s}}
    routes: [{name: shop, match: {path: /}, upstream: shop, access: {issuers: [customers]}, quotas: [rate]}]
  - |
    upstreams: {shop: {endpoints: "http://shop.example"}}
    issuers: {users: {issuer: members, audiences: [api], keys: [{kid: dev, algorithm: HS256, secret: {file: dev.secret}}]}}
    quotas: {rate: {key: tenant, limit: 100/s}}
    routes: [{name: shop, match: {path: /}, upstream: shop, access: {issuers: [users]}, quotas: [rate]}]
  - |
    upstreams: {shop: {endpoints: "http://shop.example"}}
    issuers: {main: {issuer: members, audiences: [api], keys: [{kid: dev, algorithm: HS256, secret: {file: dev.secret}}]}}
    quotas: {rate: {key: tenant, limit: 100/s}}
    routes: [{name: shop, match: {path: /}, upstream: shop, access: {issuers: [main]}, quotas: [rate]}]
