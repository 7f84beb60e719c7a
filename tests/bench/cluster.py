"""Three nodes on loopback, and clients of theirs, for benchmarks."""

import base64
import contextlib
import hashlib
import hmac
import json
import os
import pathlib
import re
import secrets
import socket
import subprocess
import sys
import tempfile
import urllib.request

sys.path.insert(0, str(pathlib.Path(__file__).parent.parent / "third_party"))
from gateway import PATIENCE_S, free_ports, until  # noqa: E402

NODES = 3
BEARER = b"authorization: Bearer "
TICKS_PER_S = os.sysconf("SC_CLK_TCK")


def row(what, figure):
    print(f"| {what} | {figure} |", flush=True)


class Node:
    """One node of the cluster."""

    def __init__(self, binary, folder, number, ports, group, settings="", workers=None, http_keys="", starts=True):
        """`ports`: three of each node. `group`: the id of its process's group, by which a packet filter knows it; or None."""
        self.group = group
        self.name, (self.peer, self.http, self.admin) = f"node-{number}", ports[number]
        self.data, self.command = folder / self.name, [binary, "run", "--config", folder / f"{self.name}.yaml"]
        peers = ", ".join(f'node-{other}: "127.0.0.1:{its[0]}"' for other, its in enumerate(ports) if other != number)
        (folder / f"{self.name}.yaml").write_text(f"""
name: {self.name}
data: {self.name}
cluster:
  listen: "127.0.0.1:{self.peer}"
  peers: {{{peers}}}
  tls: {{ca: pki/ca.pem, certificate: pki/{self.name}.pem, key: pki/{self.name}.key}}
http: {{listen: "127.0.0.1:{self.http}"{f", workers: {workers}" if workers else ""}{http_keys}}}
admin: {{listen: "127.0.0.1:{self.admin}"}}
limits: {{drain_delay: 0s}}
{settings}
""")
        self.log = open(folder / f"{self.name}.log", "a")
        if starts:
            self.start()

    def start(self):
        self.process = subprocess.Popen(self.command, stdout=self.log, stderr=self.log, group=self.group)

    def end(self):
        self.process.terminate()
        self.process.wait(timeout=PATIENCE_S)

    def ask(self, path, body=None):
        """What the admin API answers."""
        request = urllib.request.Request(f"http://127.0.0.1:{self.admin}{path}", data=body and body.encode())
        with urllib.request.urlopen(request, timeout=PATIENCE_S) as answer:
            return answer.read().decode()

    def overview(self, total):
        """What all nodes know, once they have counted so many requests."""
        told = json.loads(self.ask("/v1/overview"))
        return told if told["busiest"]["total"] >= total else None

    def status(self):
        return json.loads(self.ask("/v1/status"))

    def is_ready(self):
        return json.loads(self.ask("/readyz"))["status"] == "ready"

    def cpu_s(self):
        """Processor time since it started."""
        fields = pathlib.Path(f"/proc/{self.process.pid}/stat").read_text().rsplit(")", 1)[1].split()
        return (int(fields[11]) + int(fields[12])) / TICKS_PER_S

    def memory(self):
        status = pathlib.Path(f"/proc/{self.process.pid}/status").read_text()
        return int(re.search(r"VmRSS:\s+(\d+)", status)[1]) << 10

    def metrics(self):
        """Bytes and series."""
        text = self.ask("/metrics")
        return len(text), sum(not line.startswith("#") for line in text.splitlines())

    def disk(self):
        """Bytes that its files have, and bytes that it has written to the disk so far."""
        written = re.search(r"\nwrite_bytes: (\d+)", pathlib.Path(f"/proc/{self.process.pid}/io").read_text())[1]
        return sum(file.stat().st_size for file in self.data.rglob("*") if file.is_file()), int(written)


def tenant(number):
    return f"tenant-{number:06}"


def token(secret, number, now):
    """The same one for each request of a tenant."""
    encoded = lambda part: base64.urlsafe_b64encode(part).rstrip(b"=")
    claims = {"iss": "quorumgate-dev", "aud": "quorumgate", "sub": "load", "tenant": tenant(number), "iat": now, "exp": now + 3600}
    signed = b".".join(encoded(json.dumps(part).encode()) for part in ({"alg": "HS256", "typ": "JWT", "kid": "dev"}, claims))
    return signed + b"." + encoded(hmac.digest(secret, signed, hashlib.sha256))


class Connection:
    """Has one request under way at a time."""

    def __init__(self, port):
        self.socket, self.number, self.answer = socket.create_connection(("127.0.0.1", port), PATIENCE_S), None, b""

    def send(self, number, token, path=b"/", prefix=BEARER):
        self.number, self.answer = number, b""
        self.socket.sendall(b"GET " + path + b" HTTP/1.1\r\nhost: a\r\n" + prefix + token + b"\r\n\r\n")

    def receive(self):
        """The head of the answer, once all of it is there."""
        more = self.socket.recv(65536)
        if not more:
            raise ConnectionError(f"a connection ended after {self.answer!r}")
        self.answer += more
        head, end, body = self.answer.partition(b"\r\n\r\n")
        return head if end and len(body) == int(re.search(rb"(?i)content-length: (\d+)", head)[1]) else None

    def wait(self):
        while not (head := self.receive()):
            pass
        return head


@contextlib.contextmanager
def cluster(binary, document, groups=NODES * (None,), last_node_settings="", settings=(), workers=None, http_keys=""):
    """One node for each of `groups`, serving this gateway configuration with the secret `dev.secret`. They end with the block.
    `settings` has further lines for each node's file, and `http_keys` further keys of its `http` section, each after a comma."""
    count = len(groups)
    secret, numbers = secrets.token_hex(32).encode(), free_ports(3 * count)
    ports = [numbers[first : first + 3] for first in range(0, len(numbers), 3)]
    with tempfile.TemporaryDirectory() as folder:
        folder, nodes = pathlib.Path(folder), []
        (folder / "dev.secret").write_bytes(secret)
        (folder / "gateway.yaml").write_text(document)
        names = [f"node-{number}" for number in range(count)]
        run([binary, "pki", "--out", folder / "pki", *names])
        try:
            settings = dict(enumerate(settings)) or {count - 1: last_node_settings}
            nodes.extend(Node(binary, folder, number, ports, group, settings.get(number, ""), workers, http_keys) for number, group in enumerate(groups))
            for node in nodes:
                until("a node that listens", node.metrics)
            run([binary, "cluster", "init", "--apply", folder / "gateway.yaml", "--admin", f"127.0.0.1:{nodes[0].admin}"])
            for node in nodes:
                until(f"{node.name} as a voter", lambda: node.is_ready() and sum(it["voter"] for it in node.status()["members"]) == count)
            yield nodes, secret
        finally:
            for node in nodes:
                node.process.terminate()
            for node in nodes:
                node.process.wait(PATIENCE_S)


def run(command):
    subprocess.run(command, check=True, stdout=subprocess.DEVNULL, timeout=PATIENCE_S)
