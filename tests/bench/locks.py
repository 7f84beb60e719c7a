"""Instructions per request under each node-wide mutex, and the number of cores that the busiest one allows. Prints Markdown tables.

    python3 tests/bench/locks.py --binary target/release/quorumgate

One node with two workers runs under the Valgrind tool of lock_holds.c. A mutex is node-wide if both workers acquire it. If they run
40,000 instructions per request, and 400 of them under one mutex, then 100 workers would hold that mutex all the time. This ceiling is
calculated: kernel time outside the mutex raises the real one, and cache misses and contention lower it.

A row is a function that acquires node-wide mutexes. Its instructions include nested mutexes. Rows of other threads show scans: their
longest hold matters, but they work in batches, and do not count toward the ceiling. /metrics and /v1/overview are requested once.

Valgrind is so slow that 1,000 tenants may be too idle for rate shares, and draw instead. With `--tenants 100`, each is busier.
Atomic counters, read-write locks and async locks are not counted, nor is a hold that parking_lot hands directly to a waiting thread.
Needs an x86-64 binary with symbols, Valgrind with its headers, a C compiler, pkg-config, nm and nginx.
"""

import argparse
import bisect
import collections
import contextlib
import dataclasses
import pathlib
import struct
import subprocess
import tempfile
import time
import urllib.request
from collections.abc import Iterator
from typing import NamedTuple

import workloads
from ordinary_limits import Row, print_table
from valgrind_node import Load, valgrind_node
from workloads import Workload

from cluster import PATIENCE_S

# These reach the locks that only some requests take. Only their nodes get the quotas and routes below.
FEATURE_WORKLOADS = {
    "over-rate-limit": Workload("/over-rate-limit", tenants=100, api_keys=True, status=429),
    "over-monthly-quota": Workload("/over-monthly-quota", tenants=100, api_keys=True, status=429),
    "concurrency-limit": Workload("/concurrency-limit", tenants=100, api_keys=True),
    "buffered-body": Workload("/buffered-body", tenants=100, api_keys=True, request_bytes=1000),
    "buffered-public-body": Workload("/buffered-public-body", request_bytes=1000),
    "stale-if-error": Workload("/stale-if-error", tenants=100, api_keys=True),
}
FEATURE_QUOTAS = """\
  one-per-day: {key: tenant, limit: 1/d}
  one-per-month: {key: tenant, limit: 1, period: month}
  parallel: {key: tenant, concurrent: 10}
"""
FEATURE_ROUTES = """\
  - {name: over-rate-limit, match: {path: /over-rate-limit}, upstream: service, access: {api_keys: true}, quotas: [one-per-day]}
  - {name: over-monthly-quota, match: {path: /over-monthly-quota}, upstream: service, access: {api_keys: true}, quotas: [per-second, one-per-month]}
  - {name: concurrency-limit, match: {path: /concurrency-limit}, upstream: service, access: {api_keys: true}, quotas: [parallel]}
  - {name: buffered-body, match: {path: /buffered-body}, upstream: service, access: {api_keys: true}, request_buffering: true}
  - {name: buffered-public-body, match: {path: /buffered-public-body}, upstream: service, access: public, request_buffering: true}
  - {name: stale-if-error, match: {path: /stale-if-error}, upstream: service, access: {api_keys: true}, stale_if_error: 10m}
"""
IDLE_KEYS = "readme-idle-keys"
# A node drops the cell of a key that has been idle for 2 s, in its next scan.
IDLE_S = 5
WORKLOADS = workloads.WORKLOADS | FEATURE_WORKLOADS | {IDLE_KEYS: workloads.WORKLOADS["readme"]}
DEFAULT_WORKLOADS = ["plain", "new-connection", "access-log", "1000-tenants-usual", "1000-tenants-hourly", "readme", IDLE_KEYS]
DEFAULT_WORKLOADS += FEATURE_WORKLOADS
WORKERS = 2
CONNECTIONS = 64
REQUESTS = 8192
# A row is printed if it has an instruction per request, or a hold of this many.
LONG_HOLD = 10_000
# `Hold` in lock_holds.c.
RECORD = struct.Struct("5Q")


class Hold(NamedTuple):
    thread: str
    lock: int
    function: str
    start: int
    end: int

    @property
    def is_of_worker(self) -> bool:
        return self.thread.startswith("worker-")


class Names:
    """The names of the threads and functions of a running process, whose binary is position-independent."""

    def __init__(self, binary: pathlib.Path, pid: int) -> None:
        self.threads = {}
        for task in pathlib.Path(f"/proc/{pid}/task").iterdir():
            with contextlib.suppress(FileNotFoundError, ProcessLookupError):
                self.threads[int(task.name)] = (task / "comm").read_text().strip()
        self.threads[pid] = "main"

        maps = pathlib.Path(f"/proc/{pid}/maps").read_text().splitlines()
        base = next(int(line.split("-")[0], 16) for line in maps if line.endswith(str(binary)))
        listing = subprocess.check_output(["nm", "--demangle", "--numeric-sort", "--defined-only", binary], text=True)
        if not listing:
            raise RuntimeError(f"{binary} has no symbols")

        symbols = [line.split(maxsplit=2) for line in listing.splitlines()]
        self.addresses = [base + int(symbol[0], 16) for symbol in symbols]
        self.functions = [symbol[-1] for symbol in symbols]

    def function(self, address: int) -> str:
        following = bisect.bisect(self.addresses, address)
        return self.functions[following - 1] if 0 < following < len(self.addresses) else "a shared library"

    def holds(self, records: bytes) -> list[Hold]:
        return [
            Hold(self.threads.get(thread, "exited"), lock, self.function(site), start, end)
            for thread, lock, site, start, end in RECORD.iter_unpack(records)
        ]


def build_tool(folder: pathlib.Path) -> list[str]:
    """Returns the command that runs a program under the tool."""

    def setting(*options: str) -> str:
        return subprocess.check_output(["pkg-config", *options, "valgrind"], text=True).strip()

    command = ["cc", "-O2", "-Wall", "-fno-stack-protector", "-fno-builtin", "-DVGA_amd64", "-DVGO_linux", "-DVGP_amd64_linux"]
    command += ["-static", "-nostdlib", "-u", "_start", f"-Wl,-Ttext-segment={setting('--variable=valt_load_address')}"]
    command += ["-o", f"{folder}/lock_holds-amd64-linux", str(pathlib.Path(__file__).with_name("lock_holds.c"))]
    subprocess.run([*command, *setting("--cflags", "--libs").split(), "-lgcc-sup-amd64-linux"], check=True)

    preload = "vgpreload_core-amd64-linux.so"
    (folder / preload).symlink_to(f"{setting('--variable=prefix')}/libexec/valgrind/{preload}")
    return ["env", f"VALGRIND_LIB={folder}", "valgrind", "--tool=lock_holds", "--vgdb=no"]


def send_to_idle_keys(load: Load) -> None:
    """Sends `REQUESTS` requests, each after a pause of its tenant."""
    count = max(CONNECTIONS, load.workload.tenants // CONNECTIONS * CONNECTIONS)
    for sent in range(0, REQUESTS, count):
        time.sleep(IDLE_S)
        load.send(min(count, REQUESTS - sent))


def trace(valgrind: list[str], binary: pathlib.Path, name: str, tenants_max: int) -> list[Hold]:
    """The holds of all threads of a new node during `REQUESTS` requests."""
    workload = dataclasses.replace(WORKLOADS[name], tenants=min(WORKLOADS[name].tenants, tenants_max))
    additions = {"routes": FEATURE_ROUTES, "quotas": FEATURE_QUOTAS} if name in FEATURE_WORKLOADS else {}
    with (
        tempfile.TemporaryDirectory() as folder,
        valgrind_node(valgrind, binary, pathlib.Path(folder), workload.access_log, WORKERS, **additions) as node,
        contextlib.closing(Load(node, workload, CONNECTIONS)) as load,
    ):
        output = pathlib.Path(folder, "holds")
        load.warm_up(REQUESTS // 8)

        first = output.stat().st_size // RECORD.size
        if name == IDLE_KEYS:
            send_to_idle_keys(load)
        else:
            load.send(REQUESTS)
        for path in ("/metrics", "/v1/overview"):
            with urllib.request.urlopen(f"http://127.0.0.1:{node.admin}{path}", timeout=PATIENCE_S) as response:
                response.read()
        last = output.stat().st_size // RECORD.size

        return Names(binary, node.pid).holds(output.read_bytes()[first * RECORD.size : last * RECORD.size])


def worker_instructions(holds: list[Hold]) -> int:
    """All instructions of the workers, from the first hold of each to its last."""
    starts = {hold.thread: hold.start for hold in reversed(holds) if hold.is_of_worker}
    ends = {hold.thread: hold.end for hold in holds if hold.is_of_worker}
    if len(ends) != WORKERS:
        raise RuntimeError(f"{len(ends)} of {WORKERS} workers acquired a mutex")
    return sum(ends.values()) - sum(starts.values())


def node_wide(holds: list[Hold]) -> list[Hold]:
    users = collections.Counter(lock for lock, _ in {(hold.lock, hold.thread) for hold in holds if hold.is_of_worker})
    return [hold for hold in holds if users[hold.lock] == WORKERS]


def instructions_by_lock(holds: list[Hold]) -> collections.Counter[int]:
    totals: collections.Counter[int] = collections.Counter()
    for hold in holds:
        totals[hold.lock] += hold.end - hold.start
    return totals


def rows(holds: list[Hold], ranks: dict[int, int]) -> Iterator[Row]:
    sites = collections.defaultdict(list)
    for hold in holds:
        sites["workers" if hold.is_of_worker else hold.thread, hold.function].append(hold)

    for (thread, function), group in sorted(sites.items(), key=lambda site: -instructions_by_lock(site[1]).total()):
        by_lock = instructions_by_lock(group)
        [(busiest, under_busiest)] = by_lock.most_common(1)
        longest = max(hold.end - hold.start for hold in group)
        if by_lock.total() >= REQUESTS or longest >= LONG_HOLD:
            yield {
                "function": f"`{function}`",
                "thread": thread,
                "locks": str(len(by_lock)),
                "holds per request": f"{len(group) / REQUESTS:.3f}",
                "instructions per request": f"{by_lock.total() / REQUESTS:,.0f}",
                "under its busiest lock": f"{under_busiest / REQUESTS:,.0f} (lock {ranks[busiest]})",
                "longest hold": f"{longest:,}",
            }


def report(name: str, holds: list[Hold]) -> None:
    total = worker_instructions(holds)
    shared = node_wide(holds)
    busiest = instructions_by_lock([hold for hold in shared if hold.is_of_worker]).most_common()
    ranks = {lock: rank for rank, (lock, _) in enumerate(busiest, start=1)}

    print_table(f"{name}: {total / REQUESTS:,.0f} instructions per request", rows(shared, ranks))
    for lock, held in busiest[:3]:
        print(f"* Lock {ranks[lock]}: {held / REQUESTS:,.1f} per request, or {100 * held / total:.2f} %, which allows {total // held:,} cores.")
    print("" if busiest else "The workers share no mutex.\n", flush=True)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--binary", required=True, type=lambda path: pathlib.Path(path).resolve())
    parser.add_argument("--workloads", nargs="+", choices=[*DEFAULT_WORKLOADS, "jwt-3-quotas-monthly"], default=DEFAULT_WORKLOADS)
    parser.add_argument("--tenants", type=int, default=1000, help="at most (default: %(default)s)")
    options = parser.parse_args()

    with tempfile.TemporaryDirectory() as folder:
        valgrind = build_tool(pathlib.Path(folder))
        for name in options.workloads:
            report(name, trace(valgrind, options.binary, name, options.tenants))


if __name__ == "__main__":
    main()
