"""Memory of three nodes with default settings over an hour, while tenants come and go.

    python3 tests/bench/soak.py --binary target/release/quorumgate

Each tenant has its own token, two rate limits and a calendar quota, and is active for ten seconds. Some requests need a lease, are
rate-limited, have an invalid token, or open a new connection. It fails if the peak still grows in the last third. Needs nginx.
"""

import argparse
import collections
import pathlib
import random
import sys
import tempfile
import time

from workloads import nginx

from cluster import Connection, cluster, free_ports, token

CONFIGURATION = """
upstreams: {service: {endpoints: ["http://127.0.0.1:UPSTREAM"]}}
issuers:
  dev: {issuer: quorumgate-dev, audiences: [quorumgate], keys: [{kid: dev, algorithm: HS256, secret: {file: dev.secret}}]}
quotas:
  per-tenant: {key: tenant, limit: 100/s, burst: 200}
  per-client: {key: [tenant, client], limit: 100/s, burst: 200}
  calendar: {key: tenant, limit: 10000, period: minute, keep_periods: 2}
  small: {key: tenant, limit: 1/min, burst: 1}
routes:
  - {name: small, match: {path: /small}, upstream: service, access: {issuers: [dev]}, quotas: [small]}
  - {name: all, match: {path: /}, upstream: service, access: {issuers: [dev]}, quotas: [per-tenant, per-client, calendar]}
"""
REQUESTS_PER_S = 400
NEW_TENANTS_PER_S = 100
ACTIVE_TENANTS = 1000
# Requests are sent in bursts, which costs the machine less than waking for each one.
BURST = 20
# Of the peak, because memory rises with the Raft log and falls at each snapshot.
GROWTH_MAX = 1.05


class Load:
    def __init__(self, nodes, secret):
        self.ports = [node.http for node in nodes]
        self.connections = {}
        self.secret = secret
        self.started_at = int(time.time())
        self.statuses = collections.Counter()

    def send_burst(self, elapsed_s):
        for slot in range(BURST):
            if slot not in self.connections or random.random() < 0.02:
                self.connections[slot] = Connection(self.ports[slot % len(self.ports)])
            tenant = int(elapsed_s * NEW_TENANTS_PER_S) + random.randrange(ACTIVE_TENANTS)
            secret = b"wrong" if random.random() < 0.02 else self.secret
            path = b"/small" if random.random() < 0.02 else b"/"
            self.connections[slot].send(tenant, token(secret, tenant, self.started_at + tenant // NEW_TENANTS_PER_S - 10), path)
        for connection in self.connections.values():
            self.statuses[int(connection.wait().split()[1])] += 1


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--binary", type=pathlib.Path, required=True)
    parser.add_argument("--minutes", type=int, default=60)
    options = parser.parse_args()
    if options.minutes < 3:
        parser.error("--minutes must be at least 3")
    # Above the ports that the nodes take.
    upstream = free_ports(20)[-1]
    samples = []
    with (
        tempfile.TemporaryDirectory() as folder,
        nginx(pathlib.Path(folder) / "nginx", f"listen 127.0.0.1:{upstream};"),
        cluster(options.binary.resolve(), CONFIGURATION.replace("UPSTREAM", str(upstream))) as (nodes, secret),
    ):
        load = Load(nodes, secret)
        start = time.monotonic()
        for minute in range(options.minutes):
            for burst in range(60 * REQUESTS_PER_S // BURST):
                elapsed_s = 60 * minute + burst * BURST / REQUESTS_PER_S
                time.sleep(max(0, start + elapsed_s - time.monotonic()))
                load.send_burst(elapsed_s)
            samples.append([node.memory() / 1e6 for node in nodes])
            print(f"minute {minute + 1:3}: MB per node", *(f"{it:6.1f}" for it in samples[-1]), dict(load.statuses), flush=True)
    if load.statuses[200] < load.statuses.total() / 2:
        sys.exit("Most requests were rejected, so the memory of a serving node was not measured.")
    third = len(samples) // 3
    middle, last = (max(map(max, part)) for part in (samples[-2 * third : -third], samples[-third:]))
    print(f"peak of the middle third: {middle:.0f} MB, of the last third: {last:.0f} MB")
    if last > middle * GROWTH_MAX:
        sys.exit("Memory has not levelled off.")


if __name__ == "__main__":
    main()
