"""What tenants below and over their limit cost three nodes, beside nginx with a single and with a replicated Redis. Prints a Markdown table.

    python3 tests/bench/at_the_limit.py target/release/quorumgate

All check an API key, a rate limit and a monthly quota; with `100/s`, that is the README's configuration. Tenants send at random times, to the
nodes in turn. The CPU time of all three nodes counts, and so does that of Redis. "served" is a share of what an ideal bucket admits.
"p99 within the limit" is the latency of the requests that this bucket admits. A request that arrives just before its token is refilled waits for
it here, and gets 429 from Redis. Such requests are reported apart, as a share of all requests.
See redis_peer.py for the packages that it needs.
"""

import argparse
import contextlib
import dataclasses
import pathlib
import tempfile
from collections.abc import Iterable, Iterator

from cpu_per_request import Proxy
from ideal_bucket import Comparison, Limit, compare
from limited_cluster import percentile, readme_cluster
from open_loop import Exchange, Request
from ordinary_limits import Row, Tenants, columns, print_table
from redis_peer import nginx_with_redis
from workloads import nginx

from cluster import free_ports

# Tenants, their limit, and their load as a multiple of its rate.
CASES = [
    (1000, "100/s", 0.03),
    (100, "100/s", 0.3),
    (15, "100/s", 2),
    (1, "100/s", 20),
    (1000, "100/min", 0.3),
    (100, "10/s", 0.9),
    (50, "10/s", 2),
    (300, "60/min", 2),
]
BURSTS_SENT_PER_S = 4000
WARM_UP_S = 3


@dataclasses.dataclass
class PeerRun:
    history: list[Exchange]
    exchanges: list[Exchange]
    cpu_ns: int


def written_bytes(pid: int) -> int:
    counters = dict(line.split(": ") for line in pathlib.Path(f"/proc/{pid}/io").read_text().splitlines())
    return int(counters["write_bytes"])


def redirected(requests: Iterable[Request], port: int) -> Iterator[Request]:
    return (dataclasses.replace(request, port=port) for request in requests)


def served(exchanges: list[Exchange], comparisons: list[Comparison]) -> str:
    return f"{100 * sum(it.is_admitted for it in exchanges) / sum(it.ideal_admits for it in comparisons):.1f} %"


def p99(exchanges: Iterable[Exchange]) -> str:
    latencies_ms = [1000 * (it.received_s - it.sent_s) for it in exchanges]
    return f"{percentile(latencies_ms, 0.99):.1f} ms" if latencies_ms else "n/a"


def measure(binary: pathlib.Path, count: int, limit: Limit, load: float, seconds: float) -> Row:
    with contextlib.ExitStack() as stack:
        folder = pathlib.Path(stack.enter_context(tempfile.TemporaryDirectory()))
        [upstream] = free_ports(1)
        stack.enter_context(nginx(folder / "upstream", f"listen 127.0.0.1:{upstream};"))
        cluster = stack.enter_context(readme_cluster(binary, upstream, limit, count))

        tenants = Tenants(cluster, count, "round-robin", api_keys=True)
        # A fifth more than the burst also spends what is refilled meanwhile, so that the buckets start empty.
        spent = count * (limit.burst + limit.burst // 5) if load > 1 else 0
        bursts = [tenants.request(number / BURSTS_SENT_PER_S, number % count) for number in range(spent)]
        warm_up = list(tenants.at_random(load * limit.per_s, WARM_UP_S))
        requests = list(tenants.at_random(load * limit.per_s, seconds))

        def run_peer(replicas: int) -> PeerRun:
            with nginx_with_redis(folder / f"peer-{replicas}", upstream, limit, count, replicas) as (pids, port):
                peer = Proxy("nginx with Redis", pids, port, 0, b"unused")
                history = cluster.client.run(redirected(bursts, port)) + cluster.client.run(redirected(warm_up, port))
                before_ns = peer.cpu_ns()
                exchanges = cluster.client.run(redirected(requests, port))
                if statuses := {it.status for it in exchanges if it.has_failed}:
                    raise RuntimeError(f"requests to {peer.name} failed: {statuses}")
                return PeerRun(history, exchanges, peer.cpu_ns() - before_ns)

        single = run_peer(0)
        replicated = run_peer(2)

        cluster.send(bursts)
        cluster.send(warm_up)
        before_bytes = {pid: written_bytes(pid) for pid in cluster.proxy.pids}
        measurement = cluster.measure(requests, seconds)
        written = max(written_bytes(pid) - before for pid, before in before_bytes.items())

    pairs = list(zip(measurement.exchanges, measurement.comparisons, strict=True))
    after_refill = [exchange for exchange, comparison in pairs if comparison.waited_for_refill]
    return {
        "tenants": f"{count} at {load} × `{limit}`",
        "served": served(measurement.exchanges, measurement.comparisons),
        "served with Redis": served(single.exchanges, compare(limit, single.history + single.exchanges)[len(single.history) :]),
        **columns(measurement, "CPU per request"),
        "CPU ratio": f"{measurement.cpu_ns / single.cpu_ns:.2f}",
        "CPU ratio to replicated Redis": f"{measurement.cpu_ns / replicated.cpu_ns:.2f}",
        **columns(measurement, "waited"),
        "p99 within the limit": p99(exchange for exchange, comparison in pairs if comparison.ideal_admits),
        "p99 with Redis": p99(single.exchanges),
        "p99 with replicated Redis": p99(replicated.exchanges),
        "waited for a refill": f"{100 * len(after_refill) / len(pairs):.1f} %",
        "their p99": p99(after_refill),
        **columns(measurement, "log entries/s"),
        "disk writes per node": f"{written / measurement.seconds / 1e6:.1f} MB/s",
    }


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("binary", type=lambda path: pathlib.Path(path).resolve())
    parser.add_argument("--seconds", type=float, default=6, help="the measured time of each row (default: %(default)s)")
    parser.add_argument("--limit", choices=sorted({limit for _, limit, _ in CASES}), help="only the rows with this rate limit")
    parser.add_argument("--tenants", type=int, nargs="+", help="only the rows with these numbers of tenants")
    options = parser.parse_args()

    cases = [(count, limit, load) for count, limit, load in CASES if options.limit in (None, limit) and count in (options.tenants or [count])]
    rows = (measure(options.binary, count, Limit(limit), load, options.seconds) for count, limit, load in cases)
    print_table("Tenants below and over their limit", rows)


if __name__ == "__main__":
    main()
