# A rename refills no bucket and no account, for an entry (acme), a record (globex) or a tenant that joins later.
nodes: 3
network: {delay: 1ms to 2ms}
disk: {sync: 1ms to 4ms}
for: 9s
calm: 3s
traffic:
  - {route: rate, tenant: acme, rate: 10/s}
  - {route: monthly, tenant: globex, rate: 10/s}
  - {route: monthly, tenant: initech, rate: 10/s}
faults: [at 0s tenant globex plan large, at 3s revision, at 4s tenant initech plan large]
expect:
  - {admitted: 8, tenant: acme}
  - {admitted: 20, tenant: globex}
  - {admitted: 20, tenant: initech}
gateway:
  - |
    upstreams: {api: {endpoints: ["http://api.internal:8080"]}}
    issuers: {dev: {issuer: dev, audiences: [api], keys: [{kid: dev, algorithm: HS256, secret: {file: dev.secret}}]}}
    quotas: {hourly: {key: tenant, limit: 5/h}, monthly: {key: tenant, limit: 10, period: month}}
    plans: {fast: {limits: {hourly: 8/h}}, large: {limits: {monthly: 20}}}
    tenants: {acme: {plan: fast}}
    routes:
      - {name: rate, match: {path: /rate}, upstream: api, access: {issuers: [dev]}, quotas: [hourly]}
      - {name: monthly, match: {path: /monthly}, upstream: api, access: {issuers: [dev]}, quotas: [monthly]}
  - |
    upstreams: {api: {endpoints: ["http://api.internal:8080"]}}
    issuers: {dev: {issuer: dev, audiences: [api], keys: [{kid: dev, algorithm: HS256, secret: {file: dev.secret}}]}}
    quotas: {hourly: {key: tenant, limit: 5/h}, monthly: {key: tenant, limit: 10, period: month}}
    plans: {pro: {renamed_from: fast, limits: {hourly: 8/h}}, business: {renamed_from: large, limits: {monthly: 20}}}
    tenants: {acme: {plan: pro}}
    routes:
      - {name: rate, match: {path: /rate}, upstream: api, access: {issuers: [dev]}, quotas: [hourly]}
      - {name: monthly, match: {path: /monthly}, upstream: api, access: {issuers: [dev]}, quotas: [monthly]}
