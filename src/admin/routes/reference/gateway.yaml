upstreams:
  shop: {endpoints: ["127.0.0.1:9000", "127.0.0.1:9001"]}
quotas:
  monthly: {key: tenant, limit: 10000, period: month}
  per-key: {key: [tenant, client], limit: 10/s}
plans:
  gold: {limits: {monthly: 500000}}
routes:
  - {name: shop, match: {path: /}, upstream: shop, access: {api_keys: true}, quotas: [monthly, per-key]}
