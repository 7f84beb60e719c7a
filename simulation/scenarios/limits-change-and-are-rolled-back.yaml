# A customer buys a plan, a typo lowers all limits, and a later configuration loses the quota; both are rolled back. The customer is
# never rejected while the plan is active, and the tenant on the default limit gets no token back that it has spent.
for: 52s
calm: 15s
nodes: 3
network: {delay: 1ms to 2ms}
disk: {sync: 1ms to 4ms}
traffic:
  - {route: api, tenant: acme, rate: 4/s, spread: in turn}
  - {route: api, tenant: globex, rate: 2/s, spread: in turn}
faults:
  - at 2s revision
  - at 8s revision
  - at 19s revision
  - at 24s revision
  - at 34s revision
gateway:
  - |
    # All tenants have the default limit.
    upstreams: {api: {endpoints: ["http://api.internal:8080"]}}
    issuers: {login: {issuer: "https://login.example", audiences: [api], keys: [{kid: "1", algorithm: RS256, public_key: {file: login.pem}}]}}
    quotas: {monthly: {key: tenant, limit: 60/30d}}
    plans: {paid: {limits: {monthly: 2000/30d}}}
    routes: [{name: api, match: {path: /api}, upstream: api, access: {issuers: [login]}, quotas: [monthly]}]
  - |
    # acme buys the plan.
    upstreams: {api: {endpoints: ["http://api.internal:8080"]}}
    issuers: {login: {issuer: "https://login.example", audiences: [api], keys: [{kid: "1", algorithm: RS256, public_key: {file: login.pem}}]}}
    quotas: {monthly: {key: tenant, limit: 60/30d}}
    plans: {paid: {limits: {monthly: 2000/30d}}}
    tenants: {acme: {plan: paid}}
    routes: [{name: api, match: {path: /api}, upstream: api, access: {issuers: [login]}, quotas: [monthly]}]
  - |
    # A typo.
    upstreams: {api: {endpoints: ["http://api.internal:8080"]}}
    issuers: {login: {issuer: "https://login.example", audiences: [api], keys: [{kid: "1", algorithm: RS256, public_key: {file: login.pem}}]}}
    quotas: {monthly: {key: tenant, limit: 25/30d}}
    plans: {paid: {limits: {monthly: 20/30d}}}
    tenants: {acme: {plan: paid}}
    routes: [{name: api, match: {path: /api}, upstream: api, access: {issuers: [login]}, quotas: [monthly]}]
  - |
    # It is rolled back.
    upstreams: {api: {endpoints: ["http://api.internal:8080"]}}
    issuers: {login: {issuer: "https://login.example", audiences: [api], keys: [{kid: "1", algorithm: RS256, public_key: {file: login.pem}}]}}
    quotas: {monthly: {key: tenant, limit: 60/30d}}
    plans: {paid: {limits: {monthly: 2000/30d}}}
    tenants: {acme: {plan: paid}}
    routes: [{name: api, match: {path: /api}, upstream: api, access: {issuers: [login]}, quotas: [monthly]}]
  - |
    # The quota is lost.
    upstreams: {api: {endpoints: ["http://api.internal:8080"]}}
    issuers: {login: {issuer: "https://login.example", audiences: [api], keys: [{kid: "1", algorithm: RS256, public_key: {file: login.pem}}]}}
    routes: [{name: api, match: {path: /api}, upstream: api, access: {issuers: [login]}}]
  - |
    # That is rolled back too.
    upstreams: {api: {endpoints: ["http://api.internal:8080"]}}
    issuers: {login: {issuer: "https://login.example", audiences: [api], keys: [{kid: "1", algorithm: RS256, public_key: {file: login.pem}}]}}
    quotas: {monthly: {key: tenant, limit: 60/30d}}
    plans: {paid: {limits: {monthly: 2000/30d}}}
    tenants: {acme: {plan: paid}}
    routes: [{name: api, match: {path: /api}, upstream: api, access: {issuers: [login]}, quotas: [monthly]}]
