gateway:
  - |
    upstreams: {shop: {endpoints: "http://shop.example"}}
    quotas: {rows: {key: tenant, limit: 1000, period: month}}
    routes:
      - name: import
        match: {path: /import}
        upstream: shop
        access: {api_keys: true}
        values: {rows: "int(request.headers['x-simulated-input-rows'])"}
        quotas: [{quota: rows, cost: {value: rows, max: 5}}]
traffic:
  - {route: import, tenant: acme, rate: 10/s, inputs: [{name: rows, values: ["3", "0", "6", ""]}]}
