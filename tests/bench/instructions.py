"""Instructions per request on the worker thread, counted by callgrind. Unlike CPU time, they do not depend on the machine's load.

    python3 tests/bench/instructions.py --binary target/release/quorumgate --baseline OLD_BINARY

With a baseline, it fails if a workload needs over 3 % more instructions. Needs Valgrind and nginx.
It also fails if the rule of `own-org` adds over 5 % to `any-org`, which is the same route without it.

Some workloads run only if --workloads names them. `access-log` leaves out the thread that writes the file. Under Valgrind, `tls-handshake`
may use other cryptographic routines, and the 1 MB workloads depend on how many bytes each read returns.
"""

import argparse
import pathlib
import re
import secrets
import socket
import subprocess
import sys
import tempfile

import full_handshakes
from workloads import (
    WORKLOADS,
    Workload,
    configuration,
    has_calendar_quotas,
    https_settings,
    nginx,
)

from cluster import PATIENCE_S, free_ports, run, tenant, until

REGRESSION = 1.03
RULE_OVERHEAD_MAX = 1.05
# These run on a node of their own, so that the others have the same configuration as a baseline without expressions.
RULE_WORKLOADS = {name: Workload(f"/{name}/{tenant(0)}/export", tenants=1) for name in ["any-org", "own-org"]}
RULE_ROUTES = """\
  - {name: any-org, match: {path: {template: "/any-org/{org}/export"}}, upstream: service, access: {issuers: [dev]}}
  - name: own-org
    match: {path: {template: "/own-org/{org}/export"}}
    upstream: service
    access: {issuers: [dev]}
    require: {own-org: request.params.org == caller.claims.tenant || 'admin' in caller.claims.roles}
"""
DEFAULT_WORKLOADS = ["plain", "new-connection", "jwt", "jwt-3-quotas", "jwt-3-quotas-monthly", "1000-tenants"]
DEFAULT_WORKLOADS += ["1000-tenants-usual", "ten-headers", *RULE_WORKLOADS]
SLOW_WORKLOADS = ["tls-handshake", "1mb-download", "1mb-upload"]
# A node records its first few thousand requests for `explain`, and later only a sample.
WARM_UP_REQUESTS = 8000
REQUESTS = 8192
SLOW_REQUESTS = 256
NODE = """
name: node-1
data: ./data
cluster: {{listen: "127.0.0.1:{}", plaintext: true}}
http: {{listen: "127.0.0.1:{}", workers: 1}}
admin: {{listen: "127.0.0.1:{}"}}
"""


def connect(port: int, workload: Workload) -> socket.socket:
    if workload.full_handshake:
        return full_handshakes.connect(port)
    return socket.create_connection(("127.0.0.1", port), PATIENCE_S)


def receive(connection: socket.socket, workload: Workload) -> None:
    with connection.makefile("rb") as reader:
        status = reader.readline()
        if not status.startswith(b"HTTP/1.1 200"):
            raise RuntimeError(f"{workload.path}: {status!r}")
        while reader.readline().strip():
            pass
        if len(reader.read(workload.response_bytes)) < workload.response_bytes:
            raise RuntimeError(f"{workload.path}: truncated response")


def send(port, workload, requests, count, connections):
    """Sends rounds of one request per connection. `connections` has None for each that is not open."""
    for first in range(0, count, len(connections)):
        for index, connection in enumerate(connections):
            connections[index] = connection or connect(port, workload)
            connections[index].sendall(requests[(first + index) % len(requests)])
        for index, connection in enumerate(connections):
            receive(connection, workload)
            if not workload.keep_alive:
                connection.close()
                connections[index] = None


def measure(binary, names, connection_count, folder):
    """Instructions per request, by workload. Leaves each workload's profile below `folder`."""
    counts = {}
    for access_log in (False, True):
        if group := [name for name in names if name in WORKLOADS and WORKLOADS[name].access_log == access_log]:
            counts |= measure_node(binary, group, connection_count, pathlib.Path(tempfile.mkdtemp(dir=folder)), access_log)
    if (group := [name for name in names if name in RULE_WORKLOADS]) and has_expressions(binary):
        counts |= measure_node(binary, group, connection_count, pathlib.Path(tempfile.mkdtemp(dir=folder)), False)
    return counts


def has_expressions(binary: pathlib.Path) -> bool:
    return b"--body" in subprocess.check_output([binary, "route", "explain", "--help"])


def measure_node(binary: pathlib.Path, names: list[str], connection_count: int, folder: pathlib.Path, access_log: bool) -> dict[str, float]:
    upstream, peer, http, https, admin = free_ports(5)
    run([binary, "pki", "--out", folder / "pki", "localhost"])
    settings = https_settings(https, folder / "pki")
    if access_log:
        settings += "access_log: {file: access.log}"
    secret = secrets.token_hex(32).encode()
    has_monthly = has_calendar_quotas(binary)
    (folder / "dev.secret").write_bytes(secret)
    (folder / "node.yaml").write_text(NODE.format(peer, http, admin) + settings)
    rules = RULE_ROUTES if RULE_WORKLOADS.keys() & names else ""
    (folder / "gateway.yaml").write_text(configuration(upstream, has_monthly) + rules)
    callgrind = ["valgrind", "--tool=callgrind", "--separate-threads=yes", "--instr-atstart=no", "--callgrind-out-file=counts"]
    # Valgrind runs one thread at a time, and by default lets a busy worker starve the Raft thread.
    callgrind.append("--fair-sched=yes")
    counts = {}
    connections = connection_count * [None]
    with nginx(folder / "nginx", f"listen 127.0.0.1:{upstream};"), open(folder / "log", "w") as log:
        node = subprocess.Popen([*callgrind, binary, "run", "--config", "node.yaml"], cwd=folder, stdout=log, stderr=log)

        def control(option):
            subprocess.run(["callgrind_control", option, str(node.pid)], check=True, capture_output=True)

        try:
            until("the admin API", lambda: socket.create_connection(("127.0.0.1", admin)).close() or True)
            run([binary, "cluster", "init", "--apply", folder / "gateway.yaml", "--admin", f"127.0.0.1:{admin}"])
            send(http, WORKLOADS["plain"], WORKLOADS["plain"].requests(secret), WARM_UP_REQUESTS, connections)
            for name in names:
                if "monthly" in name and not has_monthly:
                    print(f"Skipped {name}: {binary} has no calendar quotas")
                    continue
                workload = (WORKLOADS | RULE_WORKLOADS)[name]
                requests = [head + workload.request_bytes * b"x" for head in workload.requests(secret)]
                count = SLOW_REQUESTS if name in SLOW_WORKLOADS else REQUESTS
                port = https if workload.full_handshake else http
                # New tenants have all their requests recorded until they hold their share of the records.
                send(port, workload, requests, max(count, 12 * len(requests)), connections)
                control("--instr=on")
                # Valgrind is slow while it instruments new code, so that timers expire and connections fall idle.
                send(port, workload, requests, count // 8, connections)
                control("--zero")
                send(port, workload, requests, count, connections)
                control("--dump")
                control("--instr=off")
                counts[name] = keep_busiest_thread(folder, name) / count
        finally:
            node.kill()
            node.wait()
    return counts


def keep_busiest_thread(folder, name):
    """Keeps the worker thread's profile as NAME.callgrind, and returns its instructions."""
    totals = {file: int(re.search(r"^totals: (\d+)", file.read_text(), re.MULTILINE)[1]) for file in folder.glob("counts.*-*")}
    worker = max(totals, key=totals.get)
    worker.rename(folder / f"{name}.callgrind")
    for file in totals:
        file.unlink(missing_ok=True)
    return totals[worker]


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--binary", type=pathlib.Path, required=True)
    parser.add_argument("--baseline", type=pathlib.Path)
    parser.add_argument("--workloads", nargs="+", choices=[*DEFAULT_WORKLOADS, "access-log", *SLOW_WORKLOADS], default=DEFAULT_WORKLOADS)
    parser.add_argument("--connections", type=int, choices=[1, 64], default=1, help="with 1, the worker sleeps twice per request")
    parser.add_argument("--profiles", type=pathlib.Path, help="a folder for the profiles of --binary, for callgrind_annotate")
    options = parser.parse_args()
    with tempfile.TemporaryDirectory() as new, tempfile.TemporaryDirectory() as old:
        counts = measure(options.binary.resolve(), options.workloads, options.connections, pathlib.Path(new))
        baseline = measure(options.baseline.resolve(), options.workloads, options.connections, pathlib.Path(old)) if options.baseline else {}
        if options.profiles:
            options.profiles.mkdir(parents=True, exist_ok=True)
            for profile in pathlib.Path(new).glob("*/*.callgrind"):
                (options.profiles / profile.name).write_bytes(profile.read_bytes())
    ratios = {name: counts[name] / baseline[name] for name in baseline.keys() & counts.keys()}
    for name, count in counts.items():
        comparison = f"   baseline {baseline[name]:8.0f}   ratio {ratios[name]:.3f}" if name in ratios else ""
        print(f"{name:22} {count:8.0f}{comparison}")
    if RULE_WORKLOADS.keys() <= counts.keys() and counts["own-org"] > RULE_OVERHEAD_MAX * counts["any-org"]:
        sys.exit("The rule of own-org adds over 5 % of instructions")
    if options.baseline and not ratios:
        sys.exit("No workload ran on both binaries")
    if regressions := [name for name, ratio in ratios.items() if ratio > REGRESSION]:
        sys.exit(f"Over 3 % more instructions than the baseline: {', '.join(sorted(regressions))}")


if __name__ == "__main__":
    main()
