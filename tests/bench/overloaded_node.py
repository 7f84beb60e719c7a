"""What one worker with a fraction of a core still serves under overload, beside nginx with the same.

    python3 tests/bench/overloaded_node.py --binary target/release/quorumgate
    python3 tests/bench/overloaded_node.py --binary target/release/quorumgate --rows http1 --cores 0.1 0.5 --runs 5 --without-nginx

Each cell has a new process, whose capacity is measured first. Each command takes about four minutes, and needs nginx, cc and 16,000 open files.
The exit code is 1 if in any run quorumgate serves less than 80 % of its capacity, or less than 90 % of a quiet tenant's requests.
It is also 1 if the clients could not offer twice the capacity.
"""

import argparse
import base64
import collections
import concurrent.futures
import contextlib
import dataclasses
import itertools
import math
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
from impatient_clients import (
    HTTP2_REQUEST,
    IN_FLIGHT_MAX,
    TIMEOUT_S,
    Http1,
    Http2,
    Pool,
    Request,
)

from cluster import free_ports, token, until

CAPACITY_S = 4
CAPACITY_IN_FLIGHT = 32
LOAD_S = 14
# Queues fill during the first seconds, and empty during the last ones.
COUNTED_FROM_S, COUNTED_UNTIL_S = 5, 12
# A run counts only if the clients have offered this multiple of the capacity.
OFFERED_MIN = 1.9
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


@dataclasses.dataclass
class Cell:
    # What was served, and of what.
    fraction: float
    details: str
    is_valid: bool = True

    def __str__(self) -> str:
        return f"{100 * self.fraction:.0f} % {self.details}{'' if self.is_valid else ', which is too little'}"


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
    """Requests per second."""
    pool.offer(1e6, 1, in_flight_max=CAPACITY_IN_FLIGHT)
    return served(pool.offer(1e6, CAPACITY_S, in_flight_max=CAPACITY_IN_FLIGHT)) / CAPACITY_S


def goodput(capacity: float, sent_count: int, served_count: int) -> Cell:
    possible = capacity * (COUNTED_UNTIL_S - COUNTED_FROM_S)
    offered = sent_count / possible
    return Cell(served_count / possible, f"of {capacity:.0f}/s, offered {offered:.1f} times that", offered >= OFFERED_MIN)


def http2_goodput(proxy: Proxy) -> Cell:
    with contextlib.closing(Pool(proxy.https, Http2, HTTP2_REQUEST)) as pool:
        capacity = capacity_of(pool)
        requests = pool.offer(2 * capacity, LOAD_S)
    counted = [request for request in requests if COUNTED_FROM_S <= request.sent_s < COUNTED_UNTIL_S]
    return goodput(capacity, len(counted), served(counted))


def build_clients(folder: pathlib.Path) -> pathlib.Path:
    program = folder / "impatient_clients"
    subprocess.run(["cc", "-O2", "-Wall", "-o", program, pathlib.Path(__file__).with_name("impatient_clients.c")], check=True)
    return program


def run_clients(program: pathlib.Path, arguments: list[float], processes: int = 1) -> tuple[int, int]:
    """The requests that all processes have sent in the counted interval, and those that were served."""
    command = [program, *map(str, arguments)]
    with concurrent.futures.ThreadPoolExecutor(processes) as threads:
        counts = [output.split() for output in threads.map(subprocess.check_output, [command] * processes)]
    return sum(int(count[0]) for count in counts), sum(int(count[1]) for count in counts)


def http1_goodput(proxy: Proxy, clients: pathlib.Path) -> Cell:
    # The first second is a warm-up, and the last responses arrive within two periods of the CPU limit.
    end_s = 1 + CAPACITY_S
    _, served_count = run_clients(clients, [proxy.http, 1e6, end_s + 2 * PERIOD_S, CAPACITY_IN_FLIGHT, 1, end_s])
    capacity = served_count / CAPACITY_S

    # Each request may hold a socket until it times out, and one process can open only so many.
    processes = math.ceil(2 * capacity * TIMEOUT_S / IN_FLIGHT_MAX)
    arguments = [proxy.http, 2 * capacity / processes, LOAD_S, IN_FLIGHT_MAX, COUNTED_FROM_S, COUNTED_UNTIL_S]
    return goodput(capacity, *run_clients(clients, arguments, processes))


def quiet_tenant(proxy: Proxy, head: bytes, rejection: int) -> Cell:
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
    return Cell(served(requests) / len(requests), f"of {len(requests)} requests, beside {flood_text}")


def measure(row: str, server: contextlib.AbstractContextManager[Proxy], cores: float, clients: pathlib.Path) -> Cell:
    with server as proxy, cpu_limit(proxy.pid, cores):
        if row == "http1":
            return http1_goodput(proxy, clients)
        if row == "http2-tls":
            return http2_goodput(proxy)
        return quiet_tenant(proxy, *FLOODS[row])


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--binary", type=pathlib.Path, required=True)
    parser.add_argument("--cores", type=float, nargs="+", default=[0.1], help="the CPU limits of each proxy")
    parser.add_argument("--runs", type=int, default=1, help="how often each row is measured")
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
        clients = build_clients(pathlib.Path(root))
        print("| load | cores | quorumgate | nginx |\n|---|---|---|---|")
        for row, cores, run in itertools.product(options.rows, options.cores, range(options.runs)):
            folder = pathlib.Path(root, f"{row}-{cores}-{run}")
            folder.mkdir()
            (folder / "both.pem").write_text(certificate)

            ours = measure(row, quorumgate(binary, folder, upstream), cores, clients)
            has_failed |= not ours.is_valid or ours.fraction < (0.9 if row in FLOODS else 0.8)
            theirs = None
            # Open-source nginx does not verify JWTs.
            if not options.without_nginx and row != "bad-jwts":
                theirs = measure(row, nginx(folder, upstream), cores, clients)
            print(f"| {row} | {cores} | {ours} | {theirs or '-'} |", flush=True)
    return int(has_failed)


if __name__ == "__main__":
    sys.exit(main())
