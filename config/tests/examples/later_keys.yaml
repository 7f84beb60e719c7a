# A fuzz seed with the keys that ../canonical/every_key.yaml lacks.
upstreams:
  shop:
    endpoints:
      - http://10.0.0.1:8080
      - {url: "http://10.0.0.2:8080", weight: 3, zone: eu-1a}
      - {url: "http://10.0.9.1:8080", backup: true}
    drained: ["http://10.0.0.1:8080"]
    balance: {hash: {cookie: session}}
    dns_refresh_interval: 30s
    retries_max: 1
    retry_budget: 10%
    eject_after: 3
    eject_for: 10s
    eject_share: 30%
    health_check: {path: /health, status: 200, contains: ok, interval: 2s, timeout: 500ms, unhealthy_after: 2, healthy_after: 3}
    connect_timeout: 500ms
    response_timeout: 30s
    body_idle_timeout: 1m
    idle_timeout: 30s
    tunnel_idle_timeout: 30m
    connection_age_max: 1h
    connections_max: 512
    adaptive_concurrency: true
    preserve_host: true
    response_headers_max: 200
  catalogue:
    endpoints: https://catalogue.internal:8443
    protocol: http2
    streams_max: 200
    balance: {hash: {header: x-user}}
    hash_balance_factor: 150
    deadline_header: grpc-timeout
    health_check: {grpc: shop.v1.Catalogue, host: catalogue.example, port: 8444}
    tls: {ca: internal-ca.pem, server_name: catalogue.example, certificate: gateway.pem, key: gateway.key}
  chat: {endpoints: "http://10.0.0.5", credential: {env: KEY, header: x-key, scheme: Token}}
issuers:
  main:
    issuer: https://id.example
    audiences: [api, web]
    jwks_url: https://id.example/keys
    ca: internal-ca.pem
    types: [at+jwt, JWT]
    leeway: 5s
    lifetime_max: 1h
    audience_claim: aud
    tenant_claim: org
    client_claim: azp
    scope_claim: scp
    login: {client_id: web, client_secret: {env: LOGIN_SECRET}, scopes: [offline_access]}
    introspection:
      url: https://id.example/introspect
      client_id: gateway
      client_secret: {file: introspection.secret}
      cache_for: 1m
      stale_if_error: 5m
  internal:
    issuer: internal
    audiences: api
    keys:
      - {kid: old, algorithm: HS256, secret: {file: internal.secret}}
      - {kid: new, algorithm: HS256, secret: {env: INTERNAL_SECRET}}
  partner:
    issuer: partner
    audiences: api
    keys:
      - {kid: a, algorithm: RS256, public_key: {file: partner.pem}}
      - {kid: b, algorithm: EdDSA, public_key: {pem: "-----BEGIN PUBLIC KEY-----\n...\n-----END PUBLIC KEY-----"}}
quotas:
  monthly: {key: tenant, limit: 10000, period: month, time_zone: Europe/Berlin, keep_periods: 3, notify_at: [80%]}
  spend: {key: tenant, unit: USD, limit: 19.99, period: never, mode: shadow, on_crash: forgive}
  parallel: {key: tenant, concurrent: 20}
  yearly: {key: tenant, limit: {included: 10, up_to: 50}, period: year, overflow: credit, overflow_after: included, notify_final: true}
  credit: {key: tenant, limit: 0, period: never, renamed_from: prepaid}
plans:
  gold: {limits: {monthly: unlimited}, models: [small]}
tenants:
  acme: {plan: gold, billing_anchor: 2026-01-31}
models:
  small: {max_input_tokens: 128000, max_output_tokens: 4096, per_million: {input: 0.15, cache_read: 0.075, cache_write: 0.2, output: 0.6}}
teams:
  pay:
    upstreams: [shop]
    quotas: [per-tenant]
    issuers: [main]
    flags: [new-checkout]
    hosts: [api.example.com]
    files: [pay-ca.pem]
    endpoint_hosts: ["*.pay.internal"]
    endpoint_networks: [10.1.0.0/16]
    trial_max: 10m
routes:
  - name: search
    match: {path: /search}
    priority: 10
    accept: [encoded-slashes]
    upstream: shop
    access: public
    timeout: 3s
    idempotent: true
    importance: low
    hedge_after: 200ms
    stale_if_error: 10m
    fallback: {status: 503, body: '{"results": []}', content_type: application/json}
    strip_prefix: true
    cors: {origins: "https://*.shop.example", credentials: true, headers: [content-type], expose: [x-total-count], max_age: 1h}
  - {name: pay, match: {path: /pay}, upstream: shop, access: {issuers: main}, idempotency_keys: {keep_for: 48h}}
  - {name: chat, match: {path: /chat}, upstream: chat, access: public, upgrades: [websocket]}
  - {name: usage, match: {path: /usage}, usage: true, access: {issuers: main}}
  - {name: rank, match: {path: /rank}, upstream: chat, access: {issuers: main}, meter: {pointer: /cost, reserve: 0.5}, quotas: [spend]}
  - name: llm
    match: {path: /llm}
    upstream: chat
    access: {issuers: main}
    meter: {api: openai-chat, models: [small], input_bytes_per_token: 2, body_bytes_max: 1MiB}
    quotas: [spend, parallel, {quota: monthly, cost: {reserve: 5, settle: {header: x-cost}}}]
    refund_on: [429, 5xx]
    on_disconnect: cancel
  - name: guarded
    match: {path: /guarded}
    upstream: catalogue
    access:
      issuers: [main]
      api_keys: true
      client_certificates: true
      login: false
      credential_from: [authorization, {header: x-api-key}, {cookie: access}, {query: access_token}, {websocket_protocol: bearer}]
      scopes: ["orders:read"]
      any_scope: [staff, support]
      claims: {email_verified: "true"}
      forward_credential: true
      identity_headers: {x-tenant: tenant, x-email: {claim: email}}
      serve_stale_for: 5m
    forward_auth: {upstream: shop, path: /verify, copy_headers: [x-user], timeout: 500ms, cache_for: 10s, cache_by: [cookie]}
    slo: {availability: 99.9%, latency: {threshold: 300ms, target: 99%}}
