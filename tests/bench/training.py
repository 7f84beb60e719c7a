"""The load from which the compiler learns what a gateway usually does; see `config/deploy/optimise.sh`.

    python3 tests/bench/training.py --binary target/release/quorumgate

Code that never runs here is compiled for size, not for speed: add what becomes usual. Needs curl. Everything is on loopback, and ends
with this process.

Small requests on open connections weigh most, as in production. Handshakes and 1 MB bodies are few, because each runs far more code.
The script fails if a part of the load misses its purpose, or if a node does not exit normally, which is when it writes its profile.
"""

import argparse
import collections
import contextlib
import http.server
import itertools
import json
import os
import pathlib
import random
import subprocess
import tempfile
import threading
import time

from open_loop import Client, Request, random_times
from rate_limit_service import Grpc
from workloads import LARGE_BODY_BYTES, REQUEST_HEADERS, api_key, create_api_keys

from cluster import BEARER, Connection, Node, cluster, run, token
from gateway import PATIENCE_S, Gateway, free_ports, until, wanted

CLUSTER = """
upstreams:
  echo: {endpoints: ["http://127.0.0.1:ECHO"]}
  large: {endpoints: ["http://127.0.0.1:LARGE"]}
issuers:
  dev: {issuer: quorumgate-dev, audiences: [quorumgate], keys: [{kid: dev, algorithm: HS256, secret: {file: dev.secret}}]}
quotas:
  per-tenant: {key: tenant, limit: 1000000/s}
  per-client: {key: client, limit: 1000000/s}
  per-route: {key: route, limit: 1000000/s}
  usual: {key: tenant, limit: 100/s, burst: 200}
  per-second: {key: tenant, limit: 300/s, burst: 600}
  per-minute: {key: tenant, limit: 100/min}
  per-hour: {key: tenant, limit: 5000/h}
  daily: {key: tenant, limit: 10000, period: day}
  monthly: {key: tenant, limit: 1000000000, period: month}
  orders-rate: {key: tenant, limit: 100/s}
  orders-monthly: {key: tenant, limit: 10000, period: month}
  keys-1000: {key: tenant, limit: 1000/s}
  small: {key: address, limit: 10/s}
  free-tier: {key: tenant, limit: 10/s}
routes:
  - {name: plain, match: {path: /plain}, upstream: echo, access: public}
  - {name: busy, match: {path: /busy}, upstream: echo, access: {issuers: [dev]}, quotas: [per-tenant, per-client, per-route]}
  - {name: sold, match: {path: /sold}, upstream: echo, access: {issuers: [dev]}, quotas: [per-tenant, per-client, monthly]}
  - {name: second, match: {path: /second}, upstream: echo, access: {issuers: [dev]}, quotas: [per-second, per-client, per-route]}
  - {name: minute, match: {path: /minute}, upstream: echo, access: {issuers: [dev]}, quotas: [per-minute]}
  - {name: plan, match: {path: /plan}, upstream: echo, access: {issuers: [dev]}, quotas: [per-hour, daily]}
  - {name: large, match: {path: /large}, upstream: large, access: public}
  - {name: orders, match: {path: /orders}, upstream: echo, access: {api_keys: true}, quotas: [orders-rate, orders-monthly]}
  - {name: free, match: {path: /free}, upstream: echo, access: {api_keys: true}, quotas: [free-tier, orders-monthly]}
  - {name: small, match: {path: /small}, upstream: echo, access: public, quotas: [small]}
  - {name: seldom, match: {path: /}, upstream: echo, access: {issuers: [dev]}, quotas: [usual]}
"""
EDGE = """
upstreams:
  behind: {endpoints: ["http://127.0.0.1:BEHIND"], protocol: http2}
  echo: {endpoints: ["http://127.0.0.1:ECHO"]}
  large: {endpoints: ["http://127.0.0.1:LARGE"]}
routes:
  - {name: direct, match: {path: /direct}, upstream: echo, access: public}
  - {name: large, match: {path: /large}, upstream: large, access: public}
  - {name: all, match: {path: /}, upstream: behind, access: public}
"""
BROWSER = ["--compressed", "-H", "accept-language: en", "-H", "cookie: theme=dark", "-H", "sec-fetch-mode: cors"]
SDK = [word for header in REQUEST_HEADERS for word in ("-H", header)]
TENANTS = 1000
CONNECTIONS = 16
LARGE_BODY = LARGE_BODY_BYTES * b"x"
UNUSED_TENANTS = itertools.count(TENANTS)


class LargeBodies(http.server.BaseHTTPRequestHandler):
    """An upstream that returns 1 MB for a GET, and requires 1 MB in a POST."""

    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True

    def do_GET(self) -> None:
        self.respond(200, LARGE_BODY)

    def do_POST(self) -> None:
        body = self.rfile.read(int(self.headers["content-length"]))
        self.respond(200 if body == LARGE_BODY else 400, b"{}")

    def respond(self, status: int, body: bytes) -> None:
        self.send_response_only(status)
        self.send_header("content-length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)


class Server(http.server.ThreadingHTTPServer):
    request_queue_size = 4 * CONNECTIONS


def require(what: str, found: float, expected: int) -> None:
    """Tolerates a few missing requests, because a busy machine can stall a node."""
    print(f"{what}: {found:.0f} of {expected}", flush=True)
    if found < 0.9 * expected:
        raise RuntimeError(f"{what}: only {found:.0f} of {expected}")


def metric(nodes: list[Node], name: str, *labels: str) -> float:
    """The sum of the series that have these label values."""
    lines = [line for node in nodes for line in node.ask("/metrics").splitlines() if line.startswith(f"quorumgate_{name}{{")]
    return sum(float(line.split()[-1]) for line in lines if all(f'"{label}"' in line for label in labels))


def send(url, count, *options, statuses=("200",), body=None, **expected):
    """Sends so many requests, several at once, and returns their number. `expected` has values for variables of curl's --write-out."""
    count = max(1, count)
    variables = ",".join(f"%{{{name}}}" for name in ["http_code", *expected])
    command = ["curl", "--silent", "--insecure", "--parallel", "--parallel-max", str(CONNECTIONS), "--no-progress-meter"]
    command += ["--write-out", f"%{{stderr}}{variables} ", *options, f"{url}?[1-{count}]"]
    if body:
        command += ["--data-binary", "@-", "-H", "expect:"]
    done = subprocess.run(command, input=body, stdout=subprocess.DEVNULL, stderr=subprocess.PIPE, timeout=10 * PATIENCE_S)
    found = collections.Counter(done.stderr.decode().split())
    require(f"{url} {dict(found)}", sum(found[",".join([status, *map(str, expected.values())])] for status in statuses), count)
    return count


def send_large(origin: str, count: int, *options: str) -> int:
    downloads = send(f"{origin}/large", count, *options, size_download=LARGE_BODY_BYTES)
    return downloads + send(f"{origin}/large", count, *options, body=LARGE_BODY, size_upload=LARGE_BODY_BYTES)


def send_as_tenants(nodes: list[Node], path: str, tokens: list[bytes], prefix: bytes = BEARER) -> None:
    """Sends a request with each token, several at once, spread over the nodes."""
    admitted = 0
    clients = [Connection(nodes[number % len(nodes)].http) for number in range(CONNECTIONS)]
    for first in range(0, len(tokens), CONNECTIONS):
        batch = tokens[first : first + CONNECTIONS]
        for client, credential in zip(clients, batch):
            client.send(first, credential, path.encode(), prefix)
        admitted += sum(client.wait().startswith(b"HTTP/1.1 200") for client in clients[: len(batch)])
    for client in clients:
        client.socket.close()
    require(f"{path}, {len(set(tokens))} tenants", admitted, len(tokens))


def new_tenants(secret: bytes, count: int) -> list[bytes]:
    return [token(secret, next(UNUSED_TENANTS), int(time.time())) for _ in range(max(1, count))]


def train_draws(nodes: list[Node], secret: bytes, count: int) -> None:
    def tenants_that_drew() -> list[bytes]:
        # A new tenant has no lease, so its first request either draws or waits. Nodes cannot draw during an election.
        tokens = new_tenants(secret, count // 2)
        before = metric(nodes, "quota_waits_total", "per-minute")
        send_as_tenants(nodes, "/minute", tokens)
        waits = metric(nodes, "quota_waits_total", "per-minute") - before
        print(f"first requests that drew: {len(tokens) - waits:.0f} of {len(tokens)}", flush=True)
        return tokens if waits < len(tokens) / 2 else []

    send_as_tenants(nodes, "/minute", 10 * until("requests that draw", tenants_that_drew))
    # These bursts exceed a draw, so that the node needs leases.
    send_as_tenants(nodes[-1:], "/minute", sorted(20 * new_tenants(secret, count // 40)))


def train_calendar_quotas(nodes: list[Node], secret: bytes, count: int) -> None:
    tokens = 20 * new_tenants(secret, count // 4)
    send_as_tenants(nodes, "/plan", tokens)
    require("billed to a daily quota", metric(nodes, "quota_settled_total", "daily", "billed"), len(tokens))


def train_busy_tenants(nodes: list[Node], secret: bytes, count: int) -> None:
    """New tenants under `300/s`. They are few, so that even an instrumented node serves each often enough for a rate share."""
    for node in nodes:
        tokens = 120 * new_tenants(secret, count // 20)
        send_as_tenants([node], "/second", tokens)
        require("admitted under 300/s", metric([node], "quota_decisions_total", "per-second", "admitted"), len(tokens))


def train_api_keys(nodes: list[Node], count: int) -> None:
    """The README's configuration: first all tenants at all nodes, and then a third of them at each node, within their burst."""
    keys = [api_key(number).encode() for number in range(max(len(nodes), count // 8))]
    create_api_keys(nodes[0].admin, len(keys))

    send_as_tenants(nodes, "/orders", 20 * keys)
    for number, node in enumerate(nodes):
        send_as_tenants([node], "/orders", 80 * keys[number :: len(nodes)], b"x-api-key: ")
    require("billed to API keys", metric(nodes, "quota_settled_total", "orders-monthly", "billed"), 100 * len(keys))


def train_approvals(nodes: list[Node], count: int) -> None:
    """Tenants of `train_api_keys` send twice their `10/s`, so most admissions need the leader's approval."""
    keys = [f"authorization: Bearer {api_key(number)}" for number in range(max(1, count // 80))]
    arrivals = random_times(20 * len(keys), max(3, count // 200))
    ports = itertools.cycle(node.http for node in nodes)
    with contextlib.closing(Client()) as client:
        exchanges = client.run(Request(due_s, next(ports), "/free", random.choice(keys)) for due_s in arrivals)
    require("admitted under 10/s", sum(it.is_admitted for it in exchanges), len(exchanges) // 2)
    require("rejected under 10/s", sum(it.status == 429 for it in exchanges), len(exchanges) // 10)


def train_cluster(nodes, secret, count):
    tokens = [token(secret, number, int(time.time())) for number in range(TENANTS)]
    for node in nodes:
        url = f"http://127.0.0.1:{node.http}"
        send(f"{url}/plain", 3 * count)
        send(f"{url}/plain", count, *SDK)
        send(f"{url}/busy", 4 * count, "-H", f"authorization: Bearer {tokens[0].decode()}", *BROWSER)
        send(f"{url}/sold", 2 * count, "-H", f"authorization: Bearer {tokens[0].decode()}")
        send(f"{url}/plain", count, "-H", "connection: close", num_connects=1)
        send_large(url, count // 20)
        send(f"{url}/plain", count // 4, "--data", 20_000 * "x")
        send(f"{url}/small", count, statuses=("200", "429"))
        send(f"{url}/busy", count // 4, statuses=("401",))
        for path in ("/", "/busy", "/sold"):
            send_as_tenants([node], path, [tokens[number % TENANTS] for number in range(count)])


def train_quota_service(port: int, count: int) -> None:
    connection = Grpc(port)
    for first in range(0, 10 * count, 10):
        connection.send([Grpc.message(TENANTS, key % TENANTS) for key in range(first, first + 10)])
        while connection.sent_at:
            connection.receive()
    connection.socket.close()


def train_edge(binary, configuration, count):
    """TLS, HTTP/2 on both sides, and an access log."""
    with tempfile.TemporaryDirectory() as folder:
        folder = pathlib.Path(folder)
        run([binary, "pki", "--out", folder / "made", "localhost"])
        (folder / "both.pem").write_text("".join((folder / "made" / f"localhost.{kind}").read_text() for kind in ("key", "pem")))
        gateway = Gateway(binary, folder, configuration, "access_log: {file: access.log}")
        try:
            origin = f"https://localhost:{gateway.https}"
            url = f"{origin}/direct"
            sent = send(f"http://127.0.0.1:{gateway.http}/direct", 4 * count)
            sent += send(url, 2 * count, "--http1.1", *BROWSER)
            sent += send(url, 4 * count, "--http2", *BROWSER, http_version=2)
            sent += send(f"{origin}/plain", count, "--http1.1", *BROWSER)
            sent += send(f"{origin}/plain", count, "--http2", *BROWSER, http_version=2)
            sent += send(f"{origin}/plain", count // 4, "--http2", "--data", 20_000 * "x")
            sent += send_large(origin, count // 80, "--http1.1")
            sent += send_large(origin, count // 80, "--http2")
            # Resumed sessions, then full handshakes.
            sent += send(url, count // 10, "--http1.1", "-H", "connection: close", num_connects=1)
            sent += send(url, count // 2, "--http1.1", "-H", "connection: close", "--no-sessionid", num_connects=1)
        finally:
            gateway.end()
        wanted("the exit code of the edge node", gateway.process.returncode, 0)
        with open(folder / "access.log") as log:
            require("access log lines", sum(json.loads(line)["status"] == 200 for line in log), sent)


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--binary", type=pathlib.Path, required=True)
    parser.add_argument("--requests", type=int, default=4000, help="of each kind, roughly")
    options = parser.parse_args()
    # Above those that the nodes take.
    port, large_port, service_port = free_ports(30)[-3:]
    binary = options.binary.resolve()
    service = f'quota_service: {{listen: "127.0.0.1:{service_port}", plaintext: true}}'

    def with_ports(configuration: str) -> str:
        return configuration.replace("ECHO", str(port)).replace("LARGE", str(large_port))

    threading.Thread(target=Server(("127.0.0.1", large_port), LargeBodies).serve_forever, daemon=True).start()
    # The upstream is no part of a gateway's work.
    echo = subprocess.Popen([binary, "echo", "--listen", f"127.0.0.1:{port}"], env={**os.environ, "LLVM_PROFILE_FILE": os.devnull})
    try:
        with cluster(binary, with_ports(CLUSTER), last_node_settings=service) as (nodes, secret):
            train_cluster(nodes, secret, options.requests)
            train_draws(nodes, secret, options.requests)
            train_calendar_quotas(nodes, secret, options.requests)
            train_busy_tenants(nodes, secret, options.requests)
            train_api_keys(nodes, options.requests)
            train_approvals(nodes, options.requests)
            train_quota_service(service_port, options.requests)
            train_edge(binary, with_ports(EDGE).replace("BEHIND", str(nodes[0].http)), options.requests)
        for node in nodes:
            wanted(f"the exit code of {node.name}", node.process.returncode, 0)
    finally:
        echo.kill()


if __name__ == "__main__":
    main()
