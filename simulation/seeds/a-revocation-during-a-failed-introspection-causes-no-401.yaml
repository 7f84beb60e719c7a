# Seed 61: another tenant's revocation changed the keyring while an introspection call hung. The node then discarded the
# call's result, and returned 401 for a valid token instead of 503.
for: 12s
calm: 4s
nodes: 1
network: {delay: 1ms to 2ms}
disk: {sync: 1ms to 2ms}
faults:
  - at 1s provider hangs for 7s
  - at 4s revoke every 500ms for 1s
traffic:
  - {route: orders, tenant: acme, rate: 2/s}
  - {route: reports, tenant: globex, rate: 2/s}
gateway:
  - |
    upstreams:
      shop: {endpoints: "http://shop.example"}
    issuers:
      machines:
        issuer: https://id.example
        audiences: [api]
        introspection: {url: "https://id.example/introspect", client_id: gateway, client_secret: {file: provider.secret}, cache_for: 1s, stale_if_error: 0s}
    quotas: {per-tenant: {key: tenant, limit: 100/s}}
    routes:
      - {name: orders, match: {path: /orders}, upstream: shop, access: {issuers: [machines]}}
      - {name: reports, match: {path: /reports}, upstream: shop, access: {api_keys: true}, quotas: [per-tenant]}
