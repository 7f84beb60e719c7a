# A bucket has time to refill during long responses. Bursts arrive just before and after their reservations are settled.
nodes: 3
network: {delay: 1ms to 2ms}
disk: {sync: 1ms to 4ms}
for: 5.700s
traffic:
  - {route: export, rate: 1/300ms, at_once: 10, spread: to node-1, response_time: 10s}
  - {route: lookup, rate: 1/544ms, at_once: 10, spread: to node-1}
  - {route: lookup, rate: 1/551ms, at_once: 10, spread: to node-1}
  - {route: lookup, rate: 1/553ms, at_once: 10, spread: to node-1}
  - {route: lookup, rate: 1/557ms, at_once: 10, spread: to node-1}
faults: []
gateway:
  - |
    upstreams: {api: {endpoints: ["http://api.internal:8080"]}}
    quotas: {rate: {key: all, limit: {rate: 50/s, burst: 100}}}
    routes:
      - {name: lookup, match: {path: /lookup}, upstream: api, access: public, quotas: [{quota: rate, cost: 10}]}
      - name: export
        match: {path: /export}
        upstream: api
        access: public
        quotas: [{quota: rate, cost: {reserve: 10, settle: {header: x-cost}}}]
