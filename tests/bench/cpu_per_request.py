"""CPU time per request of one or more builds, as a ratio to plain proxying by nginx.

    python3 tests/bench/cpu_per_request.py target/dist/quorumgate [OTHER_BINARY...]

Each build runs as three nodes, of which one gets the load; the CPU time of all three counts. The proxies run on one core, and the
load generator and the upstream on another. Runs are interleaved, and each figure is the median of the ratios within a round.
With several --workers, nothing is pinned to a core. With --simultaneous, the runs of a round share the cores, so that a noisy host
slows them alike; their latency then means nothing. Needs two cores, nginx, wrk and h2load.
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

from workloads import WORKLOADS, configuration, has_calendar_quotas, nginx

from cluster import cluster, free_ports, run

CONNECTIONS = 64
ROTATE = """
local requests, index = {}, 0
for request in io.open("FILE"):read("*a"):gmatch(".-\\r\\n\\r\\n") do requests[#requests + 1] = request end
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
    has_monthly: bool = True

    def cpu_ns(self):
        threads = (thread for pid in self.pids for thread in pathlib.Path(f"/proc/{pid}/task").iterdir())
        return sum(int((thread / "schedstat").read_text().split()[0]) for thread in threads)

    def user_and_kernel_ticks(self):
        """Sampled by the kernel, so only their proportion is useful."""
        stats = [pathlib.Path(f"/proc/{pid}/stat").read_text().rsplit(")", 1)[1].split() for pid in self.pids]
        return [sum(int(fields[index]) for fields in stats) for index in (11, 12)]


def load(proxy, workload, requests_file, seconds, start):
    """Returns CPU µs per request, and the p99 latency in ms if the tool reports it. `start`: where in the tenants to begin, 0 to 1."""
    script = requests_file.with_suffix(".lua")
    script.write_text(ROTATE.replace("FILE", str(requests_file)).replace("START", str(start)))
    command = ["wrk", "-t1", f"-c{CONNECTIONS}", f"-d{seconds}", "--latency", "-s", script, f"http://127.0.0.1:{proxy.http}"]
    if workload.http2_over_tls:
        command = ["h2load", "-c8", f"-m{CONNECTIONS // 8}", f"-D{seconds}", f"https://127.0.0.1:{proxy.https}{workload.path}"]
    if workload.lead_in_s and proxy.name != "nginx":
        load(proxy, dataclasses.replace(workload, lead_in_s=0), requests_file, workload.lead_in_s, start)
    before = proxy.cpu_ns()
    report = subprocess.run(command, capture_output=True, text=True, check=True).stdout
    used_ns = proxy.cpu_ns() - before
    if re.search(r"Non-2xx|\b[1-9]\d* [45]xx", report):
        raise RuntimeError(f"{proxy.name} rejected requests:\n{report}")
    requests = int(re.search(r"(\d+) (?:requests in|succeeded)", report)[1])
    p99 = re.search(r"99%\s+([\d.]+)(us|ms|s)", report)
    return used_ns / requests / 1000, p99 and float(p99[1]) * {"us": 0.001, "ms": 1, "s": 1000}[p99[2]]


def compare(cases, folder, options):
    """Each case is the name of a workload and a proxy. The ratios are to the first."""
    runs = [(proxy, WORKLOADS[name], folder / f"requests-{number}") for number, (name, proxy) in enumerate(cases)]
    for proxy, workload, file in runs:
        file.write_bytes(b"".join(workload.requests(proxy.secret)))
        load(proxy, workload, file, max(1, workload.tenants // 10_000), 0)
    rounds = []
    ticks_before = [proxy.user_and_kernel_ticks() for _, proxy in cases]
    with concurrent.futures.ThreadPoolExecutor(len(runs) if options.simultaneous else 1) as pool:
        for number in range(options.rounds):
            started = [pool.submit(load, *one, options.seconds, number / options.rounds) for one in runs]
            rounds.append([one.result() for one in started])
    for index, (name, proxy) in enumerate(cases):
        ratios = [results[index][0] / results[0][0] for results in rounds]
        cpu_us = statistics.median(results[index][0] for results in rounds)
        p99 = "" if WORKLOADS[name].http2_over_tls else f"   p99 {statistics.median(results[index][1] for results in rounds):.1f} ms"
        spread = f"{min(ratios):.2f}-{max(ratios):.2f}"
        user, kernel = (new - old for new, old in zip(proxy.user_and_kernel_ticks(), ticks_before[index], strict=True))
        cpu = f"{cpu_us:6.1f} µs ({cpu_us * kernel / (user + kernel):4.1f} in the kernel)"
        print(f"{name:22} {proxy.name:24} {cpu}   ratio {statistics.median(ratios):.3f} ({spread}){p99}", flush=True)


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("binaries", type=pathlib.Path, nargs="+")
    parser.add_argument("--workloads", nargs="+", choices=WORKLOADS, default=list(WORKLOADS))
    parser.add_argument("--against", choices=WORKLOADS, help="compare with this workload of the first variant, instead of with nginx")
    parser.add_argument("--simultaneous", action="store_true")
    parser.add_argument("--rounds", type=int, default=7)
    parser.add_argument("--seconds", type=int, default=2)
    parser.add_argument("--routes", type=int, nargs="+", default=[0], help="add routes that no request matches, up to this total")
    parser.add_argument("--workers", type=int, nargs="+", default=[1], help="worker threads per node")
    options = parser.parse_args()
    cores = sorted(os.sched_getaffinity(0))[:2]
    load_cores, proxy_cores = (cores, cores) if max(options.workers) > 1 else (cores[:1], cores[1:])
    variants = list(itertools.product(options.binaries, options.routes, options.workers))
    # One cluster serves both workloads if it can: two processes of one build differ by a few percent.
    if options.against and options.simultaneous:
        variants.insert(0, variants[0])
    # Above the ports that the nodes take.
    upstream, http, https = free_ports(20 * len(variants) + 3)[-3:]
    with contextlib.ExitStack() as stack:
        folder = pathlib.Path(stack.enter_context(tempfile.TemporaryDirectory()))
        run([options.binaries[0].resolve(), "pki", "--out", folder, "localhost"])
        certificate, key = folder / "localhost.pem", folder / "localhost.key"
        # Child processes inherit the affinity.
        os.sched_setaffinity(0, proxy_cores)
        listen = f"listen 127.0.0.1:{http}; listen 127.0.0.1:{https} ssl http2; ssl_certificate {certificate}; ssl_certificate_key {key};"
        reference = stack.enter_context(nginx(folder / "proxy", listen + " ssl_protocols TLSv1.3;", upstream))
        proxies = [Proxy("nginx", [reference.pid], http, https, b"unused")]
        for binary, routes, workers in variants:
            has_monthly = has_calendar_quotas(binary.resolve())
            tls_port = free_ports(10)[-1]
            tls = f'https: {{listen: "127.0.0.1:{tls_port}", certificates: [{{certificate: {certificate}, key: {key}}}]}}'
            text = configuration(upstream, has_monthly, routes)
            nodes, secret = stack.enter_context(cluster(binary.resolve(), text, last_node_settings=tls, workers=workers))
            name = f"{binary} --routes {routes} --workers {workers}" if len(options.routes + options.workers) > 2 else str(binary)
            proxies.append(Proxy(name, [node.process.pid for node in nodes], nodes[-1].http, tls_port, secret, has_monthly))
        os.sched_setaffinity(0, load_cores)
        stack.enter_context(nginx(folder / "upstream", f"listen 127.0.0.1:{upstream};"))
        for name in options.workloads:
            cases = [(name, proxy) for proxy in proxies if proxy.has_monthly or "monthly" not in name]
            if options.against:
                cases[: 2 if options.simultaneous else 1] = [(options.against, proxies[1])]
            compare(cases, folder, options)


if __name__ == "__main__":
    main()
