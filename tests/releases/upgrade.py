"""Upgrades a cluster from the binary of a release, and verifies that it keeps its replicated state.

    python3 tests/releases/upgrade.py --old target/releases/quorumgate-023b0637 --new target/release/quorumgate

The old release writes every kind of state twice: into a snapshot, and into the Raft log after it. The new version must serve that state,
carry it through a snapshot of its own to a node with an empty disk, and accept changes. For upgrades under load, see rate_limits.py and
`demo --upgrade-from`.
"""

import argparse
import contextlib
import dataclasses
import pathlib
import shutil
import signal
import subprocess
import sys
import tempfile
import time
import traceback
import urllib.request

from nodes import PATIENCE_S, Cluster, Node, Release, free_ports, until
from records import Records, expect

# Nodes of protocol 1 cannot share a cluster with later ones.
ROLLING_SINCE_PROTOCOL = 2


@dataclasses.dataclass(frozen=True)
class Scenario:
    nodes: int
    # The signal that stops all nodes at once, or None for a rolling upgrade.
    stop: signal.Signals | None
    # Whether the old release writes a snapshot.
    snapshot: bool = True


SCENARIOS = {
    "stop-one": Scenario(1, signal.SIGTERM),
    "kill-one": Scenario(1, signal.SIGKILL),
    "stop-one-without-snapshot": Scenario(1, signal.SIGTERM, snapshot=False),
    "stop-three": Scenario(3, signal.SIGTERM),
    "kill-three": Scenario(3, signal.SIGKILL),
    "kill-three-without-snapshot": Scenario(3, signal.SIGKILL, snapshot=False),
    "rolling": Scenario(3, None),
    "rolling-without-snapshot": Scenario(3, None, snapshot=False),
}


class Upgrade:
    def __init__(self, cluster: Cluster, old: Release, new: Release, upstream: int) -> None:
        self.cluster = cluster
        self.old = old
        self.new = new
        self.records = Records(cluster, old.protocol, upstream)

    def run(self, scenario: Scenario) -> None:
        self.populate(scenario.snapshot)
        if scenario.stop:
            self.cluster.stop(scenario.stop)
            self.cluster.start(self.new)
        else:
            self.upgrade_node_by_node()
        self.records.verify()
        self.restart_from_new_snapshots()
        self.records.verify()
        if self.old.protocol == self.new.protocol and not scenario.stop:
            self.replace(self.old, *self.cluster.nodes)
            self.records.verify()
            self.replace(self.new, *self.cluster.nodes)
        self.change_configuration()

    def populate(self, snapshot: bool) -> None:
        self.cluster.launch(self.old, snapshots=snapshot)
        for node in self.cluster.nodes:
            until(f"the admin listener of {node.name}", node.metrics)
        self.records.retry("POST", "/v1/cluster/init")
        self.records.apply(1, "initial")
        if snapshot:
            self.records.write("snapshot")
            self.force_snapshots()
            self.cluster.stop()
            self.cluster.start(self.old)
        self.records.write("log")
        self.records.finish()

    def force_snapshots(self) -> None:
        """Fills the log until every node has a snapshot with all earlier writes."""
        self.cluster.wait_for_returned_leases()
        # The first snapshot to appear may have been started before the last write.
        for _ in range(2):
            before = {node: node.snapshot_written_ns() for node in self.cluster.nodes}

            def fill_log(before: dict[Node, int | None] = before) -> bool:
                self.records.statuses("/bucket", next(self.records.tenants), 1)
                return all(node.snapshot_written_ns() != written_ns for node, written_ns in before.items())

            until("a snapshot on every node", fill_log)

    def replace(self, release: Release, *nodes: Node) -> None:
        for node in nodes:
            self.cluster.stop(nodes=[node])
            self.cluster.start(release, [node])

    def upgrade_node_by_node(self) -> None:
        leader, second, third = self.cluster.leader_first()
        self.replace(self.new, leader)
        # A downgrade is possible while a node of the old release remains.
        self.replace(self.old, leader)
        self.replace(self.new, leader, second)
        self.records.verify()
        self.replace(self.new, third)

    def restart_from_new_snapshots(self) -> None:
        self.cluster.stop()
        self.cluster.start(self.new, snapshots=True)
        self.force_snapshots()
        self.cluster.stop(signal.SIGKILL)
        if len(self.cluster.nodes) > 1:
            shutil.rmtree(self.cluster.nodes[-1].data)
        self.cluster.start(self.new)

    def change_configuration(self) -> None:
        """Applies a configuration that needs the newest protocol, and rolls back to the old release's last revision."""
        revision, version = max(self.records.versions.items())
        self.records.apply(self.new.protocol, "upgraded")
        self.expect_version("upgraded")
        self.records.admin("POST", f"/v1/document/rollback?revision={revision}")
        self.cluster.wait_until_ready()
        self.expect_version(version)

    def expect_version(self, version: str) -> None:
        for node in self.cluster.nodes:
            expect(f"the configuration on {node.name}", node.request("/version", {}).body, version)


def passes(scenario: Scenario, old: Release, new: Release, upstream: int) -> bool:
    with tempfile.TemporaryDirectory() as folder:
        cluster = Cluster(pathlib.Path(folder), scenario.nodes, old)
        try:
            Upgrade(cluster, old, new, upstream).run(scenario)
        except Exception:  # noqa: BLE001 - the remaining scenarios still run
            traceback.print_exc()
            for node in cluster.nodes:
                print(f"The end of the log of {node.name}:\n{node.log_file.read_text()[-2000:]}", file=sys.stderr)
            return False
        finally:
            cluster.stop(signal.SIGKILL)
    return True


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--old", required=True, type=Release.of, metavar="BINARY")
    parser.add_argument("--new", required=True, type=Release.of, metavar="BINARY")
    parser.add_argument("--only", nargs="+", choices=SCENARIOS, metavar="SCENARIO", help=", ".join(SCENARIOS))
    options = parser.parse_args()
    supported = [name for name, scenario in SCENARIOS.items() if scenario.stop or options.old.protocol >= ROLLING_SINCE_PROTOCOL]
    names = options.only or supported
    if unsupported := [name for name in names if name not in supported]:
        parser.error(f"a release of protocol {options.old.protocol} does not support {', '.join(unsupported)}")

    failed = 0
    with contextlib.ExitStack() as stack:
        [upstream] = free_ports(1)
        echo = subprocess.Popen([options.new.binary, "echo", "--listen", f"127.0.0.1:{upstream}"], stdout=subprocess.DEVNULL)
        stack.callback(echo.wait, PATIENCE_S)
        stack.callback(echo.terminate)
        until("the upstream", lambda: urllib.request.urlopen(f"http://127.0.0.1:{upstream}/", timeout=PATIENCE_S).read())
        for name in names:
            started = time.monotonic()
            passed = passes(SCENARIOS[name], options.old, options.new, upstream)
            failed += not passed
            print(f"{'ok' if passed else 'FAILED':8}{name}, from {options.old.binary.name} ({time.monotonic() - started:.1f} s)", flush=True)
    print(f"{len(names) - failed} passed, {failed} failed")
    return 1 if failed else 0


if __name__ == "__main__":
    sys.exit(main())
