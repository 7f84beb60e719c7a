"""Raft log entries per second when 1,000 tenants each use a tenth of their rate limit, at random times and on all three nodes.

    python3 tests/bench/busy_tenants.py --binary target/release/quorumgate
"""

import argparse
import os
import random
import socket
import time

from workloads import Workload

from cluster import PATIENCE_S, cluster

TENANTS = 1000
WARM_UP_S = 25
TICK_S = 0.01
GATEWAY = """
issuers:
  dev: {issuer: quorumgate-dev, audiences: [quorumgate], keys: [{kid: dev, algorithm: HS256, secret: {file: dev.secret}}]}
quotas: {per-tenant: {key: tenant, limit: %d/s, burst: %d}}
routes: [{name: all, match: {path: /}, respond: {status: 204}, access: {issuers: [dev]}, quotas: [per-tenant]}]
"""


def load(connections: list[socket.socket], requests: list[bytes], per_s: float, seconds: float) -> tuple[int, int]:
    """Sends pipelined requests. Returns how many were sent, and how many were admitted."""
    batch = round(per_s * TICK_S / len(connections))
    sent = admitted = 0
    begun = time.monotonic()
    while (elapsed := time.monotonic() - begun) < seconds:
        time.sleep(max(0, sent / per_s - elapsed))
        for connection in connections:
            connection.sendall(b"".join(random.choices(requests, k=batch)))
        for connection in connections:
            responses = b""
            while responses.count(b"\r\n\r\n") < batch:
                if not (more := connection.recv(1 << 20)):
                    raise ConnectionError("a node closed its connection")
                responses += more
            sent += batch
            admitted += responses.count(b"HTTP/1.1 204")
    return sent, admitted


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--binary", required=True, type=os.path.abspath)
    parser.add_argument("--limits", type=int, nargs="+", default=[100, 300], help="per tenant and second; the burst is twice that")
    parser.add_argument("--seconds", type=float, default=15)
    options = parser.parse_args()
    print("| limit | requests per second | not admitted | log entries per second |\n|---|---|---|---|")
    for limit in options.limits:
        with cluster(options.binary, GATEWAY % (limit, 2 * limit), workers=1) as (nodes, secret):
            connections = [socket.create_connection(("127.0.0.1", node.http), PATIENCE_S) for node in nodes]
            traffic = (connections, Workload("/", TENANTS).requests(secret), TENANTS * limit / 10)
            load(*traffic, WARM_UP_S)
            before = nodes[0].status()["applied_index"]
            sent, admitted = load(*traffic, options.seconds)
            entries = nodes[0].status()["applied_index"] - before
        print(f"| {limit}/s | {sent / options.seconds:,.0f} | {sent - admitted} | {entries / options.seconds:.1f} |", flush=True)


if __name__ == "__main__":
    main()
