# Node 3 stays down while the other two must change the configuration.
seed: 1
for: 19s
calm: 2s
nodes: 3
network: {delay: 1ms to 2ms}
disk: {sync: 1ms to 4ms}
liveness: {majority: [node-1, node-2], during: 2s to 17s}
traffic:
  - {route: orders, tenant: acme, rate: 5/s}
faults:
  - at 1s kill node-3 for 16s
