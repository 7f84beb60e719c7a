# Two non-voters join, and shut down while nothing fails.
workload: non-voters
for: 8s
calm: 2s
nodes: 3
faults:
  - at 0s scale to 2
  - at 3s scale to 0
