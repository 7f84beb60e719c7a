"""What one worker with a tenth of a core still serves under overload, beside nginx with the same.

    python3 tests/bench/overloaded_node.py --binary target/release/quorumgate

Each cell has a new process, whose capacity is measured first. It takes about four minutes, and needs nginx and 16,000 open files.
The exit code is 1 if quorumgate serves less than 70 % of its capacity, or less than 90 % of a quiet tenant's requests.
"""

import argparse
import base64
import collections
import concurrent.futures
import contextlib
import dataclasses
import multiprocessing
import os
import pathlib
import resource
import secrets
import signal
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator

sys.path.insert(0, str(pathlib.Path(__file__).parent.parent / "third_party"))
import workloads
from gateway import Gateway
from impatient_clients import HTTP2_REQUEST, Http1, Http2, Pool, Request

from cluster import free_ports, token, until

CAPACITY_S = 4
LOAD_S = 14
# Queues fill during the first seconds, and empty during the last ones.
COUNTED_FROM_S, COUNTED_UNTIL_S = 5, 12
QUIET_RATE = 4
QUIET_CONNECTIONS = 8
# A rejection is cheaper than a proxied request, so twice the capacity might be no overload.
FLOOD_FACTOR = 4
# The default period of a container's CPU limit.
PERIOD_S = 0.1

SECRET = secrets.token_hex(32).encode()
USER = "ann:$2y$05$Lw4tGz9cHs1mEo6yUd3kPeNHxutEI9vdjFKvUs9c8J8AmDt1DraMK"
GATEWAY = """
upstreams: {service: {endpoints: "127.0.0.1:UPSTREAM"}}
issuers:
  dev: {issuer: quorumgate-dev, audiences: [quorumgate], keys: [{kid: dev, algorithm: HS256, secret: {file: dev.secret}}]}
quotas: {per-tenant: {key: tenant, limit: 20/s}}
routes:
  - {name: limited, match: {path: /limited}, upstream: service, access: {issuers: [dev]}, quotas: [per-tenant]}
  - {name: password, match: {path: /password}, upstream: service, access: {basic_auth: {realm: bench, users: ["USER"]}}}
  - {name: plain, match: {path: /}, upstream: service, access: public}
"""


@dataclasses.dataclass
class Proxy:
    pid: int
    http: int
    https: int


def get(path: bytes, authorization: bytes = b"") -> bytes:
    credential = b"authorization: %s\r\n" % authorization if authorization else b""
    return b"GET %s HTTP/1.1\r\nhost: localhost\r\n%s\r\n" % (path, credential)


def get_as_tenant(number: int, secret: bytes = SECRET) -> bytes:
    return get(b"/limited", b"Bearer " + token(secret, number, int(time.time())))


# The request of each flood, and the status that rejects it.
FLOODS = {
    "over-limit": (get_as_tenant(1), 429),
    "bad-jwts": (get_as_tenant(1, b"another secret"), 401),
    "wrong-passwords": (get(b"/password", b"Basic " + base64.b64encode(b"ann:wrong")), 401),
}
ROWS = ["http1", "http2-tls", *FLOODS]


@contextlib.contextmanager
def quorumgate(binary: pathlib.Path, folder: pathlib.Path, upstream: int) -> Iterator[Proxy]:
    (folder / "dev.secret").write_bytes(SECRET)
    configuration = GATEWAY.replace("UPSTREAM", str(upstream)).replace("USER", USER)
    node = Gateway(binary, folder, configuration, http_keys=", workers: 1")
    try:
        yield Proxy(node.process.pid, node.http, node.https)
    finally:
        node.process.kill()
        node.process.wait()


@contextlib.contextmanager
def nginx(folder: pathlib.Path, upstream: int) -> Iterator[Proxy]:
    http, https = free_ports(2)
    (folder / "users").write_text(USER + "\n")
    (folder / "nginx.conf").write_text(f"""
daemon off; master_process off; pid {folder}/pid; error_log stderr crit;
events {{ worker_connections 16000; }}
http {{
  access_log off; keepalive_requests 1000000000;
  limit_req_zone $http_authorization zone=tenants:1m rate=20r/s; limit_req_status 429;
  upstream service {{ server 127.0.0.1:{upstream}; keepalive 1024; keepalive_requests 1000000000; }}
  server {{
    listen 127.0.0.1:{http}; listen 127.0.0.1:{https} ssl http2;
    ssl_certificate both.pem; ssl_certificate_key both.pem; ssl_protocols TLSv1.3;
    proxy_http_version 1.1; proxy_set_header Connection "";
    location / {{ proxy_pass http://service; }}
    location /limited {{ limit_req zone=tenants burst=20 nodelay; proxy_pass http://service; }}
    location /password {{ auth_basic bench; auth_basic_user_file users; proxy_pass http://service; }}
  }}
}}""")
    with subprocess.Popen(["nginx", "-p", folder, "-c", folder / "nginx.conf"]) as process:
        try:
            until("nginx", (folder / "pid").exists)
            yield Proxy(process.pid, http, https)
        finally:
            process.kill()


def enforce_cpu_limit(pid: int, cores: float) -> None:
    """Stops the process once it has used the quota of a period, as a cgroup would, but without root."""
    # What clock_getcpuclockid(3) returns on Linux.
    cpu_clock = -8 * pid - 6
    allowed = time.clock_gettime(cpu_clock)
    period_end = time.monotonic()
    while True:
        period_end += PERIOD_S
        allowed = min(allowed, time.clock_gettime(cpu_clock)) + cores * PERIOD_S
        while time.monotonic() < period_end:
            has_quota = time.clock_gettime(cpu_clock) < allowed
            os.kill(pid, signal.SIGCONT if has_quota else signal.SIGSTOP)
            time.sleep(0.002 if has_quota else max(0, period_end - time.monotonic()))


@contextlib.contextmanager
def cpu_limit(pid: int, cores: float) -> Iterator[None]:
    limiter = multiprocessing.Process(target=enforce_cpu_limit, args=(pid, cores), daemon=True)
    limiter.start()
    try:
        yield
    finally:
        limiter.kill()
        limiter.join()


def served(requests: list[Request]) -> int:
    return sum(request.status == 200 for request in requests)


def capacity_of(pool: Pool) -> float:
    """Requests per second, with 32 in flight."""
    pool.offer(1e6, 1, in_flight_max=32)
    return served(pool.offer(1e6, CAPACITY_S, in_flight_max=32)) / CAPACITY_S


def goodput(pool: Pool) -> tuple[float, str]:
    with contextlib.closing(pool):
        capacity = capacity_of(pool)
        requests = pool.offer(2 * capacity, LOAD_S)
    counted = [request for request in requests if COUNTED_FROM_S <= request.sent_s < COUNTED_UNTIL_S]
    possible = capacity * (COUNTED_UNTIL_S - COUNTED_FROM_S)
    return served(counted) / possible, f"of {capacity:.0f}/s, offered {len(counted) / possible:.1f} times that"


def quiet_tenant(proxy: Proxy, head: bytes, rejection: int) -> tuple[float, str]:
    with contextlib.closing(Pool(proxy.http, Http1, get(b"/"))) as plain:
        capacity = capacity_of(plain)

    with (
        contextlib.closing(Pool(proxy.http, Http1, get_as_tenant(0))) as quiet,
        contextlib.closing(Pool(proxy.http, Http1, head)) as flood,
        concurrent.futures.ThreadPoolExecutor(1) as thread,
    ):
        # Open the quiet tenant's connections, and let its bucket refill.
        quiet.offer(1e6, 0.1, in_flight_max=QUIET_CONNECTIONS)
        time.sleep(1)
        flooding = thread.submit(flood.offer, FLOOD_FACTOR * capacity, LOAD_S)
        time.sleep(2)
        requests = quiet.offer(QUIET_RATE, COUNTED_UNTIL_S - 2)
        statuses = collections.Counter(request.status for request in flooding.result())

    if not statuses[rejection]:
        raise RuntimeError(f"the flood got no {rejection}: {statuses}")
    flood_text = f"{statuses.total() / LOAD_S:.0f}/s, of which {100 * statuses[0] / statuses.total():.0f} % got no response"
    return served(requests) / len(requests), f"of {len(requests)} requests, beside {flood_text}"


def measure(row: str, server: contextlib.AbstractContextManager[Proxy], cores: float) -> tuple[float, str]:
    """The fraction that was served, and of what."""
    with server as proxy, cpu_limit(proxy.pid, cores):
        if row == "http1":
            return goodput(Pool(proxy.http, Http1, get(b"/")))
        if row == "http2-tls":
            return goodput(Pool(proxy.https, Http2, HTTP2_REQUEST))
        return quiet_tenant(proxy, *FLOODS[row])


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--binary", type=pathlib.Path, required=True)
    parser.add_argument("--cores", type=float, default=0.1, help="the CPU limit of each proxy")
    parser.add_argument("--rows", nargs="+", choices=ROWS, default=ROWS)
    parser.add_argument("--without-nginx", action="store_true")
    options = parser.parse_args()
    binary = options.binary.resolve()
    _, files_max = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (files_max, files_max))

    has_failed = False
    (upstream,) = free_ports(1)
    with tempfile.TemporaryDirectory() as root, workloads.nginx(pathlib.Path(root, "upstream"), f"listen 127.0.0.1:{upstream} backlog=4096;"):
        subprocess.run([binary, "pki", "localhost"], cwd=root, check=True, capture_output=True)
        certificate = "".join(pathlib.Path(root, "pki", name).read_text() for name in ("localhost.pem", "localhost.key"))
        print("| load | quorumgate | nginx |\n|---|---|---|")
        for row in options.rows:
            folder = pathlib.Path(root, row)
            folder.mkdir()
            (folder / "both.pem").write_text(certificate)

            fraction, details = measure(row, quorumgate(binary, folder, upstream), options.cores)
            has_failed |= fraction < (0.9 if row in FLOODS else 0.7)
            cells = [f"{100 * fraction:.0f} % {details}", "-"]
            # Open-source nginx does not verify JWTs.
            if not options.without_nginx and row != "bad-jwts":
                fraction, details = measure(row, nginx(folder, upstream), options.cores)
                cells[1] = f"{100 * fraction:.0f} % {details}"
            print(f"| {row} | {' | '.join(cells)} |", flush=True)
    return int(has_failed)


if __name__ == "__main__":
    sys.exit(main())
