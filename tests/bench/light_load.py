"""What three nodes cost that have little to do.

    python3 tests/bench/light_load.py --binary target/release/quorumgate

- Nobody asks.
- One tenant asks every 2 s.
- 1000 tenants ask every 2 s each.
- Connections are open, and nothing is sent over them. Then they are closed.

Figures of the first three are for the whole cluster. Everything is on loopback, and ends with this process.
"""

import argparse
import pathlib
import random
import resource
import statistics
import time

from cluster import Connection, cluster, row, token

GATEWAY = """
upstreams: {}
issuers:
  dev: {issuer: quorumgate-dev, audiences: [quorumgate], keys: [{kid: dev, algorithm: HS256, secret: {file: dev.secret}}]}
quotas: {per-tenant: {key: tenant, limit: 100/s, burst: 200}}
routes:
  - {name: all, match: {path: /}, respond: {status: 200, body: ok}, access: {issuers: [dev]}, quotas: [per-tenant]}
"""
EVERY_S = 2
# A connection frees its buffers after 2 s, and the allocator gives them back some seconds later.
REST_S = 15


def used(nodes):
    """CPU time, bytes written to the disk, entries of the log."""
    return [
        sum(node.cpu_s() for node in nodes),
        sum(node.disk()[1] for node in nodes),
        max(node.status()["applied_index"] for node in nodes),
    ]


def get(client, token):
    """How long the answer took."""
    sent = time.monotonic()
    client.send(0, token)
    if b" 200 " not in client.wait():
        raise RuntimeError("a tenant below its limit was refused")
    return time.monotonic() - sent


def ask(clients, tokens, seconds):
    """Each tenant asks every 2 s, of any node. Yields how long the answers took."""
    took, begun = [], time.monotonic()
    due = sorted((random.random() * EVERY_S, number) for number in range(len(tokens)))
    for turn in range(seconds // EVERY_S):
        for after, number in due:
            time.sleep(max(0, begun + turn * EVERY_S + after - time.monotonic()))
            took.append(get(random.choice(clients), tokens[number]))
    return took


def measure(nodes, secret, options):
    now, idle_per_s = int(time.time()), 0
    print("| three nodes, for the whole cluster | CPU | written to disks | log entries | answers |\n|---|---|---|---|---|")
    # What their beginning costs is not counted.
    time.sleep(REST_S)
    for name, tenants in ("nobody asks", 0), ("one tenant", 1), ("1000 tenants", 1000):
        tokens = [token(secret, number, now) for number in range(tenants)]
        before, begun = used(nodes), time.monotonic()
        took = ask([Connection(node.http) for node in nodes], tokens, options.seconds)
        time.sleep(max(0, begun + options.seconds - time.monotonic()))
        lasted_s = time.monotonic() - begun
        cpu_per_s, written_per_s, entries_per_s = ((new - old) / lasted_s for new, old in zip(used(nodes), before))
        answers = "-"
        if took:
            first, median = 1000 * took[0], 1000 * statistics.median(took)
            each = 1e6 * (cpu_per_s - idle_per_s) * lasted_s / len(took)
            answers = f"{median:.2f} ms; the first {first:.2f} ms; {each:.0f} µs of CPU each, beside what nobody asks for"
        else:
            idle_per_s = cpu_per_s
        print(f"| {name} | {1000 * cpu_per_s:.1f} ms/s | {written_per_s / 1000:.1f} kB/s | {entries_per_s:.1f}/s | {answers} |", flush=True)

    print("\n| a node's open connections | |\n|---|---|")
    before, connections = nodes[0].memory(), []
    for number in range(options.connections):
        connections.append(Connection(nodes[0].http))
        get(connections[-1], tokens[number % len(tokens)])
    for when in "idle after a request", "closed":
        time.sleep(REST_S)
        row(f"memory for each of {options.connections}, {when}", f"{(nodes[0].memory() - before) / options.connections / 1000:.1f} kB")
        for connection in connections:
            connection.socket.close()


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--binary", type=pathlib.Path, required=True)
    parser.add_argument("--seconds", type=int, default=20, help="for each of the first three")
    parser.add_argument("--connections", type=int, default=5000)
    options = parser.parse_args()
    most = resource.getrlimit(resource.RLIMIT_NOFILE)[1]
    resource.setrlimit(resource.RLIMIT_NOFILE, (most, most))
    with cluster(options.binary.resolve(), GATEWAY) as (nodes, secret):
        measure(nodes, secret, options)


if __name__ == "__main__":
    main()
