# A bucket has time to refill during long responses. A burst arrives while their reservations are settled.
nodes: 3
network: {delay: 1ms to 2ms}
disk: {sync: 1ms to 4ms}
for: 4s
traffic:
  - {route: export, rate: 10/s, at_once: 10, spread: to node-1, response_time: 2.500s, headers_percent: 100, during: 100ms to 200ms}
  - {route: lookup, rate: 500/s, spread: to node-1, during: 2.580s to 2.660s}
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
