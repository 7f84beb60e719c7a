"""CPU time per request of 1,000 tenants that each send one every 2 s, as a ratio to nginx with a rate limit in Redis.

    python3 tests/bench/cpu_at_low_rate.py target/dist/quorumgate [OTHER_BINARY...] --limits 100/s 100/min 5000/h

Each build runs as three nodes, of which one gets the load. The CPU time of all three counts, and so does that of Redis. Only quorumgate
verifies the tokens. Needs redis-server, and nginx with Debian's libnginx-mod-http-lua and lua-nginx-redis.
"""

import argparse
import contextlib
import dataclasses
import itertools
import pathlib
import statistics
import subprocess
import tempfile
from collections.abc import Iterator

from cpu_per_request import Proxy
from ideal_bucket import Limit
from limited_cluster import authorizations, limited_cluster
from open_loop import Client, Request, random_times
from workloads import nginx

from cluster import Connection, free_ports, until

TENANTS = 1000
REQUESTS_PER_S = 500
# Long enough for a request of every tenant, which fills the token caches.
WARM_UP_S = 2.5
# Nodes report tokens up to a second after they spend them. After this much load, a round pays for as many reports as it leaves behind.
LEAD_IN_S = 1
# A fixed window, with one round trip per request.
RATE_LIMIT = """
local redis = require("nginx.redis"):new()
assert(redis:connect("127.0.0.1", {port}))
local script = "local n = redis.call('incr', KEYS[1]) if n == 1 then redis.call('expire', KEYS[1], {limit.period_s}) end return n"
local count = assert(redis:eval(script, 1, string.sub(ngx.var.http_authorization, -16)))
redis:set_keepalive(600000, 64)
if count > {limit.burst} then ngx.exit(429) end
"""


@dataclasses.dataclass(frozen=True)
class Cost:
    name: str
    # The median of the rounds.
    cpu_us: float
    # To nginx with Redis, in each round.
    ratios: list[float]

    def ratio(self) -> str:
        return f"{statistics.median(self.ratios):.2f} ({min(self.ratios):.2f}-{max(self.ratios):.2f})"


class Load:
    def __init__(self, proxy: Proxy, client: Client) -> None:
        self.proxy = proxy
        self.client = client
        self.keys = itertools.cycle(authorizations(proxy.secret, TENANTS))

    def send(self, seconds: float) -> int:
        """Returns the number of requests."""
        exchanges = self.client.run(Request(due_s, self.proxy.http, "/", next(self.keys)) for due_s in random_times(REQUESTS_PER_S, seconds))
        if statuses := {exchange.status for exchange in exchanges if not exchange.is_admitted}:
            raise RuntimeError(f"{self.proxy.name} did not admit every request: {statuses}")
        return len(exchanges)

    def cpu_us_per_request(self, seconds: float) -> float:
        self.send(LEAD_IN_S)
        before_ns = self.proxy.cpu_ns()
        count = self.send(seconds)
        return (self.proxy.cpu_ns() - before_ns) / count / 1000


@contextlib.contextmanager
def nginx_with_redis(folder: pathlib.Path, upstream_port: int, limit: Limit) -> Iterator[Proxy]:
    http, port = free_ports(2)
    command = ["redis-server", "--bind", "127.0.0.1", "--port", str(port), "--save", ""]
    with subprocess.Popen(command, cwd=folder, stdout=subprocess.DEVNULL) as redis:
        try:
            until("Redis", lambda: Connection(port))
            with nginx(folder / "proxy", f"listen 127.0.0.1:{http};", upstream_port, RATE_LIMIT.format(port=port, limit=limit)) as proxy:
                yield Proxy("nginx with Redis", [proxy.pid, redis.pid], http, 0, b"unused")
        finally:
            redis.kill()


def compare_with_redis(binaries: list[pathlib.Path], limit: Limit, rounds: int, seconds: float) -> list[Cost]:
    """The cost of nginx with Redis, and then of each binary, from interleaved rounds."""
    with contextlib.ExitStack() as stack:
        folder = pathlib.Path(stack.enter_context(tempfile.TemporaryDirectory()))
        [upstream] = free_ports(1)
        stack.enter_context(nginx(folder / "upstream", f"listen 127.0.0.1:{upstream};"))
        proxies = [stack.enter_context(nginx_with_redis(folder, upstream, limit))]
        for binary in binaries:
            proxies.append(stack.enter_context(limited_cluster(binary.resolve(), 3, limit, upstream_port=upstream)).proxy)

        client = stack.enter_context(contextlib.closing(Client()))
        loads = [Load(proxy, client) for proxy in proxies]
        for load in loads:
            load.send(WARM_UP_S - LEAD_IN_S)
        results = [[load.cpu_us_per_request(seconds) for load in loads] for _ in range(rounds)]

    return [
        Cost(proxy.name, statistics.median(result[index] for result in results), [result[index] / result[0] for result in results])
        for index, proxy in enumerate(proxies)
    ]


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("binaries", type=pathlib.Path, nargs="+")
    parser.add_argument("--limits", type=Limit, nargs="+", default=[Limit("100/s")], help="per tenant, above 30/min (default: 100/s)")
    parser.add_argument("--rounds", type=int, default=7)
    parser.add_argument("--seconds", type=float, default=4)
    options = parser.parse_args()

    for limit in options.limits:
        for cost in compare_with_redis(options.binaries, limit, options.rounds, options.seconds):
            print(f"{limit!s:8} {cost.name:24} {cost.cpu_us:6.1f} µs   ratio {cost.ratio()}", flush=True)


if __name__ == "__main__":
    main()
