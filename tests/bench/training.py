"""The load from which the compiler learns what a gateway usually does; see `config/deploy/optimise.sh`.

    python3 tests/bench/training.py --binary target/release/quorumgate

Code that never runs here is compiled for size, not for speed: add what becomes usual. Needs curl. Everything is on loopback, and ends
with this process.
"""

import argparse
import collections
import os
import pathlib
import subprocess
import tempfile
import time

from rate_limit_service import Grpc

from cluster import Connection, cluster, run, token
from gateway import PATIENCE_S, Gateway, free_ports

CLUSTER = """
upstreams: {echo: {endpoints: ["http://127.0.0.1:ECHO"]}}
issuers:
  dev: {issuer: quorumgate-dev, audiences: [quorumgate], keys: [{kid: dev, algorithm: HS256, secret: {file: dev.secret}}]}
quotas:
  per-tenant: {key: tenant, limit: 1000000/s}
  per-client: {key: client, limit: 1000000/s}
  per-route: {key: route, limit: 1000000/s}
  usual: {key: tenant, limit: 100/s, burst: 200}
  monthly: {key: tenant, limit: 1000000000, period: month}
  keys-1000: {key: tenant, limit: 1000/s}
  small: {key: address, limit: 10/s}
routes:
  - {name: plain, match: {path: /plain}, upstream: echo, access: public}
  - {name: busy, match: {path: /busy}, upstream: echo, access: {issuers: [dev]}, quotas: [per-tenant, per-client, per-route]}
  - {name: sold, match: {path: /sold}, upstream: echo, access: {issuers: [dev]}, quotas: [per-tenant, per-client, monthly]}
  - {name: small, match: {path: /small}, upstream: echo, access: public, quotas: [small]}
  - {name: seldom, match: {path: /}, upstream: echo, access: {issuers: [dev]}, quotas: [usual]}
"""
EDGE = """
upstreams: {behind: {endpoints: ["http://127.0.0.1:BEHIND"], protocol: http2}}
routes: [{name: all, match: {path: /}, upstream: behind, access: public}]
"""
BROWSER = ["--compressed", "-H", "accept-language: en", "-H", "cookie: theme=dark", "-H", "sec-fetch-mode: cors"]
TENANTS = 1000


def send(url, count, *options, statuses=("200",)):
    """Sends so many requests, several at once."""
    command = ["curl", "--silent", "--insecure", "--parallel", "--parallel-max", "16", "--no-progress-meter", "--write-out", "%{stderr}%{http_code} "]
    done = subprocess.run([*command, *options, f"{url}?[1-{count}]"], stdout=subprocess.DEVNULL, stderr=subprocess.PIPE, text=True, timeout=10 * PATIENCE_S)
    found = collections.Counter(done.stderr.split())
    print(f"{url}: {dict(found)}", flush=True)
    if sum(found[status] for status in statuses) < 0.9 * count:
        raise RuntimeError(f"{url}: found {dict(found)}, wanted {statuses}")


def train_cluster(nodes, secret, count):
    tokens = [token(secret, number, int(time.time())) for number in range(TENANTS)]
    for node in nodes:
        url = f"http://127.0.0.1:{node.http}"
        send(f"{url}/plain", 4 * count)
        send(f"{url}/busy", 4 * count, "-H", f"authorization: Bearer {tokens[0].decode()}", *BROWSER)
        send(f"{url}/sold", 2 * count, "-H", f"authorization: Bearer {tokens[0].decode()}")
        send(f"{url}/plain", count, "-H", "connection: close")
        send(f"{url}/plain", count // 4, "--data", 20_000 * "x")
        send(f"{url}/small", count, statuses=("200", "429"))
        send(f"{url}/busy", count // 4, statuses=("401",))
        client = Connection(node.http)
        for number in range(3 * count):
            client.send(number, tokens[number % TENANTS], (b"/", b"/busy", b"/sold")[number % 3])
            client.wait()


def train_quota_service(port: int, count: int) -> None:
    connection = Grpc(port)
    for first in range(0, 10 * count, 10):
        connection.send([Grpc.message(TENANTS, key % TENANTS) for key in range(first, first + 10)])
        while connection.sent_at:
            connection.receive()
    connection.socket.close()


def train_edge(binary, behind, count):
    """TLS, HTTP/2 on both sides, and an access log."""
    with tempfile.TemporaryDirectory() as folder:
        folder = pathlib.Path(folder)
        run([binary, "pki", "--out", folder / "made", "localhost"])
        (folder / "both.pem").write_text("".join((folder / "made" / f"localhost.{kind}").read_text() for kind in ("key", "pem")))
        gateway = Gateway(binary, folder, EDGE.replace("BEHIND", str(behind)), "access_log: {file: access.log}")
        try:
            url = f"https://localhost:{gateway.https}/plain"
            send(url, 2 * count, "--http1.1", *BROWSER)
            send(url, 2 * count, "--http2", *BROWSER)
            send(url, count // 4, "--http2", "--data", 20_000 * "x")
            send(url, count // 10, "--http1.1", "-H", "connection: close")
        finally:
            gateway.end()


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--binary", type=pathlib.Path, required=True)
    parser.add_argument("--requests", type=int, default=4000, help="of each kind, roughly")
    options = parser.parse_args()
    # Above those that the nodes take.
    port, service_port = free_ports(30)[-2:]
    binary = options.binary.resolve()
    service = f'quota_service: {{listen: "127.0.0.1:{service_port}", plaintext: true}}'
    # The upstream is no part of a gateway's work.
    echo = subprocess.Popen([binary, "echo", "--listen", f"127.0.0.1:{port}"], env={**os.environ, "LLVM_PROFILE_FILE": os.devnull})
    try:
        with cluster(binary, CLUSTER.replace("ECHO", str(port)), last_node_settings=service) as (nodes, secret):
            train_cluster(nodes, secret, options.requests)
            train_quota_service(service_port, options.requests)
            train_edge(binary, nodes[0].http, options.requests)
    finally:
        echo.kill()


if __name__ == "__main__":
    main()
