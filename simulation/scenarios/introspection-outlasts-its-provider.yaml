# A confirmed token is accepted for 1 s, and for 3 s more while the identity provider fails. Then it gets 503.
for: 14s
calm: 4s
nodes: 1
network: {delay: 1ms to 2ms}
disk: {sync: 1ms to 2ms}
faults:
  - at 2s provider fails for 7s
traffic:
  - {route: orders, tenant: acme, rate: 10/s}
  - {route: orders, tenant: mallory, rate: 1/s, token: forged}
expect:
  - {served: 100%, tenant: acme, before: 4.900s}
  - {served: 0, tenant: acme, after: 6.100s, before: 8.900s}
  - {served: 100%, tenant: acme, after: 9.100s}
  - {served: 0, tenant: mallory}
gateway:
  - |
    upstreams:
      shop: {endpoints: "http://shop.example"}
    issuers:
      machines:
        issuer: https://id.example
        audiences: [api]
        introspection:
          url: https://id.example/introspect
          client_id: gateway
          client_secret: {file: provider.secret}
          cache_for: 1s
          stale_if_error: 3s
    routes:
      - {name: orders, match: {path: /orders}, upstream: shop, access: {issuers: [machines]}}
