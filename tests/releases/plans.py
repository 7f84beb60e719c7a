"""Upgrades three nodes with 100,000 tenants on plans one by one, and verifies that each tenant has the same limits and usage.

    python3 tests/releases/plans.py --old target/releases/quorumgate-023b0637 --new target/release/quorumgate [--tenants 2000]

Some tenants have own limits, a billing anchor, a scheduled downgrade, or an API key with own limits. A tenant's limits are read from the
`RateLimit-Policy` of a real request. After the upgrade a plan is edited, and the month ends on clocks that the test moves.
"""

import argparse
import collections
import concurrent.futures
import contextlib
import dataclasses
import http.client
import itertools
import json
import pathlib
import re
import signal
import sys
import tempfile
import threading
import time
from collections.abc import Iterable, Iterator
from typing import Any

from nodes import PATIENCE_S, Cluster, Node, Release, bench, send, until
from rate_limits import SWITCH_MESSAGE
from records import Records, expect

# isort: split
from open_loop import Client, Exchange, Request
from wall_clock import WallClock, wall_clock

# The month does not end before the test moves the clocks, and reaching its end is no jump of the calendar.
START = "2027-01-31T23:05:00Z"
MONTH_END = "2027-02-01T00:00:00Z"
CONFIGURATION = """
issuers:
  dev: {issuer: quorumgate-dev, audiences: [quorumgate], keys: [{kid: dev, algorithm: HS256, secret: {file: @SECRET@}}]}
quotas:
  rate: {key: tenant, limit: 10/s}
  monthly: {key: tenant, limit: 10, period: month}
  exports: {key: tenant, limit: 1/d}
  key-rate: {key: [tenant, client], limit: 20/s}
  key-monthly: {key: [tenant, client], limit: 30, period: month}
plans: @PLANS@
routes:
  - {name: api, match: {path: /api}, respond: {status: 200, body: ok}, access: {issuers: [dev]}, quotas: [rate, monthly]}
  - {name: export, match: {path: /export}, respond: {status: 200, body: ok}, access: {issuers: [dev]}, quotas: [exports]}
  - {name: keyed, match: {path: /keyed}, respond: {status: 200, body: ok}, access: {api_keys: true}, quotas: [key-rate, key-monthly]}
"""
POLICY_ITEM = re.compile(r'"([a-z-]+)";q=(\d+);w=\d+(?:;quorumgate-included=(\d+))?')
IMPORT_SIZE = 10_000
PAGE_SIZE = 1000
# A write waits until every node has confirmed it, so several run at once.
WRITERS = 8
# The last tenants send requests during the upgrade.
BUSY_TENANTS = 30
BUSY_PER_S = 50
# The first tenants use up their exports before the upgrade.
EXPORTING_TENANTS = 30
EXPORTS = 3

# By quota: the limit, and the included amount of a soft limit.
Limits = dict[str, tuple[int, int | None]]
Rows = dict[str, dict[str, Any]]


@dataclasses.dataclass(frozen=True)
class Plan:
    per_s: int
    monthly: int
    included: int | None = None

    def to_json(self) -> dict[str, Any]:
        monthly = self.monthly if self.included is None else {"included": self.included, "up_to": self.monthly}
        return {"limits": {"rate": f"{self.per_s}/s", "monthly": monthly, "exports": {"rate": f"{EXPORTS}/d", "burst": EXPORTS}}}


PLANS = {"free": Plan(50, 50_000), "starter": Plan(100, 100_000), "pro": Plan(200, 200_000), "team": Plan(300, 300_000, included=1)}
EDITED_PLANS = PLANS | {"pro": Plan(250, 250_000)}


@dataclasses.dataclass(frozen=True)
class Tenant:
    """Its settings follow from its number. The divisors are coprime, so all combinations occur."""

    number: int

    @property
    def id(self) -> str:
        return bench.tenant(self.number)

    @property
    def plan(self) -> str:
        return ("starter", "pro", "team")[self.number % 3]

    @property
    def own_per_s(self) -> int | None:
        return 1000 + self.number % 1000 if self.number % 7 == 0 else None

    @property
    def own_monthly(self) -> int | None:
        return 1_000_000 + self.number if self.number % 11 == 0 else None

    @property
    def anchor(self) -> str | None:
        return f"2026-06-{2 + self.number % 27:02}" if self.number % 5 == 0 else None

    @property
    def has_usage(self) -> bool:
        return self.number % 2 == 0

    @property
    def has_downgrade(self) -> bool:
        return self.number % 53 == 0

    @property
    def has_key(self) -> bool:
        return self.number % 97 == 0

    def record(self) -> dict[str, Any]:
        limits = {"rate": self.own_per_s and f"{self.own_per_s}/s", "monthly": self.own_monthly}
        record = {"plan": self.plan, "limits": {quota: limit for quota, limit in limits.items() if limit}, "billing_anchor": self.anchor}
        return {name: value for name, value in record.items() if value}

    def limits(self, plans: dict[str, Plan], has_month_ended: bool) -> Limits:
        # The period of a tenant with an anchor ends later.
        is_downgraded = has_month_ended and self.has_downgrade and not self.anchor
        plan = plans["free" if is_downgraded else self.plan]
        monthly = (self.own_monthly, None) if self.own_monthly else (plan.monthly, plan.included)
        return {"rate": (self.own_per_s or plan.per_s, None), "monthly": monthly}

    def key_limits(self) -> Limits:
        return {"key-rate": (40 + self.number % 10, None), "key-monthly": (500 + self.number, None)}


def limits_in(exchange: Exchange) -> Limits:
    items = POLICY_ITEM.findall(exchange.policy or "")
    return {quota: (int(limit), int(included) if included else None) for quota, limit, included in items}


def expect_same(what: str, found: dict[Any, Any], expected: dict[Any, Any]) -> None:
    """Shows only the first differences."""
    names = sorted(name for name in found.keys() | expected.keys() if found.get(name) != expected.get(name))
    examples = "".join(f"\n  {name}: found {found.get(name)}, expected {expected.get(name)}" for name in names[:5])
    assert not names, f"{what}: {len(names)} of {len(expected)} differ{examples}"


@contextlib.contextmanager
def step(name: str) -> Iterator[None]:
    started = time.monotonic()
    yield
    print(f"ok      plans, {name} ({time.monotonic() - started:.1f} s)", flush=True)


class PlanUpgrade:
    def __init__(self, cluster: Cluster, clock: WallClock, old: Release, new: Release, count: int) -> None:
        self.cluster = cluster
        self.clock = clock
        self.old = old
        self.new = new
        self.retry = Records(cluster, old.protocol, upstream=0).retry
        self.tenants = [Tenant(number) for number in range(count)]
        self.busy = self.tenants[-BUSY_TENANTS:]
        self.keys: dict[Tenant, str] = {}
        # By calendar quota and tenant ID.
        self.admitted: collections.Counter[tuple[str, str]] = collections.Counter()
        # The nodes to which a load balancer would send requests. The lock is held during a request.
        self.balanced = list(cluster.nodes)
        self.balancer = threading.Lock()

    def run(self) -> None:
        with step(f"{len(self.tenants):,} tenants on the old release"):
            self.populate()
            self.expect_limits([it for it in self.tenants if it.has_usage or it in self.busy], PLANS)
            self.expect_key_limits()
            self.use_up_exports()
            rows = self.billed_rows()
            records = self.records(self.cluster.nodes[0])

        with step("rolling upgrade"):
            self.upgrade()

        with step("the same records and usage on every node"):
            self.billed_rows()
            busy = {it.id for it in self.busy}
            idle_rows = {name: row for name, row in rows.items() if row["key"]["tenant"] not in busy or row["quota"] != "monthly"}
            for node in self.cluster.nodes:
                expect_same(f"the tenants on {node.name}", self.records(node), records)
                found = self.rows(node)
                expect(f"the number of rows on {node.name}", len(found), len(rows))
                # The new version may add fields.
                found = {name: {field: found.get(name, {}).get(field) for field in row} for name, row in idle_rows.items()}
                expect_same(f"the usage on {node.name}", found, idle_rows)

        with step("the same limits"):
            self.expect_no_exports()
            self.expect_limits(self.tenants, PLANS)
            self.expect_key_limits()

        with step("a plan edit"):
            self.apply(EDITED_PLANS)
            self.expect_limits([it for it in self.tenants if it.plan == "pro" or it.number % 10 == 1], EDITED_PLANS)
            self.expect_no_exports()
            self.billed_rows()

        with step("the scheduled downgrades"):
            self.end_month()

    def populate(self) -> None:
        self.cluster.launch(self.old)
        for node in self.cluster.nodes:
            until(f"the admin listener of {node.name}", node.metrics)
        self.retry("POST", "/v1/cluster/init")
        self.apply(PLANS)

        for first in range(0, len(self.tenants), IMPORT_SIZE):
            self.retry("POST", "/v1/tenants", {"tenants": {it.id: it.record() for it in self.tenants[first : first + IMPORT_SIZE]}})
        with concurrent.futures.ThreadPoolExecutor(WRITERS) as pool:
            list(pool.map(self.schedule_downgrade, [it for it in self.tenants if it.has_downgrade]))
            with_key = [it for it in self.tenants if it.has_key]
            self.keys = dict(zip(with_key, pool.map(self.create_key, with_key), strict=True))

    def schedule_downgrade(self, tenant: Tenant) -> None:
        self.retry("PATCH", f"/v1/tenants/{tenant.id}?at=period-end&period_of=monthly", {"plan": "free"})

    def create_key(self, tenant: Tenant) -> str:
        own = tenant.key_limits()
        limits = {"key-rate": f"{own['key-rate'][0]}/s", "key-monthly": own["key-monthly"][0]}
        return self.retry("POST", "/v1/keys", {"name": tenant.id, "tenant": tenant.id, "limits": limits})["key"]

    def apply(self, plans: dict[str, Plan]) -> None:
        configuration = CONFIGURATION.replace("@PLANS@", json.dumps({name: plan.to_json() for name, plan in plans.items()}))
        self.retry("POST", "/v1/config", configuration.replace("@SECRET@", str(self.cluster.nodes[0].folder / "dev.secret")))
        self.cluster.wait_until_ready()

    def upgrade(self) -> None:
        stop = threading.Event()
        statuses: collections.Counter[int | str] = collections.Counter()

        def wait_for_traffic() -> None:
            admitted = statuses[200]
            until("a request of each busy tenant", lambda: statuses[200] >= admitted + BUSY_TENANTS)

        traffic = threading.Thread(target=self.send_busy_requests, args=(stop, statuses))
        traffic.start()
        try:
            for node in self.cluster.leader_first():
                with self.balancer:
                    self.balanced.remove(node)
                self.cluster.stop(nodes=[node])
                self.cluster.start(self.new, [node])
                with self.balancer:
                    self.balanced.append(node)
                wait_for_traffic()
            if self.new.protocol > self.old.protocol:
                until("the protocol switch", lambda: any(SWITCH_MESSAGE in node.log_file.read_text() for node in self.cluster.nodes))
            self.cluster.wait_until_ready()
            wait_for_traffic()
        finally:
            stop.set()
            traffic.join()

        print(f"        responses during the upgrade, by status: {dict(statuses)}")
        # A request can get 503 while the leader changes. It is not billed.
        assert statuses[200] > 0 and statuses.keys() <= {200, 503}, "a request failed during the upgrade"

    def send_busy_requests(self, stop: threading.Event, statuses: collections.Counter[int | str]) -> None:
        for turn, tenant in enumerate(itertools.cycle(self.busy)):
            if stop.wait(1 / BUSY_PER_S):
                return
            with self.balancer:
                connection = http.client.HTTPConnection("127.0.0.1", self.balanced[turn % len(self.balanced)].http, timeout=PATIENCE_S)
                try:
                    status = send(connection, "GET", "/api", {"authorization": self.bearer(tenant)}).status
                except OSError as error:
                    statuses[repr(error)] += 1
                    continue
            statuses[status] += 1
            self.admitted["monthly", tenant.id] += status == 200

    def end_month(self) -> None:
        scheduled = [it for it in self.tenants if it.has_downgrade]
        self.clock.set(MONTH_END)
        due = sum(not it.anchor for it in scheduled)
        for node in self.cluster.nodes:
            until(f"the downgrades on {node.name}", lambda node=node: len(self.records(node, "&plan=free")) == due, every_s=0.5)
        self.expect_limits(scheduled, EDITED_PLANS, has_month_ended=True)

    def bearer(self, tenant: Tenant) -> str:
        return f"Bearer {bench.token(self.cluster.secret, tenant.number, int(self.clock.now())).decode()}"

    def request_all(self, path: str, headers: list[str]) -> list[Exchange]:
        """Sends one request with each header line, to the nodes in turn. It repeats those that get 503."""
        ports = itertools.cycle(node.http for node in self.cluster.nodes)
        exchanges: dict[int, Exchange] = {}
        pending = list(range(len(headers)))

        def attempt() -> bool:
            with contextlib.closing(Client(reads_policy=True)) as client:
                exchanges.update(zip(pending, client.run(Request(0, next(ports), path, headers[it]) for it in pending), strict=True))
            pending[:] = [it for it in pending if exchanges[it].status == 503]
            return not pending

        if not attempt():
            until(f"responses other than 503 to {path}", attempt)
        return [exchanges[position] for position in range(len(headers))]

    def request_as(self, path: str, tenants: Iterable[Tenant]) -> list[Exchange]:
        return self.request_all(path, [f"authorization: {self.bearer(it)}" for it in tenants])

    def expect_limits(self, tenants: list[Tenant], plans: dict[str, Plan], has_month_ended: bool = False) -> None:
        exchanges = self.request_as("/api", tenants)
        found = {tenant.id: (it.status, limits_in(it)) for tenant, it in zip(tenants, exchanges, strict=True)}
        expect_same("the limits of tenants", found, {it.id: (200, it.limits(plans, has_month_ended)) for it in tenants})
        self.admitted.update(("monthly", it.id) for it in tenants)

    def expect_key_limits(self) -> None:
        exchanges = self.request_all("/keyed", [f"x-api-key: {key}" for key in self.keys.values()])
        found = {tenant.id: (it.status, limits_in(it)) for tenant, it in zip(self.keys, exchanges, strict=True)}
        expect_same("the limits of API keys", found, {it.id: (200, it.key_limits()) for it in self.keys})
        self.admitted.update(("key-monthly", it.id) for it in self.keys)

    def use_up_exports(self) -> None:
        node = self.cluster.nodes[0]
        for tenant in self.tenants[:EXPORTING_TENANTS]:
            statuses = [node.request("/export", {"authorization": self.bearer(tenant)}).status for _ in range(EXPORTS + 1)]
            expect(f"the exports of {tenant.id}", statuses, [200] * EXPORTS + [429])

    def expect_no_exports(self) -> None:
        """Neither the upgrade nor a plan edit refills a bucket."""
        exchanges = self.request_as("/export", self.tenants[:EXPORTING_TENANTS])
        expect("the exports of tenants that had none left", {it.status for it in exchanges}, {429})

    def billed_rows(self) -> Rows:
        """The rows, once each tenant's bill has exactly its admitted requests."""
        deadline = time.monotonic() + PATIENCE_S
        while True:
            rows = self.rows(self.cluster.nodes[0])
            billed = {(row["quota"], row["key"]["tenant"]): int(row["used"]) + int(row["overage"]) for row in rows.values()}
            if billed == self.admitted or time.monotonic() > deadline:
                expect_same("the billed requests", billed, self.admitted)
                return rows
            time.sleep(1)

    def rows(self, node: Node) -> Rows:
        """By row ID. Leases come and go, so the reserved amount is left out."""
        rows = {}
        after = ""
        while True:
            page = node.call("GET", f"/v1/usage?period=all&limit={PAGE_SIZE}{after}")
            rows |= {row["id"]: row | {"reserved": None} for row in page["usage"]}
            if not page["next"]:
                return rows
            after = f"&after={page['next']}"

    def records(self, node: Node, query: str = "&statuses=true") -> dict[str, Any]:
        """By tenant: its record, and its scheduled change."""
        records = {}
        after = ""
        while True:
            page = node.call("GET", f"/v1/tenants?limit={PAGE_SIZE}{query}{after}")
            records |= {name: (record, page.get("statuses", {}).get(name)) for name, record in page["tenants"].items()}
            if not page["is_more"]:
                return records
            after = f"&after={max(page['tenants'])}"


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--old", required=True, type=Release.of, metavar="BINARY")
    parser.add_argument("--new", required=True, type=Release.of, metavar="BINARY")
    parser.add_argument("--tenants", type=int, default=100_000)
    options = parser.parse_args()

    with wall_clock(START) as clock, tempfile.TemporaryDirectory() as folder:
        cluster = Cluster(pathlib.Path(folder), 3, options.old)
        try:
            PlanUpgrade(cluster, clock, options.old, options.new, options.tenants).run()
        except Exception:
            for node in cluster.nodes:
                print(f"The end of the log of {node.name}:\n{node.log_file.read_text()[-2000:]}", file=sys.stderr)
            raise
        finally:
            cluster.stop(signal.SIGKILL)


if __name__ == "__main__":
    main()
