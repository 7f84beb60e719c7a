# All nodes lose power in the first term. A node that forgot its vote would lead that term again, which an assertion in openraft detects.
nodes: 3
network: {delay: 1ms to 2ms}
disk: {sync: 1ms to 4ms}
for: 4s
traffic: [{route: api, rate: 2/s}]
faults: ["at 1s all-power, lost, for 100ms"]
gateway:
  - |
    upstreams: {api: {endpoints: ["http://api.internal:8080"]}}
    routes: [{name: api, match: {path: /api}, upstream: api, access: public}]
