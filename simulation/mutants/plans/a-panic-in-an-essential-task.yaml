# A follower's view publisher panics. Nothing restarts it, so the node must exit.
seed: 1
for: 16s
calm: 2s
nodes: 3
network: {delay: 1ms to 2ms}
disk: {sync: 1ms to 4ms}
traffic:
  - {route: orders, tenant: acme, rate: 5/s}
faults:
  - at 1s panic follower in views
