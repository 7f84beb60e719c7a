"""Upgrades three nodes one at a time under load, and verifies that no key exceeds the bound of its rate limit in any interval.

    python3 tests/releases/rate_limits.py --old target/releases/quorumgate-023b0637 --new target/release/quorumgate

Each quota has three kinds of keys, so that every restart and the protocol switch meet empty, partly used and full buckets:

  over    always sends more than its limit
  saver   stays below its limit until the switch, and then sends more
  wave-N  a new key each second, which sends more than its burst within two seconds

With --over-limit, every tenant instead spends its burst, and then sends twice its limit. It must get most of that limit in each phase:
before the upgrade, during the restarts, around the switch, and after it.
"""

import argparse
import concurrent.futures
import contextlib
import dataclasses
import functools
import heapq
import math
import pathlib
import random
import signal
import sys
import tempfile
import time
from collections.abc import Callable, Iterator

from nodes import Cluster, Node, Release, until
from records import Records

# isort: split
from ideal_bucket import Limit, compare, fullest_interval
from open_loop import Client, Exchange, Request, random_times

LOAD_MAX_S = 600
SWITCH_MESSAGE = "all members support a newer protocol"
# Of what ideal buckets admit. Without a floor, a cluster that rejects everything would pass.
ADMITTED_SHARE_MIN = 0.5
# The phase around the switch extends this far to each side.
SWITCH_MARGIN_S = 2
# With --over-limit, the time in which the tenants spend their bursts.
BURST_S = 3
OVER, SAVER, FIRST_WAVE = range(3)


@dataclasses.dataclass(frozen=True)
class Quota:
    name: str
    limit: Limit
    # The header that selects the bucket, or None for the tenant.
    header: str | None = None
    # If not 0, this many tenants send twice the limit, in place of the three kinds of keys.
    tenants_over: int = 0


@dataclasses.dataclass(frozen=True)
class Phase:
    name: str
    start_s: float
    end_s: float
    # Of what ideal buckets admit.
    admitted_share_min: float = ADMITTED_SHARE_MIN
    # Of all requests.
    failed_share_max: float = 1


# A burst of 32 or more can have rate shares.
QUOTAS = [Quota("per-second", Limit("40/s")), Quota("per-minute", Limit("60/min")), Quota("per-header", Limit("60/min"), "x-customer")]
OVER_LIMIT_QUOTAS = [
    Quota("small", Limit("10/s"), tenants_over=3),
    Quota("large", Limit("100/s"), tenants_over=1),
    Quota("slow", Limit("60/min"), tenants_over=10),
]


def configuration(tested: list[Quota]) -> str:
    quotas = []
    routes = []
    for quota in tested:
        key = f"{{header: {quota.header}}}" if quota.header else "tenant"
        access = "public" if quota.header else "{issuers: [dev]}"
        quotas.append(f"  {quota.name}: {{key: {key}, limit: {quota.limit}}}")
        routes.append(
            f"  - {{name: {quota.name}, match: {{path: /{quota.name}}}, respond: {{status: 200}}, access: {access}, quotas: [{quota.name}]}}"
        )
    issuer = "  dev: {issuer: quorumgate-dev, audiences: [quorumgate], keys: [{kid: dev, algorithm: HS256, secret: {file: dev.secret}}]}"
    return "\n".join(["issuers:", issuer, "quotas:", *quotas, "routes:", *routes, ""])


class UpgradeUnderLoad:
    def __init__(self, cluster: Cluster, old: Release, new: Release, quotas: list[Quota]) -> None:
        self.cluster = cluster
        self.old = old
        self.new = new
        self.quotas = quotas
        self.first_restart_s = math.inf
        self.authorization = functools.cache(cluster.authorization)
        self.key_names: dict[str, str] = {}
        # The main thread writes these three, and the load's thread reads them.
        self.in_rotation = cluster.nodes
        self.switched_s = math.inf
        self.is_done = False

    def bootstrap(self) -> None:
        records = Records(self.cluster, self.old.protocol, upstream=0)
        records.bootstrap(self.old)
        records.apply_text(configuration(self.quotas))

    def run(self, phase_s: float) -> list[Exchange]:
        with contextlib.closing(Client()) as client, concurrent.futures.ThreadPoolExecutor(1) as pool:
            load = pool.submit(client.run, self.requests())
            try:
                self.upgrade(phase_s)
            finally:
                self.is_done = True
            return load.result()

    def upgrade(self, phase_s: float) -> None:
        time.sleep(phase_s)
        for node in self.cluster.leader_first():
            time.sleep(phase_s)
            self.first_restart_s = min(self.first_restart_s, time.monotonic())
            self.replace(node)

        if self.new.protocol > self.old.protocol:
            until("the protocol switch", lambda: any(SWITCH_MESSAGE in node.log_file.read_text() for node in self.cluster.nodes))
        self.switched_s = time.monotonic()
        time.sleep(3 * phase_s)

    def replace(self, node: Node) -> None:
        self.in_rotation = [other for other in self.cluster.nodes if other is not node]
        self.cluster.stop(nodes=[node])
        self.cluster.start(self.new, [node])
        self.in_rotation = self.cluster.nodes

    def requests(self) -> Iterator[Request]:
        streams = [stream for quota in self.quotas for stream in self.streams(quota)]
        for request in heapq.merge(*streams, key=lambda request: request.due_s):
            if self.is_done:
                return
            yield dataclasses.replace(request, port=random.choice(self.in_rotation).http)

    def streams(self, quota: Quota) -> list[Iterator[Request]]:
        """The requests of each kind of key, not yet assigned to a node."""

        def stream(per_s: float, key_at: Callable[[float], int], for_s: float = LOAD_MAX_S) -> Iterator[Request]:
            for due_s in random_times(per_s, for_s):
                yield Request(due_s, 0, f"/{quota.name}", self.key(quota, key_at(due_s)))

        limit = quota.limit
        if tenants := quota.tenants_over:
            return [
                stream(tenants * 1.25 * limit.burst / BURST_S, lambda _: random.randrange(tenants), BURST_S),
                stream(tenants * 2 * limit.per_s, lambda _: random.randrange(tenants)),
            ]

        over_per_s = limit.per_s + limit.burst / 3
        return [
            stream(over_per_s, lambda _: OVER),
            stream(limit.per_s / 2, lambda _: SAVER),
            stream(over_per_s, lambda _: OVER if self.switched_s == math.inf else SAVER),
            stream(1.25 * (limit.burst + 2 * limit.per_s), lambda due_s: FIRST_WAVE + int(due_s) + random.randrange(2)),
        ]

    def key(self, quota: Quota, number: int) -> str:
        name = f"tenant-{number}" if quota.tenants_over else {OVER: "over", SAVER: "saver"}.get(number, f"wave-{number}")
        line = f"{quota.header}: {name}" if quota.header else f"authorization: {self.authorization(number)['authorization']}"
        self.key_names[line] = name
        return line

    def phases(self, quota: Quota) -> list[Phase]:
        if not quota.tenants_over:
            return [Phase("before the switch", 0, self.switched_s), Phase("after the switch", self.switched_s, math.inf)]

        settled_s = self.switched_s + SWITCH_MARGIN_S
        return [
            Phase("before the upgrade", 0, self.first_restart_s, 0.9, 0.01),
            Phase("during the restarts", self.first_restart_s, self.switched_s, 0.8, 0.05),
            Phase("around the switch", self.switched_s - SWITCH_MARGIN_S, settled_s, 0.75, 0.05),
            Phase("after the switch", settled_s, math.inf, 0.9, 0),
        ]

    def passes(self, quota: Quota, exchanges: list[Exchange]) -> bool:
        """Prints the quota's result."""
        fullest = fullest_interval(quota.limit, exchanges)
        errors = ["over the bound"] if fullest.excess > 0 else []
        # A request can reach a node as it stops, or wait too long for an election.
        if unexpected := {exchange.status for exchange in exchanges} - {200, 429, 503, None}:
            errors.append(f"unexpected statuses {unexpected}")

        name = self.key_names.get(fullest.key)
        interval = f"from {fullest.start_s - self.switched_s:+.2f} s to {fullest.end_s - self.switched_s:+.2f} s"
        details = [f"at most {fullest.excess:+.2f} requests relative to the bound: key {name}, {interval}, with the switch seen at 0"]
        pairs = list(zip(exchanges, compare(quota.limit, exchanges), strict=True))
        for phase in self.phases(quota):
            within = [(exchange, comparison) for exchange, comparison in pairs if phase.start_s <= exchange.sent_s < phase.end_s]
            admitted = sum(exchange.is_admitted for exchange, _ in within)
            failed = sum(exchange.has_failed for exchange, _ in within)
            ideal = sum(comparison.ideal_admits for _, comparison in within)
            details.append(f"{phase.name}: {len(within)} requests, {failed} failed, {admitted} admitted; ideal buckets admit {ideal}")
            if ideal == len(within):
                errors.append(f"the load did not reach the limit {phase.name}; use release builds on an idle machine")
            if admitted < phase.admitted_share_min * ideal:
                errors.append(f"too few requests were admitted {phase.name}")
            if failed > phase.failed_share_max * len(within):
                errors.append(f"too many requests failed {phase.name}")

        print(f"{'FAILED' if errors else 'ok':8}{quota.name}, {quota.limit}, protocol {self.old.protocol} to {self.new.protocol}")
        for line in errors + details:
            print(f"{'':10}{line}", flush=True)
        return not errors


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--old", required=True, type=Release.of, metavar="BINARY")
    parser.add_argument("--new", required=True, type=Release.of, metavar="BINARY")
    parser.add_argument("--seconds", type=float, default=4, help="between restarts; the load lasts three times as long after the switch")
    parser.add_argument("--over-limit", action="store_true", help="every tenant sends twice its limit")
    options = parser.parse_args()
    quotas = OVER_LIMIT_QUOTAS if options.over_limit else QUOTAS

    with tempfile.TemporaryDirectory() as folder:
        cluster = Cluster(pathlib.Path(folder), 3, options.old)
        upgrade = UpgradeUnderLoad(cluster, options.old, options.new, quotas)
        try:
            upgrade.bootstrap()
            exchanges = upgrade.run(options.seconds)
            cluster.wait_until_ready()
        except Exception:
            for node in cluster.nodes:
                print(f"The end of the log of {node.name}:\n{node.log_file.read_text()[-2000:]}", file=sys.stderr)
            raise
        finally:
            cluster.stop(signal.SIGKILL)

    results = [upgrade.passes(quota, [it for it in exchanges if it.request.path == f"/{quota.name}"]) for quota in quotas]
    return 0 if all(results) else 1


if __name__ == "__main__":
    sys.exit(main())
