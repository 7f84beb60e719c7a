"""Three nodes with 200,000 tenants on plans, 500,000 API keys and 24 months of usage, through the events that touch all of them.

    python3 tests/bench/large_cluster.py --binary target/release/quorumgate [--scale 5]

The nodes serve 1,000 requests per second, each with a random API key. Meanwhile a plan is edited, a month ends with 50,000 scheduled
downgrades, all keys and tenants are listed, a quota is added, the nodes write a snapshot, and a fourth node joins. It prints one row per
step, and fails after an election, a response other than 200, or a node above its memory bound. Latency counts from the time at which a
request was due.

`large_backup.rs` builds the state, and the first node restores it. Needs Linux on x86-64, and a C compiler for the wall clock.
"""

import argparse
import collections
import concurrent.futures
import contextlib
import dataclasses
import gc
import itertools
import json
import multiprocessing
import multiprocessing.connection
import pathlib
import random
import re
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Callable, Iterator
from typing import Any

from open_loop import Client, Request

from cluster import NODES, Connection, Node, free_ports, run, until

# isort: split
from wall_clock import WallClock, seconds, wall_clock

# The month does not end before its step, and reaching its end is no jump of the calendar.
START = "2027-01-31T23:05:00Z"
MONTH_END = "2027-02-01T00:00:00Z"
TENANTS, KEYS, DOWNGRADES, MONTHS = 200_000, 500_000, 50_000, 24
# A cluster holds two million, but its last places are reserved for tenants without a key.
KEYS_MAX = 1_990_000
# Up to a scale of 1. A node may use twice as much while it receives a snapshot.
MEMORY_BYTES_MAX = 1_500_000_000
STEP_TIMEOUT_S = 600
PAGE_SIZE = 1000
# From `PRICING` in `large_state.rs`. A third of the tenants is on this plan.
PLAN_EDIT = ("pro: {limits: {rate: 200/s, monthly: 2000000}}", "pro: {limits: {rate: 250/s, monthly: 2500000}}")
# The first request of a tenant under a concurrency limit waits for a log entry, so this route fills the log.
NEW_QUOTA = "parallel: {key: tenant, concurrent: 10}"
NEW_ROUTE = "- {name: export, match: {path: /export}, respond: {status: 200, body: ok}, access: {api_keys: true}, quotas: [parallel]}"


@dataclasses.dataclass(frozen=True)
class Size:
    tenants: int
    keys: int
    downgrades: int


@dataclasses.dataclass(frozen=True)
class Outcome:
    """Of one request. The times are those of the monotonic clock."""

    due_s: float
    received_s: float
    # None if the connection failed.
    status: int | None


@dataclasses.dataclass(frozen=True)
class Step:
    name: str
    start_s: float
    # When its work was done, and when its observation ended.
    done_s: float
    end_s: float
    elections: int
    # By node.
    resident_bytes: list[int]
    peak_bytes: list[int]


def tenant_id(number: int) -> str:
    return f"tenant-{number:07}"


def random_secret(keys: int) -> str:
    return f"benchmark-secret-{random.randrange(keys):016}"


def get(node: Node, path: str) -> Any:
    return json.loads(node.ask(path))


def peak_memory(node: Node) -> int:
    return int(re.search(r"VmHWM:\s+(\d+)", pathlib.Path(f"/proc/{node.process.pid}/status").read_text())[1]) << 10


def reset_peak_memory(node: Node) -> None:
    pathlib.Path(f"/proc/{node.process.pid}/clear_refs").write_text("5")


def snapshot_version(node: Node) -> int:
    return (node.data / "raft.snapshot").stat().st_mtime_ns


def is_writing_snapshot(node: Node) -> bool:
    return any(node.data.glob(".raft.snapshot.*.tmp"))


def send_requests(ports: list[int], keys: int, per_s: int, parent: multiprocessing.connection.Connection) -> None:
    """Runs until `parent` sends anything, and then returns the outcomes through it."""
    # A collection over all exchanges would count as latency.
    gc.disable()

    def requests() -> Iterator[Request]:
        for number in itertools.count():
            if number % 100 == 0 and parent.poll():
                return
            yield Request(number / per_s, ports[number % len(ports)], "/", f"x-api-key: {random_secret(keys)}")

    start_s = time.monotonic()
    exchanges = Client().run(requests())
    parent.send([Outcome(start_s + it.request.due_s, it.received_s, it.status) for it in exchanges])


@contextlib.contextmanager
def load(nodes: list[Node], keys: int, per_s: int) -> Iterator[list[Outcome]]:
    """Sends requests from a process of its own. The list is filled at the end of the block."""
    ours, theirs = multiprocessing.Pipe()
    process = multiprocessing.Process(target=send_requests, args=([node.http for node in nodes], keys, per_s, theirs))
    process.start()
    theirs.close()
    outcomes: list[Outcome] = []
    try:
        yield outcomes
        ours.send("stop")
        outcomes.extend(ours.recv())
    finally:
        process.terminate()
        process.join()


class Benchmark:
    def __init__(self, options: argparse.Namespace, size: Size, folder: pathlib.Path, clock: WallClock) -> None:
        self.options = options
        self.size = size
        self.folder = folder
        self.clock = clock
        self.running: list[Node] = []
        self.steps: list[Step] = []

        numbers = free_ports(3 * (NODES + 1))
        ports = [numbers[first : first + 3] for first in range(0, len(numbers), 3)]
        run([options.binary, "pki", "--out", folder / "pki", *(f"node-{number}" for number in range(NODES + 1))])
        settings = f"debug: {{snapshot_after_entries: {options.snapshot_after}}}" if options.snapshot_after else ""
        self.nodes = [Node(options.binary, folder, number, ports[:NODES], None, settings, starts=False) for number in range(NODES)]
        self.newcomer = Node(options.binary, folder, NODES, ports, None, settings, starts=False)

    def command(self, *words: str | pathlib.Path) -> None:
        subprocess.run([self.options.binary, *words], check=True, stdout=subprocess.DEVNULL, timeout=STEP_TIMEOUT_S)

    def wait(self, what: str, holds: Callable[[], object], every_s: float = 0.1) -> None:
        def holds_while_all_run() -> object:
            for node in self.running:
                assert node.process.poll() is None, f"{node.name} exited with {node.process.returncode}"
            return holds()

        until(what, holds_while_all_run, every_s, STEP_TIMEOUT_S)

    def start(self, node: Node) -> None:
        node.start()
        self.running.append(node)
        self.wait(f"{node.name} as a ready voter", lambda: node.is_ready() and self.are_all_voters(node))

    def are_all_voters(self, node: Node) -> bool:
        status = node.status()
        return sum(member["voter"] for member in status["members"]) == len(self.running) and not status["membership"]["operation"]

    def restore(self, backup: pathlib.Path) -> None:
        first = self.nodes[0]
        with timed("restoring the backup"):
            self.command("cluster", "restore", backup, "--config", self.folder / f"{first.name}.yaml")
        for node in self.nodes:
            with timed(f"starting {node.name}"):
                self.start(node)
            print(f"{node.name} has {node.memory() / 1e6:.0f} MB, and had at most {peak_memory(node) / 1e6:.0f} MB")

        rows = get(first, f"/v1/usage?tenant={tenant_id(self.size.tenants - 1)}&period=all")["usage"]
        assert len(rows) == MONTHS, f"a tenant has {len(rows)} months of usage"
        print(f"the snapshot has {(first.data / 'raft.snapshot').stat().st_size / 1e6:.0f} MB", flush=True)

    def term(self) -> int:
        return max(node.status()["term"] for node in self.running)

    @contextlib.contextmanager
    def step(self, name: str, aftermath_s: float = 0) -> Iterator[None]:
        """`aftermath_s`: for how long after the block requests and memory still count for this step, because sweeps continue its work."""
        term = self.term()
        for node in self.running:
            reset_peak_memory(node)

        start_s = time.monotonic()
        with timed(name):
            yield
        done_s = time.monotonic()
        time.sleep(aftermath_s)

        elections = self.term() - term
        resident = [node.memory() for node in self.running]
        peak = [peak_memory(node) for node in self.running]
        self.steps.append(Step(name, start_s, done_s, time.monotonic(), elections, resident, peak))

    def run(self, configuration: str) -> None:
        aftermath_s = self.options.seconds
        with self.step("steady load"):
            time.sleep(aftermath_s)
        assert PLAN_EDIT[0] in configuration, "the plans in large_state.rs have changed"
        configuration = configuration.replace(*PLAN_EDIT)
        with self.step("plan edit", aftermath_s):
            self.apply(configuration)
            self.wait_for_edited_plan()

        self.clock.set(MONTH_END)
        with self.step(f"month's end with {self.size.downgrades:,} downgrades", aftermath_s):
            self.wait_for_downgrades()
        assert self.count_tenants("&plan=free") == self.size.downgrades, "not all downgrades were applied"

        with self.step("list all keys"):
            assert self.count_keys() == self.size.keys, "the backup has another number of keys"
        with self.step("list all tenants"):
            assert self.count_tenants() == self.size.tenants, "the backup has another number of tenants"

        with self.step("new quota"):
            self.apply(configuration.replace("\nquotas:", f"\nquotas:\n  {NEW_QUOTA}").replace("\nroutes:", f"\nroutes:\n  {NEW_ROUTE}"))
        self.cause_snapshot()
        with self.step("join", aftermath_s):
            self.start(self.newcomer)

    def apply(self, configuration: str) -> None:
        file = self.folder / "edited.yaml"
        file.write_text(configuration)
        self.command("apply", file, "--admin", f"127.0.0.1:{self.nodes[0].admin}")

    def wait_for_edited_plan(self) -> None:
        # The last tenants have neither own limits nor a downgrade, and one of three is on the plan.
        tenants = [tenant_id(self.size.tenants - back) for back in (1, 2, 3)]
        for node in self.nodes:
            self.wait(f"the new limit on {node.name}", lambda node=node: "2500000" in [self.current_row(node, it)["limit"] for it in tenants])

    def current_row(self, node: Node, tenant: str) -> Any:
        return get(node, f"/v1/usage?tenant={tenant}")["usage"][0]

    def wait_for_downgrades(self) -> None:
        """Polls single tenants, because listing all of them would add to the load that is measured."""
        node = self.nodes[0]
        for number in range(self.size.downgrades):
            if number % 100 == 0 or number == self.size.downgrades - 1:
                path = f"/v1/tenants/{tenant_id(number)}"
                self.wait(f"the downgrade of {tenant_id(number)}", lambda path=path: get(node, path)["record"]["plan"] == "free")

    def count_keys(self) -> int:
        return self.count_pages(f"/v1/keys?limit={PAGE_SIZE}", lambda page: [key["name"] for key in page["keys"]])

    def count_tenants(self, query: str = "") -> int:
        return self.count_pages(f"/v1/tenants?limit={PAGE_SIZE}{query}", lambda page: list(page["tenants"]))

    def count_pages(self, path: str, names_in: Callable[[Any], list[str]]) -> int:
        count = 0
        after = ""
        while True:
            page = get(self.nodes[1], path + after)
            names = names_in(page)
            count += len(names)
            if not page["is_more"]:
                return count
            after = f"&after={max(names)}"

    def cause_snapshot(self) -> None:
        """No command starts a snapshot, so further requests fill the log until one is due."""
        self.wait("the end of an earlier snapshot", lambda: not any(map(is_writing_snapshot, self.nodes)))
        versions = {node: snapshot_version(node) for node in self.nodes}

        def has_finished(node: Node) -> bool:
            return snapshot_version(node) != versions[node]

        def has_begun(node: Node) -> bool:
            return is_writing_snapshot(node) or has_finished(node)

        stop = threading.Event()
        with concurrent.futures.ThreadPoolExecutor(NODES) as pool:
            fillers = [pool.submit(self.fill_log, node, stop) for node in self.nodes]
            try:
                with self.step("more requests until a snapshot is due"):
                    self.wait("a snapshot", lambda: any(map(has_begun, self.nodes)) or any(it.done() for it in fillers), 0.02)
                with self.step("snapshot"):
                    self.wait("all snapshots", lambda: all(map(has_begun, self.nodes)) or any(it.done() for it in fillers), 0.02)
                    stop.set()
                    statuses = sum((filler.result() for filler in fillers), collections.Counter())
                    print(f"the responses that filled the log, by status: {dict(statuses)}")
                    self.wait("the end of all snapshots", lambda: all(map(has_finished, self.nodes)), 0.02)
            finally:
                stop.set()

    def fill_log(self, node: Node, stop: threading.Event) -> collections.Counter[int]:
        statuses: collections.Counter[int] = collections.Counter()
        connection = Connection(node.http)
        with connection.socket:
            while not stop.is_set():
                connection.send(None, random_secret(self.size.keys).encode(), b"/export", b"x-api-key: ")
                statuses[int(connection.wait().split()[1])] += 1
        return statuses

    def stop(self) -> None:
        for node in self.running:
            node.process.kill()
            node.process.wait()

    def print_warnings(self) -> None:
        for node in self.running:
            lines = (self.folder / f"{node.name}.log").read_text().splitlines()
            for line in [line for line in lines if re.search(r"\b(WARN|ERROR|panicked)\b", line)][-10:]:
                print(f"{node.name}: {line[:300]}", file=sys.stderr)


@contextlib.contextmanager
def timed(what: str) -> Iterator[None]:
    start_s = time.monotonic()
    yield
    print(f"{what}: {time.monotonic() - start_s:.1f} s", flush=True)


def write_backup(writer: pathlib.Path | None, size: Size, directory: pathlib.Path) -> None:
    directory.mkdir(parents=True, exist_ok=True)
    program = [writer] if writer else ["cargo", "bench", "--quiet", "--bench", "large_backup", "--"]
    settings = dataclasses.asdict(size) | {"months": MONTHS, "minute": seconds(START) // 60}
    with timed("building the state"):
        subprocess.run([*program, directory.resolve(), *(f"--{name}={value}" for name, value in settings.items())], check=True)


def megabytes(sizes: list[int]) -> str:
    return ", ".join(f"{size / 1e6:.0f}" for size in sizes)


def report(steps: list[Step], outcomes: list[Outcome], memory_bytes_max: float) -> list[str]:
    """Prints the table, and returns the violated bounds."""
    print("\n| step | duration | requests | elections | failed | p99 | slowest | resident MB by node | peak MB by node |")
    print("|---" * 9 + "|")
    violations = []
    # A request between two steps counts for the earlier one.
    ends_s = [step.start_s for step in steps[1:]] + [steps[-1].end_s]
    for step, end_s in zip(steps, ends_s, strict=True):
        during = [it for it in outcomes if it.due_s < end_s and it.received_s >= step.start_s]
        latencies_ms = sorted(1000 * (it.received_s - it.due_s) for it in during) or [0]
        failed = collections.Counter(it.status for it in during if it.status != 200)
        cells = [
            step.name,
            f"{step.done_s - step.start_s:.2f} s",
            f"{len(during):,}",
            str(step.elections),
            str(failed.total()),
            f"{latencies_ms[len(latencies_ms) * 99 // 100]:.1f} ms",
            f"{latencies_ms[-1]:.0f} ms",
            megabytes(step.resident_bytes),
            megabytes(step.peak_bytes),
        ]
        print(f"| {' | '.join(cells)} |")

        if step.elections:
            violations.append(f"{step.name}: {step.elections} elections")
        if failed:
            violations.append(f"{step.name}: failed requests by status: {dict(failed)}")
        if max(step.peak_bytes[:NODES]) > memory_bytes_max or max(step.peak_bytes) > 2 * memory_bytes_max:
            violations.append(f"{step.name}: a node exceeded its memory bound")
    return violations


def main() -> str | None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--binary", type=pathlib.Path, required=True)
    parser.add_argument("--scale", type=float, default=1, help="the factor for the numbers of tenants, keys and downgrades; the keys stay below two million")
    parser.add_argument("--rate", type=int, default=1000, help="requests per second")
    parser.add_argument("--seconds", type=float, default=15, help="how long the load is observed after a step")
    parser.add_argument("--snapshot-after", type=int, metavar="ENTRIES", help="log entries between snapshots, if not the node's default")
    parser.add_argument("--writer", type=pathlib.Path, help="a build of large_backup.rs; by default `cargo bench` builds it")
    parser.add_argument("--backup", type=pathlib.Path, metavar="DIRECTORY", help="keeps the backup for the next run of the same scale")
    options = parser.parse_args()
    tenants, keys, downgrades = (round(count * options.scale) for count in (TENANTS, KEYS, DOWNGRADES))
    size = Size(tenants, min(keys, KEYS_MAX), downgrades)
    print(f"{size.tenants:,} tenants, {size.keys:,} API keys, {MONTHS * size.tenants:,} rows of usage", flush=True)

    with tempfile.TemporaryDirectory() as name:
        folder = pathlib.Path(name)
        backup = options.backup or folder
        if not (backup / "gateway.yaml").exists():
            write_backup(options.writer, size, backup)

        with wall_clock(START) as clock:
            benchmark = Benchmark(options, size, folder, clock)
            try:
                benchmark.restore(backup / "cluster.backup")
                with load(benchmark.nodes, size.keys, options.rate) as outcomes:
                    benchmark.run((backup / "gateway.yaml").read_text())
            finally:
                benchmark.print_warnings()
                benchmark.stop()
    return "\n".join(report(benchmark.steps, outcomes, MEMORY_BYTES_MAX * max(1, options.scale))) or None


if __name__ == "__main__":
    sys.exit(main())
