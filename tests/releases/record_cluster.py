"""Records the data directories of three crashed nodes of a release, for tests/e2e/cluster/old_clusters.rs.

    python3 tests/releases/record_cluster.py --binary target/releases/quorumgate-023b0637 --release 023b0637

Every node has a snapshot, and log entries after it. Their logs differ:

    lagging follower   snapshot, revision 2
    other follower     snapshot, revision 2, revision 3
    leader             snapshot, revision 2, revision 3, a change that is not committed

If the release can serve without a quorum, the leader also has usage that is only in its journal. The archive has the directories, the
secret of the tokens, and `facts.json` with what the cluster must know after an upgrade. It needs Linux, where all of 127.0.0.0/8 is loopback.
"""

import argparse
import contextlib
import http.client
import json
import pathlib
import re
import signal
import sys
import tarfile
import tempfile
import time
from collections.abc import Iterable
from typing import Any

from nodes import Cluster, Node, Release, bench, send, until
from records import BURST, CREDIT, SPENT, Records, expect

ARCHIVES = pathlib.Path(__file__).parent.parent / "data/kept/clusters"
ARCHIVE_BYTES_MAX = 150_000
PEER_PORT = 7391
JOURNAL = "local-usage.redb"
# Only the uncommitted entry contains this text.
UNCOMMITTED = "in-one-log"

# The first protocol whose release has each feature.
STORED_YAML_SINCE = 3
API_KEYS_SINCE = 3
AUDIT_SINCE = 3
USAGE_SINCE = 4
JOURNAL_SINCE = 9

LISTS = ["keys", "operators", "revocations", "tenants", "revisions"]
USAGE_FIELDS = ["quota", "key", "period", "limit", "granted", "used"]

# `«current|old»` is a renamed key. A line that starts with `N+` needs protocol N. No test requests a route that has an upstream.
CONFIGURATION = f"""\
# The gateway of the shop: @VERSION@.
upstreams:
  shop:
    endpoints:
      - "http://127.0.0.1:1"
3+      - {{url: "http://127.0.0.1:2", «backup|standby»: true}} # standby: in another zone
3+    «retry_budget|retries_share»: 30% # retries_share: 20% was too low
3+    «dns_refresh_interval|resolve_every»: 9s
  checker: {{endpoints: ["http://127.0.0.1:3"]}}
issuers:
  dev: {{issuer: quorumgate-dev, audiences: [quorumgate], keys: [{{kid: dev, algorithm: HS256, secret: {{file: dev.secret}}}}]}}
3+  opaque:
3+    issuer: opaque
3+    audiences: [shop]
3+    introspection:
3+      url: "https://127.0.0.1:4/introspect"
3+      client_id: shop
3+      client_secret: {{file: dev.secret}}
3+      «stale_if_error|stale_for»: 1m # while the provider restarts
flags:
  beta: {{«percentage|share»: 5%}} # more next week
9+quorum_loss: {{serve_for: 1h}}
quotas:
  bucket: {{key: tenant, limit: {{rate: 1/30d, burst: {BURST}}}}}
4+  credit: {{key: tenant, limit: {CREDIT}, period: never}}
9+  metered: {{key: tenant, limit: 900, period: never}}
routes:
  - {{name: version, match: {{path: /version}}, access: public, respond: {{status: 200, body: @VERSION@}}}}
  - {{name: bucket, match: {{path: /bucket}}, access: {{issuers: [dev]}}, respond: {{status: 200}}, quotas: [bucket]}}
3+  - {{name: keyed, match: {{path: /keyed}}, access: {{api_keys: true}}, respond: {{status: 200}}}}
4+  - {{name: credit, match: {{path: /credit}}, access: {{issuers: [dev]}}, respond: {{status: 200}}, quotas: [credit]}}
9+  - {{name: metered, match: {{path: /metered}}, access: {{issuers: [dev]}}, respond: {{status: 200}}, quotas: [metered]}}

  # Größere Kunden haben eigene Server.
  - name: orders
    match: {{path: /orders}}
    partition:
      by: tenant
      upstreams: {{acme: shop}}
      «default|otherwise»: shop # otherwise the shared servers
    access:
      issuers: [dev]
3+      «identity_headers|tell_upstream»: {{permission: tenant}} # a header, not the key
    flags: [beta]
    mirror: {{upstream: checker, «percentage|share»: 1%}}
3+    «forward_auth|permission»: {{upstream: checker, path: /check}} # permission to order
3+    «slo|objectives»:
3+      latency: {{«threshold|within»: 200ms, «target|share»: 99%}} # promised to customers
3+  - name: catalog
3+    match: {{path: /catalog}}
3+    upstream: shop
3+    access: public
3+    «stale_if_error|last_good_for»: 10m # last_good_for: 1m was too short
"""


def configuration(protocol: int, version: str, has_old_names: bool) -> str:
    lines = []
    for line in CONFIGURATION.splitlines(keepends=True):
        since, plus, rest = line.partition("+")
        if not (plus and since.isdigit()):
            lines.append(line)
        elif protocol >= int(since):
            lines.append(rest)

    text = "".join(lines).replace("@VERSION@", version)
    return re.sub(r"«(\w+)\|(\w+)»", r"\2" if has_old_names else r"\1", text)


class PlaintextNode(Node):
    """Needs no certificate, which would expire. The membership stores its peer address, so each protocol has a fixed range of them."""

    def peer_address(self, release: Release) -> str:
        number = int(self.name.removeprefix("node-"))
        return f"127.73.{release.protocol}.{number + 1}:{PEER_PORT}"

    def write_file(self, release: Release, peers: Iterable[Node], snapshots: bool = False) -> pathlib.Path:
        others = {peer.name: peer.peer_address(release) for peer in peers if isinstance(peer, PlaintextNode) and peer is not self}
        settings = {
            "name": self.name,
            "data": f"data/{self.name}",
            "http": {"listen": f"127.0.0.1:{self.http}", "workers": 1},
            "admin": {"listen": f"127.0.0.1:{self.admin}"},
            "cluster": {"listen": self.peer_address(release), "plaintext": True, "peers": others},
            "debug": {"snapshot_after_entries": 8 if snapshots else 20_000},
        }
        self.data = self.folder / "data" / self.name
        file = self.folder / f"{self.name}.yaml"
        file.write_text(json.dumps(settings))
        return file


class Recorder:
    def __init__(self, cluster: Cluster, release: Release) -> None:
        self.cluster = cluster
        self.release = release
        self.records = Records(cluster, release.protocol, upstream=0)
        self.revisions: list[dict[str, Any]] = []
        self.api_keys: dict[str, int] = {}
        self.buckets: dict[str, int] = {}

    def record(self) -> dict[str, Any]:
        """Leaves all nodes killed, and returns the facts."""
        self.records.bootstrap(self.release, snapshots=True)
        self.write("in-snapshot")
        self.records.force_snapshots()
        self.cluster.stop()
        self.cluster.start(self.release)
        self.write("in-every-log")
        self.cluster.wait_for_returned_leases()

        leader, follower, lagging = self.cluster.leader_first()
        self.records.admin = leader.call
        self.cluster.stop(signal.SIGKILL, [lagging])
        self.apply("in-two-logs")
        self.write_api_keys("in-two-logs")
        facts = self.facts(leader)

        facts["uncommitted"] = {"text": UNCOMMITTED, "path": self.append_uncommitted(leader, follower)}
        facts["usage"] += self.serve_without_quorum(leader)
        self.cluster.stop(signal.SIGKILL)

        for text, expected in {"in-every-log": self.cluster.nodes, "in-two-logs": [leader, follower], UNCOMMITTED: [leader]}.items():
            found = {node.name for node in self.cluster.nodes if text.encode() in (node.data / "raft.redb").read_bytes()}
            expect(f"the nodes whose log contains {text}", found, {node.name for node in expected})
        return facts

    def write(self, batch: str) -> None:
        self.apply(batch)
        self.cluster.wait_until_ready()

        tenant = next(self.records.tenants)
        expect("the requests to /bucket", self.records.statuses("/bucket", tenant, SPENT), [200] * SPENT)
        self.buckets[bench.tenant(tenant)] = BURST - SPENT

        if self.release.protocol >= API_KEYS_SINCE:
            self.write_api_keys(batch)
            self.records.write_operators(batch)
            self.records.admin("POST", "/v1/revocations", {"token": batch, "keep": "36500d"})
            self.records.admin("POST", "/v1/tenants", {"tenants": {batch: {"limits": {"bucket": "7/min"}}}})
        if self.release.protocol >= USAGE_SINCE:
            self.records.write_credit()

    def apply(self, version: str) -> None:
        protocol = self.release.protocol
        applied = self.records.retry("POST", self.release.config_path, configuration(protocol, version, has_old_names=True))
        expect("the new revision", applied["revision"], len(self.revisions) + 1)

        # What /version responds with, and what `show` must print.
        yaml = configuration(protocol, version, has_old_names=False) if protocol >= STORED_YAML_SINCE else None
        self.revisions.append({"version": version, "yaml": yaml})

    def write_api_keys(self, batch: str) -> None:
        if self.release.protocol < API_KEYS_SINCE:
            return
        for name, status in [(f"{batch}-valid", 200), (f"{batch}-deleted", 401)]:
            self.api_keys[self.records.admin("POST", "/v1/keys", {"name": name, "tenant": "acme"})["key"]] = status
        self.records.admin("DELETE", f"/v1/keys/{batch}-deleted")

    def facts(self, leader: Node) -> dict[str, Any]:
        protocol = self.release.protocol
        status = leader.status()
        expect(f"the role of {leader.name}", status["role"], "leader")
        lists = {name: leader.call("GET", f"/v1/{name}")[name] for name in LISTS if protocol >= API_KEYS_SINCE}
        rows = leader.call("GET", "/v1/usage?period=all")["usage"] if protocol >= USAGE_SINCE else []
        return {
            "protocol": protocol,
            "cluster_id": status["node"]["cluster_id"],
            "peers": {member["name"]: member["address"] for member in status["members"]},
            "leader": leader.name,
            "revisions": self.revisions,
            "api_keys": self.api_keys,
            "tokens_left": self.buckets,
            "lists": lists,
            "usage": [{field: row[field] for field in USAGE_FIELDS} for row in rows],
        }

    def append_uncommitted(self, leader: Node, follower: Node) -> str:
        """Returns the admin API route that shows the entry if a later leader commits it."""
        body = None
        if self.release.protocol >= AUDIT_SINCE:
            # A change waits for its audit entry, so only that entry is appended.
            method, path, shown_at = "DELETE", f"/v1/keys/{UNCOMMITTED}", "/v1/audit"
        else:
            method, path, shown_at = "POST", self.release.config_path, "/v1/config"
            body = configuration(self.release.protocol, UNCOMMITTED, has_old_names=True)

        # The connections of a paused process stay open, so the leader still accepts a change.
        assert follower.process
        follower.process.send_signal(signal.SIGSTOP)
        with contextlib.suppress(TimeoutError):
            response = send(http.client.HTTPConnection("127.0.0.1", leader.admin, timeout=5), method, path, {}, body)
            assert response.status >= 500, f"a change without a quorum: {response}"
        self.cluster.stop(signal.SIGKILL, [follower])
        return shown_at

    def serve_without_quorum(self, node: Node) -> list[dict[str, Any]]:
        """Returns the rows of usage that only the node's journal has."""
        if self.release.protocol < JOURNAL_SINCE:
            return []

        until("the loss of the quorum", lambda: not node.status()["quorum"])
        tenant = next(self.records.tenants)
        statuses = [node.request("/metered", self.cluster.authorization(tenant)).status for _ in range(SPENT)]
        expect("the requests without a quorum", statuses, [200] * SPENT)
        # The cost of a request is written after its response.
        time.sleep(2)
        assert (node.data / JOURNAL).exists(), f"{node.name} has no journal"
        return [{"quota": "metered", "key": {"tenant": bench.tenant(tenant)}, "used": str(SPENT)}]


def pack(folder: pathlib.Path, archive: pathlib.Path) -> None:
    def without_owner(entry: tarfile.TarInfo) -> tarfile.TarInfo | None:
        return None if entry.name.endswith("/lock") else entry.replace(uid=0, gid=0, uname="", gname="", mtime=0, deep=False)

    packed = folder / archive.name
    with tarfile.open(packed, "w:gz") as tar:
        for name in ["facts.json", "dev.secret", "data"]:
            tar.add(folder / name, name, filter=without_owner)

    size = packed.stat().st_size
    if size > ARCHIVE_BYTES_MAX:
        sys.exit(f"The archive would have {size:,} bytes, but the limit is {ARCHIVE_BYTES_MAX:,}.")
    archive.parent.mkdir(exist_ok=True)
    archive.write_bytes(packed.read_bytes())
    print(f"Wrote {archive} ({size:,} bytes)")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--binary", required=True, type=Release.of)
    parser.add_argument("--release", required=True, help="the commit of the release, which names the archive")
    options = parser.parse_args()
    archive = ARCHIVES / f"{options.release}.tar.gz"
    if archive.exists():
        parser.error(f"{archive} exists, and a recording never changes")

    with tempfile.TemporaryDirectory() as name:
        folder = pathlib.Path(name)
        cluster = Cluster(folder, 3, options.binary, PlaintextNode)
        try:
            facts = Recorder(cluster, options.binary).record()
        except Exception:
            for node in cluster.nodes:
                print(f"The end of the log of {node.name}:\n{node.log_file.read_text()[-2000:]}", file=sys.stderr)
            raise
        finally:
            cluster.stop(signal.SIGKILL)

        (folder / "facts.json").write_text(json.dumps(facts, indent=1) + "\n")
        pack(folder, archive)


if __name__ == "__main__":
    main()
