"""What 100,000 tenants cost three nodes: memory, metrics, disk, a restart, a changed limit. And whether `quorumgate top` names those who ask most.

    python3 tests/bench/many_tenants.py --binary target/release/quorumgate [--tenants 2000 --seconds 10 --rate 500]

Each tenant has a record with a limit of its own. Each asks at least once; the other requests are drawn by Zipf's law, so that a few tenants ask most and
go over their limits. The load counts what it sends. Everything is on loopback, and ends with this process. It exits with 1 if a figure is out of bounds.
"""

import argparse
import collections
import itertools
import json
import multiprocessing
import pathlib
import random
import selectors
import statistics
import sys
import time

from cluster import NODES, PATIENCE_S, Connection, cluster, row, tenant, token, until

CLIENTS, CONNECTIONS = 2, 16
# The load comes in parts, and memory is read after each.
PARTS = 4
# Tenants that are set with one request, and tenants that are added or changed one by one.
BATCH, SINGLES = 10_000, 50
LIMIT = "{rate: 5/s, burst: 40}"
# `quorumgate top` names so many tenants, by the requests of so many seconds at least.
NAMED, REMEMBERED_S = 20, 300
# Each thread of a node tells so many tenants apart (src/telemetry/tenant_counts.rs): a count may be too high by this part of all requests.
TOLD_APART = 512
# What a node may hold: so much, and so much more for each tenant.
MEMORY_BYTES, TENANT_BYTES = 512 << 20, 8 << 10
METRICS_BYTES_MAX, SERIES_MAX = 1 << 20, 5000
# What a node held of a limit before it was lowered is gone after so long.
LEASE_S = 10

GATEWAY = """
upstreams: {}
issuers:
  dev: {issuer: quorumgate-dev, audiences: [quorumgate], keys: [{kid: dev, algorithm: HS256, secret: {file: dev.secret}}]}
quotas: {per-tenant: {key: tenant, limit: 100/s}}
routes:
  - {name: all, match: {path: /}, respond: {status: 200, body: ok}, access: {issuers: [dev]}, quotas: [per-tenant]}
"""


class OutOfBounds(Exception):
    """A figure is not what it may be."""


def span(times):
    return f"{1000 * statistics.median(times):.0f} ms, {1000 * max(times):.0f} ms at most"


def client(ports, asks, rate):
    """Sends these requests at this rate at most, over all nodes. Yields how often each tenant got each status."""
    answers, begun, sent = collections.Counter(), time.monotonic(), 0
    idle, busy = [Connection(port) for _ in range(CONNECTIONS) for port in ports], selectors.DefaultSelector()
    for connection in idle:
        busy.register(connection.socket, selectors.EVENT_READ, connection)
    while sent < len(asks) or len(idle) < CONNECTIONS * len(ports):
        while idle and sent < min(len(asks), (time.monotonic() - begun) * rate):
            idle.pop().send(*asks[sent])
            sent += 1
        for key, _ in busy.select(0.002 if idle else PATIENCE_S):
            if head := key.data.receive():
                answers[key.data.number, int(head[9:12])] += 1
                idle.insert(0, key.data)
    return answers


def load(nodes, asks, rate):
    """The same, of several clients."""
    ports = [node.http for node in nodes]
    with multiprocessing.Pool(CLIENTS) as pool:
        answers = pool.starmap_async(client, [(ports, asks[place::CLIENTS], rate / CLIENTS) for place in range(CLIENTS)])
        return sum(answers.get(2 * REMEMBERED_S), collections.Counter())


def judge(what, told, own):
    """Compares the tenants that the cluster names with the load's own record."""
    count = lambda it: own[int(it["tenant"].removeprefix("tenant-"))]
    named, top = told["tenants"], own.most_common(NAMED)
    if not top:
        return row(what, "none")
    agree = sum(count(it) >= top[-1][1] for it in named)
    error = max(abs(it["requests"] - count(it)) / max(1, count(it)) for it in named)
    row(what, f"{agree} of {len(top)} are those of the load's record; largest error of a count: {100 * error:.1f} %")
    for it in named:
        if not it["requests"] - it["over"] <= count(it) <= it["requests"]:
            raise OutOfBounds(f"{what}: found {it}, wanted {count(it)} requests")
        if it["over"] > told["total"] / TOLD_APART:
            raise OutOfBounds(f"{what}: found {it}, wanted an error of at most 1/{TOLD_APART} of {told['total']} requests")
    others = own - collections.Counter({int(it["tenant"].removeprefix("tenant-")): own.total() for it in named})
    if others and max(others.values()) > named[-1]["requests"]:
        raise OutOfBounds(f"{what}: a tenant with {max(others.values())} requests is missing, one with {named[-1]['requests']} is named")


def add_one_by_one(nodes, first):
    """What one more tenant costs the nodes' disks."""
    before = [node.disk() for node in nodes]
    took = [set_limits(nodes[0], [number], LIMIT) for number in range(first, first + SINGLES)]
    growth = [[(new - old) / SINGLES for old, new in zip(*pair)] for pair in zip(before, [node.disk() for node in nodes])]
    row("one more tenant: until it is answered", span(took))
    row("one more tenant: its data directory grows by", ", ".join(f"{files:.0f}" for files, _ in growth) + " bytes")
    row("one more tenant: written to the disk", ", ".join(f"{written:.0f}" for _, written in growth) + " bytes")


def lower_one_by_one(nodes, tokens):
    """How long a lower limit takes. A node may spend what it holds of the limit before, once (cluster/quota.md, "Another amount")."""
    clients, answered, held, spent = [Connection(node.http) for node in nodes], [], [], []

    def admitted(number):
        """How many nodes admit a request."""
        for client in clients:
            client.send(number, tokens[number])
        return sum(client.wait()[9:12] == b"200" for client in clients)

    for number in range(len(tokens) - SINGLES, len(tokens)):
        admitted(number)
        answered.append(set_limits(nodes[number % NODES], [number], "{rate: 1/h, burst: 1}"))
        begun, last, count = time.monotonic(), 0, 0
        while more := admitted(number):
            last, count = time.monotonic() - begun, count + more
        held.append(last if count > 1 else 0)
        spent.append(count)
    row("a lower limit: until it is answered", span(answered))
    row("a lower limit: from then until no node spends what it held", f"{span(held)}; {max(spent)} requests at most")
    if max(held) > LEASE_S:
        raise OutOfBounds(f"a limit did not hold {max(held):.1f} s after its answer, wanted {LEASE_S} s at most")


def restart(node, count):
    """How long a node takes until it is ready again."""
    begun = time.monotonic()
    node.end()
    ended = time.monotonic()
    node.start()
    until(f"{node.name} after its restart", node.is_ready)
    row("a restart: until it has ended, until it is ready again", f"{ended - begun:.1f} s, {time.monotonic() - ended:.1f} s")
    if (found := json.loads(node.ask("/v1/tenants?limit=1"))["count"]) != count:
        raise OutOfBounds(f"{node.name} has {found} tenants after its restart, wanted {count}")


def set_limits(node, numbers, limit):
    """Gives tenants a limit of their own, and yields how long the answer took."""
    begun = time.monotonic()
    lines = "".join(f"  {tenant(number)}: {{limits: {{per-tenant: {limit}}}}}\n" for number in numbers)
    answer = json.loads(node.ask("/v1/tenants", f"tenants:\n{lines}"))
    if answer["unconfirmed"]:
        raise OutOfBounds(f"{answer['unconfirmed']} did not confirm a limit")
    return time.monotonic() - begun


def measure(nodes, secret, options):
    """Prints each figure as it comes."""
    count, everybody = options.tenants, range(options.tenants)

    def memory(when):
        held = [node.memory() for node in nodes]
        row(f"memory {when}", ", ".join(f"{it / (1 << 20):.0f}" for it in held) + " MiB")
        if max(held) > MEMORY_BYTES + count * TENANT_BYTES:
            raise OutOfBounds(f"a node holds {max(held)} bytes, wanted at most {MEMORY_BYTES} and {TENANT_BYTES} for each tenant")

    def metrics(when):
        told = [node.metrics() for node in nodes]
        row(f"`/metrics` {when}", ", ".join(str(size) for size, _ in told) + " bytes, " + ", ".join(str(series) for _, series in told) + " series")
        if max(told)[0] > METRICS_BYTES_MAX or max(series for _, series in told) > SERIES_MAX:
            raise OutOfBounds(f"`/metrics` grows with the tenants, wanted at most {METRICS_BYTES_MAX} bytes and {SERIES_MAX} series")

    print("| of three nodes | |\n|---|---|")
    memory("without tenants")
    took = sum(set_limits(nodes[0], everybody[first : first + BATCH], LIMIT) for first in range(0, count, BATCH))
    row(f"to add {count} tenants", f"{took:.1f} s")
    memory("with them")
    metrics("before the load")

    now, drawn = int(time.time()), random.Random(1)
    tokens = [token(secret, number, now) for number in everybody]
    weights = list(itertools.accumulate(1 / rank**options.skew for rank in range(1, count + 1)))
    asks = [*everybody, *drawn.choices(everybody, cum_weights=weights, k=max(0, options.seconds * options.rate - count))]
    drawn.shuffle(asks)
    begun, answers = time.monotonic(), collections.Counter()
    for part in range(PARTS):
        answers += load(nodes, [(number, tokens[number]) for number in asks[part::PARTS]], options.rate)
        memory(f"after {part + 1}/{PARTS} of the load")
    told = until("an overview with all requests", lambda: nodes[1].overview(len(asks)))
    took = time.monotonic() - begun
    asked, refused, statuses = collections.Counter(), collections.Counter(), collections.Counter()
    for (number, status), times in answers.items():
        asked[number] += times
        statuses[status] += times
        if status == 429:
            refused[number] += times
    by_status = ", ".join(f"{times} with {status}" for status, times in sorted(statuses.items()))
    row("the load", f"{len(asks)} requests in {took:.0f} s: {by_status}")
    metrics("after the load")
    if took > REMEMBERED_S:
        raise OutOfBounds(f"the load took {took:.0f} s, and nodes remember {REMEMBERED_S}: ask for less")
    judge("who asks most", told["busiest"], asked)
    judge("who is refused most", told["most_refused"], refused)

    add_one_by_one(nodes, count)
    lower_one_by_one(nodes, tokens)
    restart(nodes[2], count + SINGLES)


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--binary", type=pathlib.Path, required=True)
    parser.add_argument("--tenants", type=int, default=100_000)
    parser.add_argument("--seconds", type=int, default=60, help="how long the load lasts")
    parser.add_argument("--rate", type=int, default=4000, help="requests a second, at most")
    parser.add_argument("--skew", type=float, default=1.0, help="the exponent of Zipf's law")
    options = parser.parse_args()
    try:
        with cluster(options.binary.resolve(), GATEWAY) as (nodes, secret):
            measure(nodes, secret, options)
    except OutOfBounds as why:
        sys.exit(str(why))


if __name__ == "__main__":
    main()
