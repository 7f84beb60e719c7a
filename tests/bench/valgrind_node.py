"""One node under a Valgrind tool, and a client that sends it an exact number of requests."""

import contextlib
import dataclasses
import itertools
import pathlib
import secrets
import socket
import subprocess
import time
from collections.abc import Iterator

import full_handshakes
from workloads import (
    WORKLOADS,
    Workload,
    configuration,
    create_api_keys,
    https_settings,
    nginx,
)

from cluster import PATIENCE_S, free_ports, run, until

# A node records its first few thousand requests for `explain`, and later only a sample.
WARM_UP_REQUESTS = 8000
# New tenants have all their requests recorded until they hold their share of the records.
WARM_UP_REQUESTS_PER_TENANT = 12
NODE = """
name: node-1
data: ./data
cluster: {{listen: "127.0.0.1:{peer}", plaintext: true}}
http: {{listen: "127.0.0.1:{http}", workers: {workers}}}
admin: {{listen: "127.0.0.1:{admin}"}}
"""


@dataclasses.dataclass(frozen=True)
class ValgrindNode:
    pid: int
    http: int
    https: int
    admin: int
    secret: bytes


class Unsettled(RuntimeError):
    """The node responded with 503, or served a tenant that has yet to use up its limit."""


class Load:
    """Sends one workload, with `parallel` requests in flight."""

    def __init__(self, node: ValgrindNode, workload: Workload, parallel: int) -> None:
        self.node = node
        self.workload = workload
        self.parallel = parallel
        self.requests = itertools.cycle(head + workload.request_bytes * b"x" for head in workload.requests(node.secret))
        self.connections: list[socket.socket] = []

    def warm_up(self, count: int) -> None:
        if self.workload.api_keys:
            create_api_keys(self.node.admin, self.workload.tenants)
        self.settle(max(count, WARM_UP_REQUESTS_PER_TENANT * self.workload.tenants))

    def settle(self, count: int) -> None:
        """Sends until `count` requests in a row get their status. While Valgrind translates new code, the wait for a lease can time out."""
        deadline = time.monotonic() + PATIENCE_S
        while True:
            try:
                return self.send(count)
            except Unsettled:
                if time.monotonic() > deadline:
                    raise
                self.close()

    def send(self, count: int) -> None:
        if self.workload.http2_over_tls:
            self.send_http2(count)
            return

        for _ in range(0, count, self.parallel):
            self.send_round()

    def send_http2(self, count: int) -> None:
        """Uses one new connection."""
        url = f"https://127.0.0.1:{self.node.https}{self.workload.path}"
        report = subprocess.check_output(["h2load", f"-n{count}", f"-m{self.parallel}", f"-N{PATIENCE_S}", url], text=True)
        if "Application protocol: h2" not in report or f"status codes: {count} 2xx" not in report:
            raise RuntimeError(f"requests over HTTP/2 failed:\n{report}")

    def send_round(self) -> None:
        for index in range(self.parallel):
            if index == len(self.connections):
                self.connections.append(self.connect())
            self.connections[index].sendall(next(self.requests))

        for connection in self.connections:
            self.receive(connection)
        if not self.workload.keep_alive:
            self.close()

    def connect(self) -> socket.socket:
        if self.workload.full_handshake:
            return full_handshakes.connect(self.node.https)
        return socket.create_connection(("127.0.0.1", self.node.http), PATIENCE_S)

    def receive(self, connection: socket.socket) -> None:
        with connection.makefile("rb") as reader:
            status = reader.readline()
            if not status.startswith(b"HTTP/1.1 %d" % self.workload.status):
                is_temporary = status.startswith((b"HTTP/1.1 503", b"HTTP/1.1 200"))
                raise (Unsettled if is_temporary else RuntimeError)(f"{self.workload.path}: {status!r}")

            length = 0
            while line := reader.readline().strip().lower():
                if line.startswith(b"content-length:"):
                    length = int(line.partition(b":")[2])
            if not length or len(reader.read(length)) < length:
                raise RuntimeError(f"{self.workload.path}: truncated response")

    def close(self) -> None:
        while self.connections:
            self.connections.pop().close()


@contextlib.contextmanager
def valgrind_node(
    valgrind: list[str], binary: pathlib.Path, folder: pathlib.Path, access_log: bool, workers: int = 1, routes: str = "", quotas: str = ""
) -> Iterator[ValgrindNode]:
    """Yields a warm node that runs in `folder`. `valgrind` is the command with its tool's options, and `routes` and `quotas` are additions."""
    upstream, peer, http, https, admin = free_ports(5)
    run([binary, "pki", "--out", folder / "pki", "localhost"])
    settings = NODE.format(peer=peer, http=http, admin=admin, workers=workers) + https_settings(https, folder / "pki")
    if access_log:
        settings += "access_log: {file: access.log}"

    secret = secrets.token_hex(32).encode()
    (folder / "dev.secret").write_bytes(secret)
    (folder / "node.yaml").write_text(settings)
    (folder / "gateway.yaml").write_text(configuration(upstream, quotas=quotas) + routes)

    # Valgrind runs one thread at a time, and by default lets a busy worker starve the Raft thread.
    command = [*valgrind, "--fair-sched=yes", str(binary), "run", "--config", "node.yaml"]
    with (
        nginx(folder / "nginx", f"listen 127.0.0.1:{upstream};"),
        open(folder / "log", "w") as log,
        subprocess.Popen(command, cwd=folder, stdout=log, stderr=log) as process,
    ):
        try:
            until("the admin API", lambda: socket.create_connection(("127.0.0.1", admin))).close()
            run([binary, "cluster", "init", "--apply", folder / "gateway.yaml", "--admin", f"127.0.0.1:{admin}"])

            node = ValgrindNode(process.pid, http, https, admin, secret)
            # One connection would reach only one worker.
            with contextlib.closing(Load(node, WORKLOADS["plain"], 1 if workers == 1 else 64)) as load:
                load.send(WARM_UP_REQUESTS)
            yield node
        finally:
            process.kill()
