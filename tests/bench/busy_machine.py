"""Elections and failed requests of five nodes that are short of CPU time. The cluster fails closed, so nothing hides a lost leader."""

import argparse
import collections
import contextlib
import itertools
import os
import pathlib
import signal
import subprocess
import sys
import threading
import time
from collections.abc import Iterator

from limited_cluster import ISSUER
from open_loop import Client, Request, random_times
from workloads import authorizations

from cluster import Node, cluster, until

GATEWAY = f"""
issuers: {{{ISSUER}}}
quotas:
  rate: {{key: tenant, limit: 600/min}}
  monthly: {{key: tenant, limit: 1000000, period: month}}
routes:
  - {{name: limited, match: {{path: /limited}}, respond: {{status: 200}}, access: {{issuers: [dev]}}, quotas: [rate, monthly]}}
  - {{name: unlimited, match: {{path: /}}, respond: {{status: 200}}, access: {{issuers: [dev]}}}}
"""
PATHS = ("/unlimited", "/limited")
NODES = 5
TENANTS = 10
REQUESTS_PER_S = 30
CASES = ("throttled", "staggered", "paused", "loaded", "flooded")


@contextlib.contextmanager
def stopped(nodes: list[Node], stop_s: float, period_s: float, offset_s: float = 0) -> Iterator[None]:
    """Stops each node for the last `stop_s` of every period. Each node's periods start `offset_s` after those of the previous one."""
    done = threading.Event()

    def throttle(node: Node, start_s: float) -> None:
        for end_s in itertools.count(start_s + period_s, period_s):
            if done.wait(end_s - stop_s - time.monotonic()):
                return
            node.process.send_signal(signal.SIGSTOP)
            done.wait(end_s - time.monotonic())
            node.process.send_signal(signal.SIGCONT)

    now_s = time.monotonic()
    threads = [threading.Thread(target=throttle, args=(node, now_s + index * offset_s)) for index, node in enumerate(nodes)]
    for thread in threads:
        thread.start()
    try:
        yield
    finally:
        done.set()
        for thread in threads:
            thread.join()


@contextlib.contextmanager
def running(commands: list[list[str]]) -> Iterator[None]:
    with contextlib.ExitStack() as stack:
        for command in commands:
            process = stack.enter_context(subprocess.Popen(command, stdout=subprocess.DEVNULL))
            stack.callback(process.kill)
        yield


def disturbance(case: str, nodes: list[Node], header: str, seconds: int) -> contextlib.AbstractContextManager[None]:
    match case:
        case "throttled":
            return stopped(nodes, 0.08, 0.1)
        case "staggered":
            return stopped(nodes, 0.08, 0.1, offset_s=0.02)
        case "paused":
            return stopped(nodes, 3, 15)
        case "loaded":
            spin = f"import time\nwhile time.monotonic() < {time.monotonic() + seconds}: pass"
            return running(8 * (os.cpu_count() or 1) * [[sys.executable, "-c", spin]])
        case _:
            return running([["wrk", "-t1", "-c200", f"-d{seconds}", "-H", header, f"http://127.0.0.1:{it.http}/"] for it in nodes])


def measure(binary: pathlib.Path, case: str, seconds: int) -> None:
    with cluster(binary, GATEWAY, NODES * (None,), workers=2) as (nodes, secret), contextlib.closing(Client()) as client:
        until("nodes with a quorum", lambda: all(node.ask("/readyz/startup") for node in nodes))
        flooder, *headers = authorizations(secret, TENANTS + 1)
        targets = itertools.cycle(itertools.product(headers, PATHS, nodes))
        due = zip(random_times(REQUESTS_PER_S, seconds), targets, strict=False)
        first_term = max(node.status()["term"] for node in nodes)
        with disturbance(case, nodes, flooder, seconds):
            exchanges = client.run(Request(due_s, node.http, path, header) for due_s, (header, path, node) in due)
        elections = max(node.status()["term"] for node in nodes) - first_term

    failed = collections.Counter(it.request.path for it in exchanges if not it.is_admitted)
    print(f"| {case} | {seconds} | {elections} | {len(exchanges):,} | {failed[PATHS[0]]} | {failed[PATHS[1]]} |", flush=True)


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--binary", type=lambda path: pathlib.Path(path).resolve(), required=True)
    parser.add_argument("--seconds", type=int, default=900, help="for each case; the tokens last an hour")
    parser.add_argument("--cases", nargs="+", choices=CASES, default=CASES, help="`flooded` needs wrk")
    options = parser.parse_args()
    print("| case | seconds | elections | requests | failed without quotas | failed with quotas |\n" + 6 * "|---" + "|")
    for name in options.cases:
        measure(options.binary, name, options.seconds)
