# Requests that queue for tokens per second hold all slots, and get `over-quota` in the end. Others rightly get `concurrency-exceeded`.
seed: 680259
for: 26.091s
calm: 9s
nodes: 3
network: {delay: 1ms to 2ms}
disk: {sync: 4ms to 40ms}
snapshot_after_entries: 20000
start: "2026-03-29T21:59:52Z"
faults:
  - at 16.983s quota-grant soft acme 200
  - at 17.091s revision
traffic:
  - {route: shadow, tenant: acme, rate: 5/s, at_once: 1, spread: hops every 700ms, method: GET, token: good, protocol: http1, response_time: 0s to 1s}
  - {route: llm, tenant: acme, rate: 10/s, at_once: 1, spread: in turn, method: POST, token: good, protocol: http2, response_time: 200ms to 2s, failures: [disconnect, error, truncated, overrun, no-usage]}
expect: []
gateway:
  - |
    upstreams:
      first: {endpoints: ["http://first.example", "http://another.example"], response_timeout: 4s, body_idle_timeout: 4s, connect_timeout: 1s}
      second: {endpoints: ["http://second.example"], protocol: http2, response_timeout: 4s, body_idle_timeout: 4s, connect_timeout: 1s}
      third: {endpoints: ["http://third.example"], response_timeout: 4s, body_idle_timeout: 4s, connect_timeout: 1s}
    issuers:
      dev: {issuer: quorumgate-dev, audiences: [quorumgate], keys: [{kid: dev, algorithm: HS256, secret: {file: dev.secret}}]}
    quotas:
      parallel: {key: tenant, concurrent: 1}
      soft: {key: tenant, limit: 40, mode: shadow, period: day, time_zone: Europe/Berlin}
      soft-slots: {key: tenant, concurrent: 2, mode: shadow}
      soft-rate: {key: tenant, limit: 3/s, mode: shadow}
      organisation: {key: tenant, unit: requests, limit: 120, on_crash: forgive, period: day, time_zone: Europe/Berlin}
      team: {key: [tenant, client], limit: 75, period: day, time_zone: Europe/Berlin}
      burst: {key: tenant, limit: 10/s}
      spend: {key: tenant, unit: USD, limit: 2000, on_crash: deduct, period: day, time_zone: Europe/Berlin}
      tpm: {key: tenant, unit: tokens, limit: {rate: 3000/s, burst: 15000}}
      streams: {key: tenant, concurrent: 8}
    plans:
      free: {limits: {organisation: 60, spend: 1000}}
      standard: {limits: {}}
      gold: {limits: {organisation: 181, spend: 3001}}
    tenants:
      acme: {plan: standard}
    models:
      small: {max_input_tokens: 8000, max_output_tokens: 1000, per_million: {input: 150, cache_read: 75, output: 600}}
    routes:
      - {name: slow, match: {path: /slow}, upstream: third, access: {issuers: [dev]}, quotas: [parallel]}
      - {name: shadow, match: {path: /shadow}, upstream: first, access: {issuers: [dev]}, quotas: [soft, soft-slots, soft-rate]}
      - {name: teams, match: {path: /teams}, upstream: first, access: {issuers: [dev]}, quotas: [organisation, team, burst]}
      - {name: llm, match: {path: /llm}, upstream: third, access: {issuers: [dev]}, meter: {api: anthropic}, quotas: [spend, tpm, streams], on_disconnect: cancel}
  - |
    upstreams:
      first: {endpoints: ["http://first.example", "http://another.example"], response_timeout: 4s, body_idle_timeout: 4s, connect_timeout: 1s}
      second: {endpoints: ["http://second.example"], protocol: http2, response_timeout: 4s, body_idle_timeout: 4s, connect_timeout: 1s}
      third: {endpoints: ["http://third.example"], response_timeout: 4s, body_idle_timeout: 4s, connect_timeout: 1s}
    issuers:
      dev: {issuer: quorumgate-dev, audiences: [quorumgate], keys: [{kid: dev, algorithm: HS256, secret: {file: dev.secret}}]}
    quotas:
      parallel: {key: tenant, concurrent: 1}
      soft: {key: tenant, limit: 40, mode: shadow, period: day, time_zone: Europe/Berlin}
      soft-slots: {key: tenant, concurrent: 2, mode: shadow}
      soft-rate: {key: tenant, limit: 3/s, mode: shadow}
      organisation: {key: tenant, unit: requests, limit: 120, on_crash: forgive, period: day, time_zone: Europe/Berlin}
      team: {key: [tenant, client], limit: 75, period: day, time_zone: Europe/Berlin}
      burst: {key: tenant, limit: 10/s}
      spend: {key: tenant, unit: USD, limit: 2000, on_crash: deduct, period: day, time_zone: Europe/Berlin}
      tpm: {key: tenant, unit: tokens, limit: {rate: 3000/s, burst: 15000}}
      streams: {key: tenant, concurrent: 8}
    plans:
      free: {limits: {organisation: 60, spend: 1000}}
      standard: {limits: {}}
      gold: {limits: {organisation: 181, spend: 3001}}
    tenants:
      acme: {plan: free}
    models:
      small: {max_input_tokens: 8000, max_output_tokens: 1000, per_million: {input: 150, cache_read: 75, output: 600}}
    routes:
      - {name: slow, match: {path: /slow}, upstream: third, access: {issuers: [dev]}, quotas: [parallel]}
      - {name: shadow, match: {path: /shadow}, upstream: first, access: {issuers: [dev]}, quotas: [soft, soft-slots, soft-rate]}
      - {name: teams, match: {path: /teams}, upstream: first, access: {issuers: [dev]}, quotas: [organisation, team, burst]}
      - {name: llm, match: {path: /llm}, upstream: third, access: {issuers: [dev]}, meter: {api: anthropic}, quotas: [spend, tpm, streams], on_disconnect: cancel}
