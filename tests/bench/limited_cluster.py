"""A new cluster with one rate limit, and what a load costs it."""

import contextlib
import dataclasses
import math
import pathlib
import re
import time
from collections.abc import Iterable, Iterator, Sequence

from cpu_per_request import Proxy
from ideal_bucket import Comparison, Limit, compare
from open_loop import Client, Exchange, Request
from workloads import MONTHLY_LIMIT, create_api_keys

from cluster import Node, cluster, until

WAITS = "quorumgate_quota_waits_total"
ISSUER = "dev: {issuer: quorumgate-dev, audiences: [quorumgate], keys: [{kid: dev, algorithm: HS256, secret: {file: dev.secret}}]}"
GATEWAY = """
issuers: {{{issuers}}}
quotas: {{limited: {{key: {key}, limit: {limit}}}}}
routes:
  - {{name: unlimited, match: {{path: /unlimited}}, respond: {{status: 200, body: ok}}, access: {access}}}
  - {{name: limited, match: {{path: /}}, respond: {{status: 200, body: ok}}, access: {access}, quotas: [limited]}}
"""
README_GATEWAY = """
upstreams: {{shop: {{endpoints: "http://127.0.0.1:{upstream_port}"}}}}
quotas:
  rate: {{key: tenant, limit: {limit}}}
  monthly: {{key: tenant, limit: {monthly}, period: month}}
routes: [{{name: orders, match: {{path: /}}, upstream: shop, access: {{api_keys: true}}, quotas: [rate, monthly]}}]
"""


def percentile(values: Sequence[float], share: float) -> float:
    return sorted(values)[math.ceil(share * len(values)) - 1] if values else math.nan


@dataclasses.dataclass(frozen=True)
class Measurement:
    exchanges: list[Exchange]
    comparisons: list[Comparison]
    seconds: float
    entries: int
    cpu_ns: int
    # None if no node exports the counter.
    waits: int | None

    def cells(self) -> dict[str, str]:
        """Each figure, by the heading of its column."""
        count = len(self.exchanges)
        divisor = count or math.nan
        errors = [abs(it.remaining_error) for it in self.comparisons if it.remaining_error is not None]
        latencies_ms = [1000 * (it.received_s - it.sent_s) for it in self.exchanges]
        pairs = zip(self.exchanges, self.comparisons, strict=True)
        return {
            "requests": f"{count:,}",
            "requests/s": f"{count / self.seconds:,.0f}",
            "admitted": f"{sum(it.is_admitted for it in self.exchanges):,}",
            "ideal bucket admits": f"{sum(it.ideal_admits for it in self.comparisons):,}",
            "waited": "n/a" if self.waits is None else f"{100 * self.waits / divisor:.1f} %",
            "remaining error, p99": f"{percentile(errors, 0.99):.0f}",
            "latency, p99": f"{percentile(latencies_ms, 0.99):.1f} ms",
            "log entries/s": f"{self.entries / self.seconds:.1f}",
            "CPU per request": f"{self.cpu_ns / 1000 / divisor:.0f} µs",
            "false 429": f"{sum(exchange.status == 429 and comparison.ideal_admits for exchange, comparison in pairs):,}",
            "5xx": f"{sum(it.has_failed for it in self.exchanges):,}",
        }


class LimitedCluster:
    def __init__(self, name: str, nodes: list[Node], secret: bytes, limit: Limit, client: Client) -> None:
        self.nodes = nodes
        self.limit = limit
        self.client = client
        self.ports = [node.http for node in nodes]
        self.proxy = Proxy(name, [node.process.pid for node in nodes], self.ports[-1], 0, secret)
        self.history: list[Exchange] = []

    def send(self, requests: Iterable[Request]) -> list[Exchange]:
        exchanges = self.client.run(requests)
        for exchange in exchanges:
            if exchange.has_failed and (exchange.status or 0) < 500:
                raise RuntimeError(f"a request under {self.limit} got {exchange.status or 'no response'}")
        self.history += exchanges
        return exchanges

    def measure(self, requests: Iterable[Request], seconds: float) -> Measurement:
        """Measures for `seconds`, or until the last response if that is later."""
        waits_before = self.waits() or 0
        index_before = self.applied_index()
        cpu_before_ns = self.proxy.cpu_ns()
        start_s = time.monotonic()
        first = len(self.history)

        exchanges = self.send(requests)
        time.sleep(max(0, start_s + seconds - time.monotonic()))

        cpu_ns = self.proxy.cpu_ns() - cpu_before_ns
        entries = self.applied_index() - index_before
        elapsed_s = time.monotonic() - start_s
        waits_after = self.waits()
        waits = None if waits_after is None else waits_after - waits_before
        return Measurement(exchanges, compare(self.limit, self.history)[first:], elapsed_s, entries, cpu_ns, waits)

    def applied_index(self) -> int:
        return int(self.nodes[0].status()["applied_index"])

    def waits(self) -> int | None:
        metrics = "".join(node.ask("/metrics") for node in self.nodes)
        if WAITS not in metrics:
            return None
        return round(sum(float(value) for value in re.findall(rf"(?m)^{WAITS}{{.*}} (\S+)$", metrics)))


def limited_cluster(binary: pathlib.Path, size: int, limit: Limit, key: str = "tenant") -> contextlib.AbstractContextManager[LimitedCluster]:
    """`key` is `tenant` or `address`. The limit applies to every path but `/unlimited`. The nodes respond without an upstream."""
    configuration = GATEWAY.format(
        key=key,
        limit=limit,
        issuers=ISSUER if key == "tenant" else "",
        access="{issuers: [dev]}" if key == "tenant" else "public",
    )
    return start(binary, size, limit, configuration)


@contextlib.contextmanager
def readme_cluster(binary: pathlib.Path, upstream_port: int, limit: Limit, tenants: int) -> Iterator[LimitedCluster]:
    """Three nodes with the README's configuration, in which `limit` is the rate limit."""
    with start(binary, 3, limit, README_GATEWAY.format(upstream_port=upstream_port, limit=limit, monthly=MONTHLY_LIMIT)) as started:
        create_api_keys(started.nodes[0].admin, tenants)
        yield started


@contextlib.contextmanager
def start(binary: pathlib.Path, size: int, limit: Limit, configuration: str) -> Iterator[LimitedCluster]:
    with (
        cluster(binary, configuration, size * (None,), workers=1, http_keys=", trusted_proxies: [127.0.0.1]") as (nodes, secret),
        contextlib.closing(Client()) as client,
    ):
        until("nodes that can get tokens", lambda: all(node.ask("/readyz/tokens") for node in nodes))
        yield LimitedCluster(str(binary), nodes, secret, limit, client)

        # The data is discarded, so a graceful stop would only take time.
        for node in nodes:
            node.process.kill()
