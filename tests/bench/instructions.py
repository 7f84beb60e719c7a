"""Instructions per request on the worker thread, counted by callgrind. Unlike CPU time, they depend little on the machine's load.

    python3 tests/bench/instructions.py --binary target/release/quorumgate --baseline OLD_BINARY

With a baseline, it fails if a workload needs more instructions than --tolerance allows. Needs Valgrind, nginx and h2load.
It also fails if the rule of `own-org` adds over 5 % to `any-org`, which is the same route without it.
With 64 connections or on a busy machine, Valgrind slows the worker so much that it paces new work, as in an overload. That adds
about 6 % to `new-connection`, and 2 % to `http2-tls`.

Some workloads run only if --workloads names them. `access-log` leaves out the thread that writes the file. Under Valgrind, `tls-handshake`
may use other cryptographic routines, and the 1 MB workloads depend on how many bytes each read returns. `http2-tls` includes one handshake.
How many keys of `readme-idle-keys` fall idle depends on the machine's speed.
"""

import argparse
import contextlib
import dataclasses
import pathlib
import re
import subprocess
import sys
import tempfile

import workloads
from valgrind_node import Load, valgrind_node
from workloads import Workload

from cluster import tenant

# Under callgrind, a node serves a few hundred requests per second. Each of 1,000 tenants then pauses for over 2 s, after which the node
# drops the cell of its monthly quota. 100 tenants stay busy, as the 1,000 do at full speed.
WORKLOADS = workloads.WORKLOADS | {
    "readme": dataclasses.replace(workloads.WORKLOADS["readme"], tenants=100),
    "readme-idle-keys": workloads.WORKLOADS["readme"],
}
RULE_OVERHEAD_MAX = 1.05
# Each runs on a node of its own, because a second route with traffic adds about 200 instructions to the lookups of the statistics.
# The other workloads then also have the same configuration as a baseline without expressions.
RULE_WORKLOADS = {name: Workload(f"/{name}/{tenant(0)}/export", tenants=1) for name in ["any-org", "own-org"]}
RULE_ROUTES = """\
  - {name: any-org, match: {path: {template: "/any-org/{org}/export"}}, upstream: service, access: {issuers: [dev]}}
  - name: own-org
    match: {path: {template: "/own-org/{org}/export"}}
    upstream: service
    access: {issuers: [dev]}
    require: {own-org: request.params.org == caller.claims.tenant || 'admin' in caller.claims.roles}
"""
DEFAULT_WORKLOADS = ["plain", "new-connection", "http2-tls", "jwt", "jwt-3-quotas", "jwt-3-quotas-monthly", "1000-tenants"]
DEFAULT_WORKLOADS += ["1000-tenants-usual", "ten-headers", "readme", *RULE_WORKLOADS]
SLOW_WORKLOADS = ["tls-handshake", "1mb-download", "1mb-upload"]
OPTIONAL_WORKLOADS = ["access-log", "readme-idle-keys", *SLOW_WORKLOADS]
REQUESTS = 8192
SLOW_REQUESTS = 256
CALLGRIND = ["valgrind", "--tool=callgrind", "--separate-threads=yes", "--instr-atstart=no", "--callgrind-out-file=counts"]


def measure(binary, names, connection_count, folder):
    """Instructions per request, by workload. Leaves each workload's profile below `folder`."""
    counts = {}
    for access_log in (False, True):
        if group := [name for name in names if name in WORKLOADS and WORKLOADS[name].access_log == access_log]:
            counts |= measure_node(binary, group, connection_count, pathlib.Path(tempfile.mkdtemp(dir=folder)), access_log)
    for name in names:
        if name in RULE_WORKLOADS and has_expressions(binary):
            counts |= measure_node(binary, [name], connection_count, pathlib.Path(tempfile.mkdtemp(dir=folder)), False)
    return counts


def has_expressions(binary: pathlib.Path) -> bool:
    return b"--body" in subprocess.check_output([binary, "route", "explain", "--help"])


def measure_node(binary: pathlib.Path, names: list[str], connection_count: int, folder: pathlib.Path, access_log: bool) -> dict[str, float]:
    rules = RULE_ROUTES if RULE_WORKLOADS.keys() & names else ""
    counts = {}
    with valgrind_node(CALLGRIND, binary, folder, access_log, routes=rules) as node:
        for name in names:
            count = SLOW_REQUESTS if name in SLOW_WORKLOADS else REQUESTS
            with contextlib.closing(Load(node, (WORKLOADS | RULE_WORKLOADS)[name], connection_count)) as load:
                dump_profile(load, count)
            counts[name] = keep_busiest_thread(folder, name) / count
    return counts


def dump_profile(load: Load, count: int) -> None:
    def control(option: str) -> None:
        subprocess.run(["callgrind_control", option, str(load.node.pid)], check=True, capture_output=True)

    load.warm_up(count)
    control("--instr=on")
    # Valgrind is slow while it instruments new code, so that timers expire and connections fall idle.
    load.settle(count // 8)

    control("--zero")
    load.send(count)
    control("--dump")
    control("--instr=off")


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
    parser.add_argument("--tolerance", type=float, default=3, metavar="PERCENT", help="above the baseline (default: %(default)s)")
    parser.add_argument("--workloads", nargs="+", choices=[*DEFAULT_WORKLOADS, *OPTIONAL_WORKLOADS], default=DEFAULT_WORKLOADS)
    parser.add_argument("--connections", type=int, choices=[1, 64], default=1, help="with 1, the worker sleeps twice per request")
    parser.add_argument("--profiles", type=pathlib.Path, help="a folder for the profiles of --binary, for callgrind_annotate")
    options = parser.parse_args()
    if {"readme", "readme-idle-keys"} <= set(options.workloads):
        parser.error("run readme and readme-idle-keys separately, because they use the same API keys")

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
    if regressions := [name for name, ratio in ratios.items() if ratio > 1 + options.tolerance / 100]:
        sys.exit(f"Over {options.tolerance:g} % more instructions than the baseline: {', '.join(sorted(regressions))}")


if __name__ == "__main__":
    main()
