# Every key of a gateway configuration, with another value than its default where it has one.
upstreams:
  plain: {endpoints: "http://10.0.0.1:8080"}
  full:
    endpoints: ["https://shop.internal", "https://[2001:db8::1]:8443/"]
    connect_timeout: 2s
    response_timeout: 11s
    body_idle_timeout: 31s
    idle_timeout: 61s
    tunnel_idle_timeout: 6m
    connection_age_max: 1h
    connections_max: 257
    protocol: http2
    streams_max: 7
    preserve_host: true
    response_headers_max: 201
    tls: {ca: ca.pem, server_name: Shop.Internal, certificate: gateway.pem, key: gateway.key}
  shadow: {endpoints: ["http://10.0.0.3", "http://10.0.0.4:81"], tunnel_idle_timeout: 5m, connection_age_max: 5m}

issuers:
  shared:
    issuer: https://id.example
    audiences: [api, web]
    types: [JWT, at+jwt]
    keys:
      - {kid: a, algorithm: HS256, secret: {file: a.secret}}
      - {kid: b, algorithm: HS256, secret: {env: B_SECRET}}
    leeway: 0s
    lifetime_max: 1h
    tenant_claim: org
    client_claim: azp
    scope_claim: scp
  public:
    issuer: public
    audiences: api
    keys:
      - {kid: a, algorithm: RS256, public_key: {file: a.pem}}
      - kid: b
        algorithm: ES256
        public_key: {pem: "-----BEGIN PUBLIC KEY-----\nAAAA\n-----END PUBLIC KEY-----"}
      - {algorithm: EdDSA, public_key: {file: c.pem}}

quotas:
  per-tenant: {key: tenant, limit: 100/s, burst: 50, wait: 50ms, on_quorum_loss: local-share}
  per-client: {key: [route, client, tenant], limit: {rate: 5/min, burst: 9}}
  per-address: {key: address, limit: {at_most: 10 in any 1h}, on_quorum_loss: deny}
  all: {key: all, limit: {at_most: 10 in any 1h, burst: 4}}

plans:
  gold: {limits: {per-tenant: 1000/s, per-client: {rate: 50/min, burst: 50}}}
  empty: {}

tenants:
  acme: {plan: gold}
  "A!/b": {limits: {per-tenant: 10/s}}
  none: {}

flags:
  every: {tenants: [b, a], percentage: 0.5%, header: x-beta}
  nobody: {}
  one: {tenants: a}

routes:
  - name: first
    match:
      path: /a
      methods: [POST, GET]
      hosts: ["*.Example.com", api.example.]
      headers: {x-b: "1", x-a: {regex: "a|b"}}
      query: {page: {present: true}, "a b": ""}
      cookies: {s: {present: false}}
      sources: [10.0.0.0/8, "fd00::/8"]
      claims: {plan: [gold, silver], region: eu}
    priority: -7
    accept: [underscores, encoded-slashes, empty-segments]
    upstream: full
    access: {issuers: [shared, public], scopes: ["b:read", "a:read"], serve_stale_for: 10m}
    quotas: [per-tenant, {quota: per-client, cost: 2}, {quota: all}]
    timeout: 3s
    strip_prefix: true
    rewrite: {host: "internal.example:8080"}
    upgrades: [WebSocket, chat/2]
    headers:
      request: {remove: [authorization], set: {x-b: "1", x-a: "2"}, add: {x-c: ""}}
      response: {remove: server, add: {vary: x-branch}}
    mirror: {upstream: shadow, percentage: 10%, body_bytes_max: 1KiB, timeout: 2s}
    lifecycle:
      version: v1
      deprecated: 2026-01-01
      sunset: 2026-12-31T12:00:00+01:00
      info: https://docs.example/a
      successor: https://api.example/b
    flags: [one, every, nobody]
  - {name: exact, match: {path: {exact: /b}}, access: public, upstream: plain, quotas: [per-address]}
  - {name: prefix, match: {path: {prefix: /}}, access: public, upstream: plain, rewrite: {path: /x}}
  - {name: template, match: {path: {template: "/u/{a}/{b}/{c*}"}}, access: public, upstream: plain, rewrite: {template: "/{b}/{a}/{c*}"}}
  - {name: regex, match: {path: {regex: "/v[0-9]+/%41.*"}}, access: public, upstream: plain, mirror: {upstream: shadow, percentage: 100%}}
  - name: split
    match: {path: /split}
    access: {issuers: shared}
    split: {by: tenant, branches: [{upstream: plain, weight: 95}, {upstream: full, weight: 0}], override: {header: x-branch}}
  - name: split-by-client
    match: {path: /split/client}
    access: {issuers: public}
    split: {by: client, branches: [{upstream: plain, weight: 1}, {upstream: full, weight: 1}], override: {cookie: branch}}
  - name: split-by-address
    match: {path: /split/address}
    access: public
    split: {by: address, branches: [{upstream: plain, weight: 1}, {upstream: full, weight: 1}]}
  - name: split-by-request
    match: {path: /split/request}
    access: public
    split: {by: request, branches: [{upstream: plain, weight: 1}, {upstream: full, weight: 1}]}
  - name: part-by-tenant
    match: {path: /part/tenant}
    access: {issuers: shared}
    partition: {by: tenant, upstreams: {acme: full, "big co": plain}}
  - name: part-by-claim
    match: {path: /part/claim}
    access: {issuers: shared}
    partition: {by: {claim: region}, upstreams: {eu: full}, default: plain}
  - name: part-by-header
    match: {path: /part/header}
    access: public
    partition: {by: {header: x-region}, upstreams: {eu: full}}
  - name: moved
    match: {path: /old}
    access: public
    redirect: {status: 308, scheme: https, host: Other.example, port: 8443, prefix: /new}
    headers: {response: {set: {x-moved: "yes"}}}
  - {name: moved-path, match: {path: /old/path}, access: public, redirect: {status: 301, scheme: http, path: /new}}
  - {name: moved-template, match: {path: {template: "/o/{a}"}}, access: public, redirect: {status: 302, template: "/n/{a}"}}
  - {name: answer, match: {path: /answer}, access: public, respond: {status: 200, body: hello, content_type: text/html}}
  - {name: nothing, match: {path: /nothing}, access: public, respond: {status: 204}}
