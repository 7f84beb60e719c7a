"""CPU time per request in the first seconds of 1,000 busy tenants under `300/s`, as a ratio to limits so high that they need no lease.

    python3 tests/bench/first_seconds.py target/release/quorumgate [OTHER_BINARY...]

The workloads are `1000-tenants-usual` and `1000-tenants` of cpu_per_request.py. Each round has a new cluster of three nodes, so that no tenant
has a rate share yet. One node gets the load, and the CPU time of all three counts. Needs two cores, nginx and wrk.
"""

import argparse
import dataclasses
import os
import pathlib
import statistics
import tempfile

from cpu_per_request import Proxy, load
from workloads import WORKLOADS, configuration, nginx

from cluster import cluster, free_ports, until

WARM_UP_S = 3


def cpu_us_per_request(proxy: Proxy, name: str, folder: pathlib.Path, seconds: int) -> float:
    workload = dataclasses.replace(WORKLOADS[name], lead_in_s=0)
    file = folder / "requests"
    file.write_bytes(b"".join(workload.requests(proxy.secret)))
    return load(proxy, workload, file, seconds, 0).cpu_us


def measure(binary: pathlib.Path, cores: list[int], seconds: int) -> tuple[float, float]:
    """CPU µs per request under the high limits, and under `300/s`."""
    # Above the ports that the nodes take.
    upstream = free_ports(20)[-1]
    # Child processes inherit the affinity.
    os.sched_setaffinity(0, cores[1:2])
    with tempfile.TemporaryDirectory() as name, cluster(binary.resolve(), configuration(upstream), workers=1) as (nodes, secret):
        folder = pathlib.Path(name)
        proxy = Proxy(str(binary), [node.process.pid for node in nodes], nodes[-1].http, 0, secret)
        until("a node that can get tokens", lambda: nodes[-1].ask("/readyz/tokens"))

        os.sched_setaffinity(0, cores[:1])
        with nginx(folder / "upstream", f"listen 127.0.0.1:{upstream};"):
            cpu_us_per_request(proxy, "1000-tenants", folder, WARM_UP_S)
            high_us = cpu_us_per_request(proxy, "1000-tenants", folder, seconds)
            return high_us, cpu_us_per_request(proxy, "1000-tenants-usual", folder, seconds)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("binaries", type=pathlib.Path, nargs="+")
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--seconds", type=int, default=3)
    options = parser.parse_args()

    cores = sorted(os.sched_getaffinity(0))
    rounds = [[measure(binary, cores, options.seconds) for binary in options.binaries] for _ in range(options.rounds)]

    print(f"| binary | limits that need no lease | first {options.seconds} s under `300/s` | ratio |\n|---|---|---|---|")
    for binary, results in zip(options.binaries, zip(*rounds, strict=True), strict=True):
        high_us, usual_us = (statistics.median(column) for column in zip(*results, strict=True))
        ratios = [usual / high for high, usual in results]
        print(f"| {binary} | {high_us:.1f} µs | {usual_us:.1f} µs | {statistics.median(ratios):.2f} ({min(ratios):.2f}-{max(ratios):.2f}) |")


if __name__ == "__main__":
    main()
