"""Upgrades a cluster from a release with calendar quotas, and verifies that it has the same usage and credit.

    python3 tests/releases/usage.py --old target/releases/quorumgate-023b0637 --new target/release/quorumgate

The old release counts January and a part of February, on clocks that the test moves. The new version must show the same rows, void the
old grants, admit exactly what was left, and close February.

Release 4331b38 let two periods of a tenant overlap. The `stored` scenarios start from data that it has written with `--record`.
"""

import argparse
import itertools
import json
import pathlib
import secrets
import shutil
import signal
import sys
import tempfile
import time
import traceback
from typing import Any

from nodes import Cluster, Release, bench, until
from records import Records, expect

# isort: split
from accounts import Upstream
from wall_clock import WallClock, wall_clock

JANUARY = "2026-01-20T12:00:00Z"
CONFIGURATION = """
upstreams: {shop: {endpoints: "http://127.0.0.1:@PORT@"}}
quotas:
  monthly: {key: tenant, limit: 10, period: month, time_zone: Europe/Berlin, keep_periods: 6}
  trial: {key: tenant, limit: 3, period: month, mode: shadow, keep_periods: 6}
  credit: {key: tenant, unit: EUR, limit: 0, period: never}
  daily: {key: tenant, limit: 1, period: day}
plans: {gold: {limits: {monthly: 20}}}
routes:
  - {name: monthly, match: {path: /monthly}, upstream: shop, access: {api_keys: true}, quotas: [monthly]}
  - {name: trial, match: {path: /trial}, upstream: shop, access: {api_keys: true}, quotas: [trial]}
  - {name: credit, match: {path: /credit}, upstream: shop, access: {api_keys: true}, quotas: [{quota: credit, cost: 0.25}]}
  - {name: daily, match: {path: /daily}, upstream: shop, access: {api_keys: true}, quotas: [daily]}
"""
TENANTS = {"acme": {"plan": "gold"}, "anchored": {"billing_anchor": "2025-12-31"}, "moved": {"limits": {"monthly": 12}}}
# By ID: the quota, the tenant and the amount.
GRANTS = {
    "january": ("monthly", "acme", "5"),
    "february": ("monthly", "acme", "7"),
    "older": ("credit", "acme", "2"),
    "newer": ("credit", "acme", "1.5"),
}
STORED = pathlib.Path(__file__).parent.parent / "data/kept/protocol-4/overlapping-periods"
LIVE_SCENARIOS = ["stop-log", "stop-snapshot", "kill-log", "rolling-log", "rolling-snapshot", "backup"]
SCENARIOS = [*LIVE_SCENARIOS, "stored-log", "stored-snapshot", "stored-backup"]

Rows = dict[tuple[str, str, str], dict[str, Any]]


def by_name(rows: list[dict[str, Any]]) -> Rows:
    return {(row["quota"], row["key"]["tenant"], row["period"]): row for row in rows}


class UsageUpgrade:
    def __init__(self, cluster: Cluster, clock: WallClock, old: Release, new: Release, upstream: int) -> None:
        self.cluster = cluster
        self.clock = clock
        self.old = old
        self.new = new
        self.admin = cluster.nodes[0].call
        self.retry = Records(cluster, old.protocol, upstream).retry
        self.configuration = CONFIGURATION.replace("@PORT@", str(upstream))
        self.has_overlap = old.protocol == 4
        self.keys: dict[str, str] = {}
        self.turns = itertools.cycle(cluster.nodes)

    def run(self, scenario: str) -> None:
        how, _, source = scenario.partition("-")
        is_restored = "backup" in scenario
        if how == "stored":
            stored = self.open_stored(source)
        else:
            self.populate(snapshots=source == "snapshot")
            stored = self.rows()
            self.upgrade(how, stored)
        for row in stored.values():
            row["incomplete"] = is_restored and not row["final"]

        self.cluster.wait_for_protocol(self.new.protocol)
        # Stored data names the upstream of another run.
        self.retry("POST", "/v1/config", self.configuration)
        for grant in GRANTS:
            expect(f"whether the grant {grant} is a repeat", self.grant(grant)["repeated"], True)
        expect("whether the reset is a repeat", self.reset()["repeated"], True)
        self.expect_rows(stored)
        self.void_and_spend()
        self.close_february(stored)

    def upgrade(self, how: str, stored: Rows) -> None:
        if how == "rolling":
            for node in self.cluster.leader_first():
                self.cluster.stop(nodes=[node])
                self.cluster.start(self.new, [node])
                self.expect_rows(stored)
        elif how == "backup":
            file = self.cluster.nodes[0].folder / "old.backup"
            self.back_up(file)
            self.cluster.stop()
            self.restore(file)
        else:
            self.cluster.stop(signal.SIGKILL if how == "kill" else signal.SIGTERM)
            self.cluster.start(self.new)

    def record(self, source: str) -> None:
        """Stores the data directory of a single node, its backup, its API keys and its rows."""
        self.populate(snapshots=source == "snapshot")
        folder = STORED / source
        folder.mkdir(parents=True)
        recorded = {"keys": self.keys, "rows": list(self.rows().values())}
        (folder / "recorded.json").write_text(json.dumps(recorded, indent=1) + "\n")
        if source == "log":
            self.back_up(folder / "cluster.backup")
        self.cluster.stop()
        shutil.copytree(self.cluster.nodes[0].data, folder / "data", ignore=shutil.ignore_patterns("lock"))

    def open_stored(self, source: str) -> Rows:
        folder = STORED / ("log" if source == "backup" else source)
        recorded = json.loads((folder / "recorded.json").read_text())
        self.keys = recorded["keys"]
        self.has_overlap = True
        self.clock.set("2026-02-10T13:00:00Z")

        if source == "backup":
            self.restore(folder / "cluster.backup")
        else:
            shutil.copytree(folder / "data", self.cluster.nodes[0].data)
            self.cluster.start(self.new)
        return by_name(recorded["rows"])

    def moved_rows(self, later: int) -> Rows:
        """The rows of the tenant that made 2 requests before its anchor moved, and `later` after that."""
        if self.has_overlap:
            return {("monthly", "moved", "2026-02-01"): {"used": "2"}, ("monthly", "moved", "2026-02-05"): {"used": str(later)}}
        return {("monthly", "moved", "2026-02-01"): {"used": str(2 + later)}}

    def left_of_moved(self) -> int:
        return 9 if self.has_overlap else 7

    def populate(self, snapshots: bool) -> None:
        self.cluster.launch(self.old, snapshots=snapshots)
        for node in self.cluster.nodes:
            until(f"the admin listener of {node.name}", node.metrics)
        self.retry("POST", "/v1/cluster/init")
        self.retry("POST", self.old.config_path, self.configuration)
        self.cluster.wait_until_ready()
        self.retry("POST", "/v1/tenants", {"tenants": TENANTS})
        self.keys = {tenant: self.admin("POST", "/v1/keys", {"name": tenant, "tenant": tenant})["key"] for tenant in TENANTS}
        self.grant("january")
        self.grant("older")
        self.spend({("monthly", "acme"): 23, ("monthly", "anchored"): 4, ("trial", "acme"): 8, ("credit", "acme"): 3})
        self.move_to("2026-02-10T12:00:00Z")
        self.grant("february")
        self.grant("newer")
        self.spend({("monthly", "acme"): 22, ("monthly", "anchored"): 6, ("monthly", "moved"): 2, ("trial", "acme"): 5})
        self.wait_for_bill(("monthly", "anchored", "2026-01-31"), 6)
        self.reset()
        self.admin("POST", "/v1/tenants", {"tenants": {"moved": TENANTS["moved"] | {"billing_anchor": "2026-01-05"}}})
        self.spend({("monthly", "moved"): 3, ("monthly", "anchored"): 1})
        # A node that stops reports its usage and returns its leases, so the rows no longer change, even in a crash.
        for node in self.cluster.nodes:
            self.cluster.stop(nodes=[node])
            self.cluster.start(self.old, [node], snapshots)
        if snapshots:
            self.force_snapshots()
        expect("whether the nodes have a snapshot", {bool(node.snapshot_written_ns()) for node in self.cluster.nodes}, {snapshots})
        self.expect_rows(
            {
                ("monthly", "acme", "2026-01-01"): {"used": "23", "granted": "5", "final": True},
                ("monthly", "acme", "2026-02-01"): {"used": "22", "remaining": "5", "final": False},
                ("monthly", "anchored", "2025-12-31"): {"used": "4", "final": True},
                ("monthly", "anchored", "2026-01-31"): {"used": "7", "remaining": "9"},
                **self.moved_rows(3),
                ("trial", "acme", "2026-01-01"): {"shadow": True, "final": True},
                ("trial", "acme", "2026-02-01"): {"shadow": True},
                ("credit", "acme", "never"): {"used": "0.75", "remaining": "2.75"},
            }
        )
        assert all(int(row["overage"]) >= 2 for row in self.rows().values() if row["shadow"])

    def force_snapshots(self) -> None:
        # The first snapshot to appear may have been started before the last write.
        for _ in range(2):
            before = [node.snapshot_written_ns() for node in self.cluster.nodes]

            def fill_log(before: list[int | None] = before) -> bool:
                self.admin("POST", "/v1/keys", {"name": f"filler-{secrets.token_hex(8)}"})
                return all(node.snapshot_written_ns() != written_ns for node, written_ns in zip(self.cluster.nodes, before, strict=True))

            until("a snapshot on every node", fill_log)

    def back_up(self, file: pathlib.Path) -> None:
        bench.run([self.old.binary, "cluster", "backup", file, "--admin", f"127.0.0.1:{self.cluster.nodes[0].admin}"])

    def restore(self, file: pathlib.Path) -> None:
        first = self.cluster.nodes[0]
        for node in self.cluster.nodes:
            shutil.rmtree(node.data, ignore_errors=True)
        node_file = first.write_file(self.new, self.cluster.nodes)
        bench.run([self.new.binary, "cluster", "restore", file, "--config", node_file])
        self.cluster.start(self.new)

    def void_and_spend(self) -> None:
        grants = self.admin("GET", "/v1/grants?quota=credit&tenant=acme")["grants"]
        expect("what is left of the old grants", {it["amount"]: it["left"] for it in grants}, {"2": "1.25", "1.5": "1.5"})
        for _ in range(2):
            expect("the voided credit", self.admin("POST", "/v1/quotas/credit/void", {"id": "older"})["amount"], "1.25")
            expect("whether the voided grant is a repeat", self.grant("older")["repeated"], True)
        left = {("credit", "acme"): 6, ("monthly", "acme"): 5, ("monthly", "anchored"): 9, ("monthly", "moved"): self.left_of_moved()}
        self.spend(left | {("trial", "acme"): 2})
        self.spend(dict.fromkeys(left, len(self.cluster.nodes)), 429)

    def close_february(self, stored: Rows) -> None:
        self.move_to("2026-03-06T12:00:00Z")
        until("final rows", lambda: all(row["final"] for row in self.rows().values() if row["period_end"]))
        self.expect_rows(
            stored
            | {
                ("monthly", "acme", "2026-02-01"): {"used": "27", "overage": "0", "plan": "gold"},
                ("monthly", "anchored", "2026-01-31"): {"used": "16", "overage": "0", "period_end": "2026-02-27T23:00:00Z"},
                **self.moved_rows(3 + self.left_of_moved()),
                ("trial", "acme", "2026-02-01"): {"used": "3", "overage": "4", "shadow": True},
                ("credit", "acme", "never"): {"used": "2.25", "remaining": "0"},
            }
        )
        # The rows, now with their IDs, also survive a snapshot of the new version.
        closed = self.rows()
        self.cluster.stop()
        self.cluster.start(self.new, snapshots=True)
        self.force_snapshots()
        self.cluster.stop(signal.SIGKILL)
        self.cluster.start(self.new)
        self.expect_rows(closed)

    def grant(self, grant: str) -> Any:
        quota, tenant, amount = GRANTS[grant]
        return self.retry("POST", f"/v1/quotas/{quota}/grants", {"id": grant, "key": {"tenant": tenant}, "amount": amount})

    def reset(self) -> Any:
        return self.retry("POST", "/v1/quotas/monthly/reset", {"id": "incident", "key": {"tenant": "anchored"}})

    def spend(self, counts: dict[tuple[str, str], int], status: int = 200) -> None:
        for (quota, tenant), count in counts.items():
            expect(f"the requests of {tenant} to /{quota}", [self.request(quota, tenant) for _ in range(count)], [status] * count)

    def request(self, quota: str, tenant: str) -> int:
        def attempt() -> int | None:
            response = next(self.turns).request(f"/{quota}", {"x-api-key": self.keys[tenant]})
            return None if "quota-reserved" in response.body else response.status

        return until("a decision", attempt)

    def move_to(self, now: str) -> None:
        self.clock.set(now)
        path = "/v1/usage?quota=daily&tenant=acme"
        until(now, lambda: all(node.call("GET", path)["usage"][0]["period"] == now[:10] for node in self.cluster.nodes))

    def wait_for_bill(self, name: tuple[str, str, str], used: int) -> None:
        until(f"the reports of {name}", lambda: self.rows()[name]["used"] == str(used))

    def rows(self, node: int = 0) -> Rows:
        def confirmed() -> Any:
            page = self.cluster.nodes[node].call("GET", "/v1/usage?period=all")
            return page["quorum"] and page

        return by_name(until("a quorum", confirmed)["usage"])

    def expect_rows(self, expected: Rows) -> None:
        """Every node has exactly these rows, with at least these fields."""
        for number, node in enumerate(self.cluster.nodes):
            rows = self.rows(number)
            expect(f"the rows on {node.name}", sorted(rows), sorted(expected))
            for name, fields in expected.items():
                expect(f"{name} on {node.name}", {field: rows[name].get(field) for field in fields}, fields)


def passes(scenario: str, old: Release, new: Release, upstream: int) -> bool:
    with wall_clock(JANUARY) as clock, tempfile.TemporaryDirectory() as folder:
        cluster = Cluster(pathlib.Path(folder), 3 if scenario in LIVE_SCENARIOS else 1, old)
        try:
            UsageUpgrade(cluster, clock, old, new, upstream).run(scenario)
        except Exception:  # noqa: BLE001 - the remaining scenarios still run
            traceback.print_exc()
            for node in cluster.nodes:
                print(f"The end of the log of {node.name}:\n{node.log_file.read_text()[-2000:]}", file=sys.stderr)
            return False
        finally:
            cluster.stop(signal.SIGKILL)
    return True


def record(old: Release, upstream: int) -> None:
    for source in ["log", "snapshot"]:
        with wall_clock(JANUARY) as clock, tempfile.TemporaryDirectory() as folder:
            cluster = Cluster(pathlib.Path(folder), 1, old)
            try:
                UsageUpgrade(cluster, clock, old, old, upstream).record(source)
            finally:
                cluster.stop(signal.SIGKILL)


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--old", required=True, type=Release.of, metavar="BINARY")
    action = parser.add_mutually_exclusive_group(required=True)
    action.add_argument("--new", type=Release.of, metavar="BINARY")
    action.add_argument("--record", action="store_true", help="write the data of the stored scenarios")
    parser.add_argument("--only", nargs="+", choices=SCENARIOS)
    options = parser.parse_args()
    upstream = Upstream().server_address[1]
    if options.record:
        record(options.old, upstream)
        return 0

    supported = [name for name in SCENARIOS if options.old.allows_rolling_upgrade or not name.startswith("rolling")]
    failed = 0
    for scenario in options.only or supported:
        started = time.monotonic()
        passed = passes(scenario, options.old, options.new, upstream)
        failed += not passed
        print(f"{'ok' if passed else 'FAILED':8}usage, {scenario} ({time.monotonic() - started:.1f} s)", flush=True)
    return 1 if failed else 0


if __name__ == "__main__":
    sys.exit(main())
