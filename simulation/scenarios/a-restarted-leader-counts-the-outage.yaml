# Two of three nodes are down, and one of them wins the election when they return. acme sends 80 % of its rate limit. The new leader
# continues the survivor's cluster time, so the rate shares of the failed processes have expired, and every request is served.
seed: 1
for: 22s
nodes: 3
network: {delay: 1ms to 2ms}
disk: {sync: 1ms to 4ms}
load_balancer: {checks: [/readyz/tokens, /readyz], interval: 1s, fall: 2, rise: 1, retries: 3}
traffic:
  - {route: orders, tenant: acme, rate: 80/s, spread: balanced}
faults:
  - at 4s kill node-1 node-2 for 7s
expect:
  - {served: 100%, after: 10s}
gateway:
  - |
    quorum_loss: {serve_for: 1h, rate_limits: whole}
    upstreams: {shop: {endpoints: ["http://shop.internal:8080"]}}
    quotas:
      per-second: {key: tenant, limit: 100/s}
      monthly: {key: tenant, limit: 1000000, period: month}
    routes:
      - {name: orders, match: {path: /orders}, upstream: shop, access: {api_keys: true}, quotas: [per-second, monthly]}
