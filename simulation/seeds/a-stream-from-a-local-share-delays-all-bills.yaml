# Seed 1030142: paused nodes resume after the period's end, and admit long streams from their local shares. Until those end, no row
# of the period becomes final. The invariant `final` took that for a violation.
seed: 1030142
for: 30s
calm: 9s
nodes: 3
network: {delay: 1ms to 2ms}
disk: {sync: 4ms to 40ms}
snapshot_after_entries: 20000
bounds: {entry_draws: 1}
start: "2028-02-28T23:59:46Z"
faults:
  - at 2.530s tenant wayne subscribe free
  - at 2.951s no-secret follower for 53ms
  - at 8.836s pause leader for 6.429s
  - at 10.866s pause holder for 8.526s
  - at 11.698s pause node-2 for 2.871s
  - at 14.246s tenant wayne anchor 2025-01-31
  - at 14.906s quota-grant output umbrella 50
  - at 15.652s quota-reset calls acme
  - at 15.820s pause node-2 for 5.180s
traffic:
  - {route: calls, tenant: acme, rate: 1/300ms, at_once: 6, spread: in turn, method: POST, token: good, protocol: http2, failures: [error, overrun, no-usage]}
  - {route: bundle, tenant: globex, rate: 1/300ms, at_once: 6, spread: skewed, method: POST, token: good, protocol: http1, response_time: 0s to 300ms, failures: [error, overrun, no-usage]}
  - {route: prepaid, tenant: hooli, rate: 1/300ms, at_once: 1, spread: in turn, method: POST, token: good, protocol: http1, response_time: 200ms to 2s, failures: [error, overrun, no-usage]}
  - {route: calls, tenant: initech, rate: 1/150ms, at_once: 6, spread: in turn, method: POST, token: good, protocol: http2, response_time: 200ms to 2s, failures: [error, overrun, no-usage]}
  - {route: stream, tenant: umbrella, rate: 2/s, at_once: 1, spread: in turn, method: POST, token: good, protocol: http1, during: 11s to 14s, response_time: 7s to 10s}
  - {route: calls, tenant: wayne, rate: 5/s, at_once: 1, spread: in turn, method: POST, token: good, protocol: http1, response_time: 200ms to 2s}
expect: []
gateway:
  - |
    upstreams:
      api:
        endpoints: ["http://api.example:80"]
        response_timeout: 4s
        body_idle_timeout: 6s
    issuers:
      dev:
        issuer: quorumgate-dev
        audiences: [quorumgate]
        keys: [{kid: dev, algorithm: "HS256", secret: {file: dev.secret}}]
    quotas:
      bundle:
        key: [tenant]
        limit: {included: 20, up_to: 50000}
        period: month
        overdraft: one-request
        overflow: credit
        overflow_after: included
      calls:
        key: [tenant]
        limit: {included: 150, up_to: 300}
        period: month
        overdraft: one-request
      credit:
        key: [tenant]
        limit: 60
        period: never
        overdraft: one-request
        on_quorum_loss: local-share
      extra:
        key: [tenant]
        limit: 300/min
      output:
        key: [tenant]
        limit: {included: 100, up_to: 5000}
        period: month
        unit: tokens
        overdraft: one-request
    plans:
      free:
        limits: {bundle: 60, calls: 60}
      gold:
        limits: {bundle: 300, calls: {included: 300, up_to: unlimited}}
      standard: {}
      starter:
        limits: {bundle: {included: 60, up_to: 150}, calls: {included: 60, up_to: 150}}
    tenants:
      acme:
        plan: standard
        billing_anchor: "2025-01-31"
      globex:
        plan: standard
        billing_anchor: "2025-01-31"
      initech:
        limits: {calls: {included: 150, up_to: 50000}}
        billing_anchor: "2025-01-15"
      umbrella:
        plan: gold
        billing_anchor: "2025-01-31"
    routes:
      - name: stream
        match: {path: /stream}
        upstream: api
        access: {issuers: [dev]}
        quotas: [{quota: output}]
        meter: {pointer: /cost, reserve: 100}
      - name: prepaid
        match: {path: /prepaid}
        upstream: api
        access: {issuers: [dev]}
        quotas: [{quota: credit, cost: {reserve: 10, settle: {header: x-cost}}}]
      - name: calls
        match: {path: /calls}
        upstream: api
        access: {issuers: [dev]}
        quotas: [{quota: calls, cost: {reserve: 10, settle: {header: x-cost}}}, {quota: extra, cost: 2}]
      - name: bundle
        match: {path: /bundle}
        upstream: api
        access: {issuers: [dev]}
        quotas: [{quota: bundle, cost: {reserve: 10, settle: {header: x-cost}}}]
    quorum_loss: {serve_for: 1h}
