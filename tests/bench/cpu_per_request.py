"""CPU time per request of one or more builds, as a ratio to nginx.

    python3 tests/bench/cpu_per_request.py target/dist/quorumgate [OTHER_BINARY...]

Each build runs as three nodes, of which one gets the load; the CPU time of all three counts. The proxies run on one core, and the
load generator and the upstream on another. Runs are interleaved, and each figure is the median of the ratios within a round.
With several --workers, nothing is pinned to a core. With --simultaneous, the runs of a round share the cores, so that a noisy host
slows them alike; their latency then means nothing. Needs two cores, nginx, wrk and h2load.

Each workload gets new processes and a warm-up. `1000-tenants-cold` gets new processes for each round, and no warm-up.
nginx does the same work as quorumgate in the TLS, access log, cache and 1 MB workloads; workloads.py has its settings.
It checks no credential and no limit, except in `readme`: there it calls Redis (see redis_peer.py), which shares its core and counts too.
"""

import argparse
import concurrent.futures
import contextlib
import dataclasses
import itertools
import os
import pathlib
import re
import statistics
import subprocess
import tempfile
import time
from collections.abc import Iterator

import full_handshakes
from ideal_bucket import Limit
from redis_peer import nginx_with_redis
from workloads import (
    RATE_LIMIT,
    WORKLOADS,
    Workload,
    configuration,
    create_api_keys,
    https_settings,
    nginx,
)

from cluster import cluster, free_ports, run, until

# Idle time before a cold run, so that it does not measure the bootstrap of the cluster.
SETTLE_S = 2
ROTATE = """
local requests, index = {}, 0
local body = string.rep("x", BODY_BYTES)
for request in io.open("FILE"):read("*a"):gmatch(".-\\r\\n\\r\\n") do requests[#requests + 1] = request .. body end
index = math.floor(START * #requests)
function request() index = index % #requests + 1; return requests[index] end
"""


@dataclasses.dataclass
class Proxy:
    name: str
    pids: list
    http: int
    https: int
    secret: bytes
    log_folder: pathlib.Path | None = None

    def cpu_ns(self):
        # The clock that `clock_getcpuclockid` returns on Linux. It includes threads that have exited.
        return sum(time.clock_gettime_ns(~pid << 3 | 2) for pid in self.pids)

    def access_logs(self) -> list[pathlib.Path]:
        return list(self.log_folder.glob("access*.log"))

    def user_and_kernel_ticks(self):
        """Sampled by the kernel, so only their proportion is useful."""
        stats = [pathlib.Path(f"/proc/{pid}/stat").read_text().rsplit(")", 1)[1].split() for pid in self.pids]
        return [sum(int(fields[index]) for fields in stats) for index in (11, 12)]


@dataclasses.dataclass(frozen=True)
class Variant:
    name: str
    binary: pathlib.Path
    routes: int
    workers: int


# The name of a workload, and what serves it. None stands for nginx.
Case = tuple[str, Variant | None]


@dataclasses.dataclass
class Result:
    cpu_us: float
    p99_ms: float | None
    kernel_fraction: float


@dataclasses.dataclass
class Testbed:
    """What all proxies have in common."""

    pki: pathlib.Path
    upstream: int
    proxy_cores: list[int]
    load_cores: list[int]

    @contextlib.contextmanager
    def reference(self, folder: pathlib.Path, workload: Workload) -> Iterator[Proxy]:
        if workload.api_keys:
            with nginx_with_redis(folder, self.upstream, Limit(RATE_LIMIT), workload.tenants) as (pids, http):
                yield Proxy("nginx", pids, http, 0, b"unused")
            return

        http, https = free_ports(2)
        listen = f"listen 127.0.0.1:{http}; listen 127.0.0.1:{https} ssl http2; ssl_protocols TLSv1.3;"
        listen += f"ssl_certificate {self.pki}/localhost.pem; ssl_certificate_key {self.pki}/localhost.key;"
        with nginx(folder / "nginx", listen, self.upstream) as process:
            yield Proxy("nginx", [process.pid], http, https, b"unused", folder / "nginx")

    @contextlib.contextmanager
    def gateway(self, folder: pathlib.Path, variant: Variant, workload: Workload) -> Iterator[Proxy]:
        # Above the ports that the nodes take.
        https = free_ports(10)[-1]
        settings = https_settings(https, self.pki)
        if workload.access_log:
            settings += f"access_log: {{file: {folder}/access.log}}"
        text = configuration(self.upstream, variant.routes, is_cached=workload.is_cached)
        with cluster(variant.binary, text, last_node_settings=settings, workers=variant.workers) as (nodes, secret):
            if workload.api_keys:
                create_api_keys(nodes[0].admin, workload.tenants)
            yield Proxy(variant.name, [node.process.pid for node in nodes], nodes[-1].http, https, secret, folder)

    @contextlib.contextmanager
    def start(self, cases: list[Case], may_share: bool) -> Iterator[list[tuple[Proxy, Workload, pathlib.Path]]]:
        """Yields the proxy, the workload and the file of requests for each case."""
        with contextlib.ExitStack() as stack:
            # Child processes inherit the affinity.
            os.sched_setaffinity(0, self.proxy_cores)
            runs = []
            proxies = {}
            for name, variant in cases:
                workload = WORKLOADS[name]
                folder = pathlib.Path(stack.enter_context(tempfile.TemporaryDirectory()))
                # With --against, one cluster serves both workloads if it can: two processes of one build differ by a few percent.
                key = (variant, workload.access_log, workload.api_keys)
                if not (may_share and key in proxies):
                    starting = self.gateway(folder, variant, workload) if variant else self.reference(folder, workload)
                    proxies[key] = stack.enter_context(starting)
                (folder / "requests").write_bytes(b"".join(workload.requests(proxies[key].secret)))
                runs.append((proxies[key], workload, folder / "requests"))

            os.sched_setaffinity(0, self.load_cores)
            yield runs


def send(proxy: Proxy, workload: Workload, requests_file: pathlib.Path, seconds: int, start: float) -> tuple[int, float | None]:
    """Returns the number of responses, and the p99 latency in ms if the tool reports it. `start`: where in the tenants to begin, 0 to 1."""
    if workload.full_handshake:
        latencies = full_handshakes.send(proxy.https, requests_file.read_bytes(), workload.connections, seconds)
        return len(latencies), 1000 * statistics.quantiles(latencies, n=100)[-1]

    script = requests_file.with_suffix(".lua")
    script.write_text(ROTATE.replace("START", str(start)).replace("BODY_BYTES", str(workload.request_bytes)).replace("FILE", str(requests_file)))
    command = ["wrk", "-t1", f"-c{workload.connections}", f"-d{seconds}", "--latency", "-s", script, f"http://127.0.0.1:{proxy.http}"]
    if workload.http2_over_tls:
        command = ["h2load", f"-c{workload.connections // 8}", "-m8", f"-D{seconds}", f"https://127.0.0.1:{proxy.https}{workload.path}"]
    report = subprocess.run(command, capture_output=True, text=True, check=True).stdout
    if re.search(r"Non-2xx|\b[1-9]\d* [45]xx|Socket errors:.*(connect|read|write) [1-9]", report):
        raise RuntimeError(f"requests to {proxy.name} failed:\n{report}")

    requests = int(re.search(r"(\d+) (?:requests in|succeeded)", report)[1])
    if not requests:
        raise RuntimeError(f"{proxy.name} completed no request in {seconds} s:\n{report}")
    p99 = re.search(r"99%\s+([\d.]+)(us|ms|s)", report)
    return requests, p99 and float(p99[1]) * {"us": 0.001, "ms": 1, "s": 1000}[p99[2]]


def load(proxy: Proxy, workload: Workload, requests_file: pathlib.Path, seconds: int, start: float) -> Result:
    """Measures one run of `send`."""
    if workload.lead_in_s and proxy.name != "nginx":
        send(proxy, workload, requests_file, workload.lead_in_s, start)
    if workload.access_log:
        for log in proxy.access_logs():
            os.truncate(log, 0)

    ticks_before = proxy.user_and_kernel_ticks()
    before_ns = proxy.cpu_ns()
    requests, p99_ms = send(proxy, workload, requests_file, seconds, start)
    used_ns = proxy.cpu_ns() - before_ns
    user, kernel = (new - old for new, old in zip(proxy.user_and_kernel_ticks(), ticks_before, strict=True))

    if workload.access_log:
        until(f"{requests} log lines of {proxy.name}", lambda: sum(log.read_bytes().count(b"\n") for log in proxy.access_logs()) >= requests)
    return Result(used_ns / requests / 1000, p99_ms, kernel / max(1, user + kernel))


def warm_up(proxy: Proxy, workload: Workload, requests_file: pathlib.Path) -> None:
    # A node records its first few thousand requests for `explain`, which is more than a slow workload sends in a second.
    if proxy.name != "nginx":
        plain_file = requests_file.with_name("plain")
        plain_file.write_bytes(b"".join(WORKLOADS["plain"].requests(proxy.secret)))
        send(proxy, WORKLOADS["plain"], plain_file, 1, 0)
    load(proxy, workload, requests_file, max(1, workload.tenants // 10_000), 0)


def measure(cases: list[Case], testbed: Testbed, options: argparse.Namespace) -> Iterator[list[Result]]:
    """Yields the results of each round."""
    is_cold = any(WORKLOADS[name].is_cold for name, _ in cases)
    may_share = bool(options.against) and not options.simultaneous and not is_cold
    with contextlib.ExitStack() as stack, concurrent.futures.ThreadPoolExecutor(len(cases) if options.simultaneous else 1) as pool:
        for number in range(options.rounds):
            if number == 0 or is_cold:
                stack.close()
                runs = stack.enter_context(testbed.start(cases, may_share))
                for proxy, workload, file in runs:
                    if not workload.is_cold:
                        warm_up(proxy, workload, file)
            if is_cold:
                time.sleep(SETTLE_S)

            started = [pool.submit(load, *one, options.seconds, number / options.rounds) for one in runs]
            yield [one.result() for one in started]


def compare(cases: list[Case], rounds: list[list[Result]]) -> None:
    """Prints a line per case. The ratios are to the first."""
    columns = list(zip(*rounds, strict=True))
    for (name, variant), results in zip(cases, columns, strict=True):
        ratios = [result.cpu_us / first.cpu_us for result, first in zip(results, columns[0], strict=True)]
        cpu_us = statistics.median(result.cpu_us for result in results)
        kernel_us = cpu_us * statistics.mean(result.kernel_fraction for result in results)
        p99 = "" if WORKLOADS[name].http2_over_tls else f"   p99 {statistics.median(result.p99_ms for result in results):.1f} ms"
        ratio = f"ratio {statistics.median(ratios):.3f} ({min(ratios):.2f}-{max(ratios):.2f})"
        reference = "nginx with Redis" if WORKLOADS[name].api_keys else "nginx"
        print(f"{name:22} {variant.name if variant else reference:24} {cpu_us:6.1f} µs ({kernel_us:4.1f} in the kernel)   {ratio}{p99}", flush=True)


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("binaries", type=pathlib.Path, nargs="+")
    parser.add_argument("--workloads", nargs="+", choices=WORKLOADS, default=list(WORKLOADS))
    parser.add_argument("--against", choices=WORKLOADS, help="compare with this workload of the first variant, instead of with nginx")
    parser.add_argument("--simultaneous", action="store_true")
    parser.add_argument("--rounds", type=int, default=7)
    parser.add_argument("--seconds", type=int, default=3)
    parser.add_argument("--routes", type=int, nargs="+", default=[0], help="add routes that no request matches, up to this total")
    parser.add_argument("--workers", type=int, nargs="+", default=[1], help="worker threads per node")
    options = parser.parse_args()
    cores = sorted(os.sched_getaffinity(0))[:2]
    load_cores, proxy_cores = (cores, cores) if max(options.workers) > 1 else (cores[:1], cores[1:])
    variants = []
    for binary, routes, workers in itertools.product(options.binaries, options.routes, options.workers):
        name = f"{binary} --routes {routes} --workers {workers}" if len(options.routes + options.workers) > 2 else str(binary)
        variants.append(Variant(name, binary.resolve(), routes, workers))

    with contextlib.ExitStack() as stack:
        folder = pathlib.Path(stack.enter_context(tempfile.TemporaryDirectory()))
        run([variants[0].binary, "pki", "--out", folder, "localhost"])
        [upstream] = free_ports(1)
        os.sched_setaffinity(0, load_cores)
        stack.enter_context(nginx(folder / "upstream", f"listen 127.0.0.1:{upstream};"))
        testbed = Testbed(folder, upstream, proxy_cores, load_cores)

        for name in options.workloads:
            cases = [(options.against, variants[0]) if options.against else (name, None)]
            cases += [(name, variant) for variant in variants]
            compare(cases, list(measure(cases, testbed, options)))


if __name__ == "__main__":
    main()
