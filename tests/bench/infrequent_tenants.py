"""Raft log entries per request when many tenants with a monthly quota each send a request now and then.

    python3 tests/bench/infrequent_tenants.py --binary target/release/quorumgate
"""

import argparse
import pathlib
import random
import time

from cluster import Connection, cluster, row, token

CONFIGURATION = """
upstreams: {}
issuers:
  dev: {issuer: quorumgate-dev, audiences: [quorumgate], keys: [{kid: dev, algorithm: HS256, secret: {file: dev.secret}}]}
quotas:
  monthly: {key: tenant, limit: 10000, period: month}
routes:
  - {name: all, match: {path: /}, respond: {status: 200, body: ok}, access: {issuers: [dev]}, quotas: [monthly]}
"""


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--binary", type=pathlib.Path, required=True)
    parser.add_argument("--tenants", type=int, default=100_000)
    parser.add_argument("--rate", type=int, default=200, help="requests per second")
    parser.add_argument("--seconds", type=int, default=30)
    options = parser.parse_args()
    requests = options.rate * options.seconds
    with cluster(options.binary.resolve(), CONFIGURATION) as (nodes, secret):
        connections = [Connection(node.http) for node in nodes]
        first_index, start = nodes[0].status()["applied_index"], time.monotonic()
        for number in range(requests):
            time.sleep(max(0, start + number / options.rate - time.monotonic()))
            connection = connections[number % len(connections)]
            connection.send(number, token(secret, random.randrange(options.tenants), int(time.time())))
            if not (head := connection.wait()).startswith(b"HTTP/1.1 200"):
                raise RuntimeError(head)
        entries = nodes[0].status()["applied_index"] - first_index
    row(f"log entries per request, of {requests} requests", f"{entries / requests:.3f}")


if __name__ == "__main__":
    main()
