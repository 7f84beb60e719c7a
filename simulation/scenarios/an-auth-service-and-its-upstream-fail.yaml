# Cached approvals bridge the first 2 s of an outage of the auth service, and no more. Later the upstream fails, and
# stored responses bridge 3 s of that.
for: 22s
calm: 4s
nodes: 1
network: {delay: 1ms to 2ms}
disk: {sync: 1ms to 2ms}
faults:
  - at 1s upstream auth fails for 5s
  - at 11s upstream shop fails for 6s
traffic:
  - {route: prices, tenant: acme, rate: 10/s}
  - {route: prices, tenant: mallory, rate: 1/s, token: forged}
expect:
  - {served: 100%, tenant: acme, before: 1.900s}
  - {served: 0, tenant: acme, after: 3.100s, before: 5.900s}
  - {served: 100%, tenant: acme, after: 11s, before: 12.900s}
  - {served: 0, tenant: acme, after: 14.100s, before: 16.900s}
  - {served: 0, tenant: mallory}
gateway:
  - |
    upstreams:
      shop: {endpoints: "http://shop.example"}
      auth: {endpoints: "http://auth.example"}
    issuers:
      accounts: {service: {upstream: auth, path: /verify, cache_for: 2s}, tenant_claim: x-tenant}
    quotas:
      monthly: {key: tenant, limit: 1000, period: month}
    routes:
      - {name: prices, match: {path: /prices}, upstream: shop, access: {issuers: [accounts]}, quotas: [monthly], stale_if_error: 3s}
