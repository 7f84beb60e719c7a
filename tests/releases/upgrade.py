"""Upgrades a cluster from the binary of a release, and verifies that it keeps its replicated state.

    python3 tests/releases/upgrade.py --old target/releases/quorumgate-023b0637 --new target/release/quorumgate

The old release writes every kind of state twice: into a snapshot, and into the Raft log after it. The new version must serve that state,
carry it through a snapshot of its own to a node with an empty disk, and accept changes. For upgrades under load, see rate_limits.py and
`demo --upgrade-from`.

Only the previous release allows a rolling upgrade. From an older one, it must halt at its first node, which can then be downgraded.
"""

import argparse
import contextlib
import dataclasses
import errno
import pathlib
import shutil
import signal
import socket
import subprocess
import sys
import tempfile
import time
import traceback
import urllib.request

from nodes import PATIENCE_S, Cluster, Node, Release, free_ports, until
from records import Records, expect

# What a node advises when its peers are too old for a rolling upgrade.
UPGRADE_PATHS = ["stop all nodes and upgrade them together", "first upgrade every node to 0.6.0"]


@dataclasses.dataclass(frozen=True)
class Scenario:
    nodes: int
    # The signal that stops all nodes at once, or None for a rolling upgrade.
    stop: signal.Signals | None
    # Whether the old release writes a snapshot.
    snapshot: bool = True
    # Whether a rolling upgrade is tried first, although the old release does not allow one.
    halts: bool = False

    def applies_to(self, old: Release) -> bool:
        if self.halts:
            return not old.allows_rolling_upgrade
        return self.stop is not None or old.allows_rolling_upgrade


SCENARIOS = {
    "stop-one": Scenario(1, signal.SIGTERM),
    "kill-one": Scenario(1, signal.SIGKILL),
    "stop-one-without-snapshot": Scenario(1, signal.SIGTERM, snapshot=False),
    "stop-three": Scenario(3, signal.SIGTERM),
    "kill-three": Scenario(3, signal.SIGKILL),
    "kill-three-without-snapshot": Scenario(3, signal.SIGKILL, snapshot=False),
    "rolling": Scenario(3, None),
    "rolling-without-snapshot": Scenario(3, None, snapshot=False),
    "halted-rolling": Scenario(3, signal.SIGTERM, halts=True),
}


class Upgrade:
    def __init__(self, cluster: Cluster, old: Release, new: Release, upstream: int) -> None:
        self.cluster = cluster
        self.old = old
        self.new = new
        self.records = Records(cluster, old.protocol, upstream)

    def run(self, scenario: Scenario) -> None:
        self.populate(scenario.snapshot)
        if scenario.halts:
            self.try_rolling_upgrade()
        if scenario.stop:
            self.cluster.stop(scenario.stop)
            self.cluster.start(self.new)
        else:
            self.upgrade_node_by_node()
        self.cluster.wait_for_protocol(self.new.protocol)
        self.records.verify()
        self.restart_from_new_snapshots()
        self.records.verify()
        if self.old.protocol == self.new.protocol and not scenario.stop:
            self.replace(self.old, *self.cluster.nodes)
            self.records.verify()
            self.replace(self.new, *self.cluster.nodes)
        self.change_configuration()

    def populate(self, snapshot: bool) -> None:
        self.records.bootstrap(self.old, snapshot)
        self.records.apply(1, "initial")
        if snapshot:
            self.records.write("snapshot")
            self.records.force_snapshots()
            self.cluster.stop()
            self.cluster.start(self.old)
        self.records.write("log")
        self.records.finish()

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

    def try_rolling_upgrade(self) -> None:
        first, *others = self.cluster.leader_first()
        self.cluster.stop(nodes=[first])
        # If the node were to write a snapshot, the old release could not read it.
        self.cluster.launch(self.new, [first], snapshots=True)

        def explains_halt() -> bool:
            lines = first.log_file.read_text().splitlines()
            return any(all(text in line for text in ["serves no requests", *UPGRADE_PATHS]) for line in lines)

        until(f"both ways to upgrade in the log of {first.name}", explains_halt)
        expect(f"whether {first.name} is ready", first.status()["health"]["status"] == "ready", False)
        with socket.socket() as client:
            expect(f"the client port of {first.name}", client.connect_ex(("127.0.0.1", first.http)), errno.ECONNREFUSED)

        # A new tenant's first request needs a log entry, so the others still have a quorum.
        for node in others:
            response = node.request("/bucket", self.cluster.authorization(next(self.records.tenants)))
            expect(f"a request to {node.name}", response.status, 200)

        self.replace(self.old, first)
        self.records.verify()

    def restart_from_new_snapshots(self) -> None:
        self.cluster.stop()
        self.cluster.start(self.new, snapshots=True)
        self.records.force_snapshots()
        self.cluster.stop(signal.SIGKILL)
        if len(self.cluster.nodes) > 1:
            shutil.rmtree(self.cluster.nodes[-1].data)
        self.cluster.start(self.new)

    def change_configuration(self) -> None:
        """Applies a configuration, and rolls back to the old release's last revision."""
        revision, version = max(self.records.versions.items())
        self.records.apply(self.new.protocol, "upgraded")
        self.expect_version("upgraded")
        self.records.admin("POST", f"/v1/config/rollback?revision={revision}")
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
    supported = [name for name, scenario in SCENARIOS.items() if scenario.applies_to(options.old)]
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
