"""What three nodes without traffic cost: wake-ups, peer requests and CPU time. Prints a Markdown table.

    python3 tests/bench/idle_cluster.py target/release/quorumgate

The nodes have one worker each, a rate limit and a monthly quota. A wake-up is a voluntary context switch of any thread. Peer requests are the
TCP segments with data that callers send to the peer ports, so they include pings. Needs `ss` from iproute2.
"""

import argparse
import dataclasses
import pathlib
import re
import subprocess
import time

from members import CONFIGURATION

from cluster import PATIENCE_S, Node, cluster

SETTLE_S = 5


@dataclasses.dataclass(frozen=True)
class Counters:
    # By thread ID, because a thread that exits takes its counts with it.
    wake_ups: dict[str, int]
    cpu_ns: dict[str, int]
    peer_requests: int


def total(pattern: str, text: str) -> int:
    return sum(int(number) for number in re.findall(pattern, text))


def read_counters(nodes: list[Node]) -> Counters:
    threads = [thread for node in nodes for thread in pathlib.Path(f"/proc/{node.process.pid}/task").iterdir()]
    ports = " or ".join(f"dport = :{node.peer}" for node in nodes)
    sockets = subprocess.run(["ss", "-Htin", f"( {ports} )"], check=True, capture_output=True, text=True, timeout=PATIENCE_S).stdout
    return Counters(
        wake_ups={it.name: total(r"\nvoluntary_ctxt_switches:\s+(\d+)", (it / "status").read_text()) for it in threads},
        cpu_ns={it.name: int((it / "schedstat").read_text().split()[0]) for it in threads},
        peer_requests=total(r"data_segs_out:(\d+)", sockets),
    )


def growth(before: dict[str, int], after: dict[str, int]) -> int:
    return sum(count - before.get(thread, 0) for thread, count in after.items())


def measure(binary: pathlib.Path, seconds: float) -> str:
    """One row of the table."""
    with cluster(binary, CONFIGURATION, workers=1) as (nodes, _):
        time.sleep(SETTLE_S)
        before = read_counters(nodes)
        time.sleep(seconds)
        after = read_counters(nodes)

    wake_ups = growth(before.wake_ups, after.wake_ups) / seconds
    peer_requests = (after.peer_requests - before.peer_requests) / seconds
    cpu_ms = growth(before.cpu_ns, after.cpu_ns) / 1e6 / seconds
    return f"| {binary} | {wake_ups:.0f} | {peer_requests:.0f} | {cpu_ms:.1f} ms |"


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("binaries", nargs="+", type=lambda path: pathlib.Path(path).resolve())
    parser.add_argument("--seconds", type=float, default=15, help="the measured time of each binary (default: %(default)s)")
    options = parser.parse_args()

    print("| binary | wake-ups per second | peer requests per second | CPU time per second |\n|---|---|---|---|")
    for binary in options.binaries:
        print(measure(binary, options.seconds), flush=True)


if __name__ == "__main__":
    main()
