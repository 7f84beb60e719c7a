"""A cluster on loopback whose nodes can be restarted with the binary of another release."""

import dataclasses
import http.client
import json
import pathlib
import re
import secrets
import signal
import ssl
import subprocess
import sys
import time
from collections.abc import Iterable
from typing import Any

sys.path.insert(0, str(pathlib.Path(__file__).parent.parent / "third_party"))
sys.path.insert(0, str(pathlib.Path(__file__).parent.parent / "bench"))
from gateway import PATIENCE_S, free_ports, until

import cluster as bench

PORTS_PER_NODE = 4
# The protocol of the previous release. Older nodes cannot share a cluster with the current version.
PROTOCOL_MIN = 11


@dataclasses.dataclass(frozen=True)
class Release:
    binary: pathlib.Path
    protocol: int

    @classmethod
    def of(cls, path: str) -> "Release":
        binary = pathlib.Path(path).resolve()
        version = subprocess.run([binary, "--version"], capture_output=True, text=True, timeout=PATIENCE_S, check=True).stdout
        # The first release prints no protocol.
        protocol = re.search(r"protocol (\d+)", version)
        return cls(binary, int(protocol[1]) if protocol else 1)

    @property
    def allows_rolling_upgrade(self) -> bool:
        """Whether a cluster of this release can be upgraded to the current version node by node."""
        return self.protocol >= PROTOCOL_MIN

    @property
    def config_path(self) -> str:
        """The admin API route of the gateway configuration."""
        return "/v1/config" if self.protocol >= 11 else "/v1/document"


@dataclasses.dataclass(frozen=True)
class Response:
    status: int
    body: str


def send(connection: http.client.HTTPConnection, method: str, path: str, headers: dict[str, str], body: str | None = None) -> Response:
    try:
        connection.request(method, path, None if body is None else body.encode(), headers)
        response = connection.getresponse()
        return Response(response.status, response.read().decode())
    finally:
        connection.close()


class Node(bench.Node):
    """Unlike a benchmark's node, it writes its node file at each start, with the keys that the release knows."""

    # The release that the node was last started with.
    release: Release

    def __init__(self, folder: pathlib.Path, name: str, ports: list[int]) -> None:
        self.folder = folder
        self.name = name
        self.peer, self.http, self.admin, self.admin_tls = ports
        self.data = folder / name
        self.log_file = folder / f"{name}.log"
        self.process: subprocess.Popen[bytes] | None = None

    def write_file(self, release: Release, peers: Iterable["Node"], snapshots: bool = False) -> pathlib.Path:
        addresses = ", ".join(f'{peer.name}: "127.0.0.1:{peer.peer}"' for peer in peers if peer is not self)
        lines = [
            f"name: {self.name}",
            f"data: {self.name}",
            f'http: {{listen: "127.0.0.1:{self.http}", workers: 1}}',
            "cluster:",
            f'  listen: "127.0.0.1:{self.peer}"',
            f"  tls: {{ca: pki/ca.pem, certificate: pki/{self.name}.pem, key: pki/{self.name}.key}}",
            f"  peers: {{{addresses}}}" if addresses else "",
            "admin:",
            f'  listen: "127.0.0.1:{self.admin}"',
        ]
        if release.protocol >= 3:
            lines.append(f'  https: {{listen: "127.0.0.1:{self.admin_tls}", certificate: pki/localhost.pem, key: pki/localhost.key}}')
            lines.append("limits: {drain_delay: 0ms}")
        if snapshots:
            lines.append("debug: {snapshot_after_entries: 8}")
        file = self.folder / f"{self.name}.yaml"
        file.write_text("\n".join(lines) + "\n")
        return file

    def launch(self, release: Release, peers: Iterable["Node"], snapshots: bool) -> None:
        self.release = release
        file = self.write_file(release, peers, snapshots)
        with self.log_file.open("a") as log:
            self.process = subprocess.Popen([release.binary, "run", "--config", file], cwd=self.folder, stdout=log, stderr=log)

    def call(self, method: str, path: str, body: str | dict[str, Any] | None = None) -> Any:
        """Calls the admin API, and returns the JSON of a successful response."""
        text = json.dumps(body) if isinstance(body, dict) else body
        response = send(http.client.HTTPConnection("127.0.0.1", self.admin, timeout=PATIENCE_S), method, path, {}, text)
        assert response.status in (200, 202), f"{method} {path} on {self.name}: {response}"
        return json.loads(response.body)

    def call_as(self, token: str, method: str, path: str, body: str | None = None) -> Response:
        """Calls the admin API with an operator's token."""
        context = ssl.create_default_context(cafile=self.folder / "pki/ca.pem")
        # Python 3.13 requires extensions that the certificates of old releases may lack.
        context.verify_flags &= ~ssl.VERIFY_X509_STRICT
        connection = http.client.HTTPSConnection("localhost", self.admin_tls, timeout=PATIENCE_S, context=context)
        return send(connection, method, path, {"authorization": f"Bearer {token}"}, body)

    def request(self, path: str, headers: dict[str, str], body: str | None = None) -> Response:
        """Sends a client's request, and repeats it while the node responds with 503, such as during an election."""

        def attempt() -> Response | None:
            connection = http.client.HTTPConnection("127.0.0.1", self.http, timeout=PATIENCE_S)
            response = send(connection, "GET" if body is None else "POST", path, headers, body)
            return None if response.status == 503 else response

        return until(f"a response other than 503 to {path} on {self.name}", attempt)

    def snapshot_written_ns(self) -> int | None:
        file = self.data / "raft.snapshot"
        return file.stat().st_mtime_ns if file.exists() else None


class Cluster:
    def __init__(self, folder: pathlib.Path, size: int, release: Release, node_type: type[Node] = Node) -> None:
        ports = free_ports(PORTS_PER_NODE * size)
        self.nodes = [node_type(folder, f"node-{number}", ports[number::size]) for number in range(size)]
        self.secret = secrets.token_hex(32).encode()
        self.created_s = int(time.time())
        (folder / "dev.secret").write_bytes(self.secret)
        bench.run([release.binary, "pki", "--out", folder / "pki", "localhost", *(node.name for node in self.nodes)])

    def authorization(self, tenant: int) -> dict[str, str]:
        return {"authorization": f"Bearer {bench.token(self.secret, tenant, self.created_s).decode()}"}

    def launch(self, release: Release, nodes: list[Node] | None = None, snapshots: bool = False) -> None:
        """With `snapshots`, the nodes write one every 8 log entries. Otherwise a test is too short for one."""
        for node in nodes or self.nodes:
            node.launch(release, self.nodes, snapshots)

    def start(self, release: Release, nodes: list[Node] | None = None, snapshots: bool = False) -> None:
        self.launch(release, nodes, snapshots)
        self.wait_until_ready()

    def stop(self, how: signal.Signals = signal.SIGTERM, nodes: list[Node] | None = None) -> None:
        processes = [node.process for node in nodes or self.nodes if node.process]
        for process in processes:
            process.send_signal(how)
        for process in processes:
            code = process.wait(PATIENCE_S)
            assert how == signal.SIGKILL or code == 0, f"a node exited with {code} after {how.name}"

    def wait_until_ready(self) -> None:
        """Waits until every node is a ready voter that serves the latest revision."""

        def is_ready() -> bool:
            for node in self.nodes:
                assert node.process.poll() is None, f"{node.name} exited with {node.process.returncode}"
            statuses = [node.status() for node in self.nodes]
            revision = max(status["revision"] or 0 for status in statuses)
            return all(
                status["health"]["status"] == "ready"
                and status["serving_revision"] == revision
                and [member["voter"] for member in status["members"]] == [True] * len(self.nodes)
                and not status["membership"]["operation"]
                for status in statuses
            )

        until("a ready cluster", is_ready, every_s=0.25)

    def wait_for_protocol(self, protocol: int) -> None:
        def has_switched() -> bool:
            return all(node.call("GET", "/v1/rollout")["protocol"] == protocol for node in self.nodes)

        until(f"the switch to protocol {protocol}", has_switched)

    def wait_for_returned_leases(self) -> None:
        """The tokens in a node's leases count as spent if the node is killed."""
        until("the return of all leases", lambda: all(node.status()["leases"]["cells"] == 0 for node in self.nodes), every_s=0.5)

    def leader_first(self) -> list[Node]:
        return sorted(self.nodes, key=lambda node: node.status()["role"] != "leader")
