"""CPU time per request of 1,000 tenants that each send one every 2 s, as a ratio to nginx with a rate limit in Redis.

    python3 tests/bench/cpu_at_low_rate.py target/dist/quorumgate [OTHER_BINARY...]

Each build runs as three nodes, of which one gets the load. The CPU time of all three counts, and so does that of Redis. Only quorumgate
verifies the tokens. Needs redis-server, and nginx with Debian's libnginx-mod-http-lua and lua-nginx-redis.
"""

import argparse
import contextlib
import pathlib
import random
import statistics
import subprocess
import tempfile
import time

from cpu_per_request import Proxy
from workloads import configuration, has_calendar_quotas, nginx

from cluster import Connection, cluster, free_ports, token, until

TENANTS = 1000
REQUESTS_PER_S = 500
# A fixed window of 100 requests per second, with one round trip per request.
RATE_LIMIT = """
local redis = require("nginx.redis"):new()
assert(redis:connect("127.0.0.1", PORT))
local script = "local n = redis.call('incr', KEYS[1]) if n == 1 then redis.call('expire', KEYS[1], 1) end return n"
local count = assert(redis:eval(script, 1, string.sub(ngx.var.http_authorization, -16)))
redis:set_keepalive(600000, 64)
if count > 100 then ngx.exit(429) end
"""


def load(proxy, seconds):
    """Returns CPU µs per request."""
    tokens = [token(proxy.secret, number, int(time.time()) // 600 * 600) for number in range(TENANTS)]
    connection = Connection(proxy.http)
    before, due = proxy.cpu_ns(), time.monotonic()
    for number in range(seconds * REQUESTS_PER_S):
        due += random.expovariate(REQUESTS_PER_S)
        time.sleep(max(0, due - time.monotonic()))
        connection.send(number, tokens[number % TENANTS], b"/small")
        if not (head := connection.wait()).startswith(b"HTTP/1.1 200"):
            raise RuntimeError(f"{proxy.name}: {head!r}")
    return (proxy.cpu_ns() - before) / (seconds * REQUESTS_PER_S) / 1000


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("binaries", type=pathlib.Path, nargs="+")
    parser.add_argument("--rounds", type=int, default=7)
    parser.add_argument("--seconds", type=int, default=4)
    options = parser.parse_args()
    # Above the ports that the nodes take.
    upstream, http, redis_port = free_ports(20 * len(options.binaries) + 3)[-3:]
    with contextlib.ExitStack() as stack:
        folder = pathlib.Path(stack.enter_context(tempfile.TemporaryDirectory()))
        stack.enter_context(nginx(folder / "upstream", f"listen 127.0.0.1:{upstream};"))
        redis = subprocess.Popen(["redis-server", "--bind", "127.0.0.1", "--port", str(redis_port), "--save", ""], stdout=subprocess.DEVNULL)
        stack.callback(redis.kill)
        script = RATE_LIMIT.replace("PORT", str(redis_port))
        reference = stack.enter_context(nginx(folder / "proxy", f"listen 127.0.0.1:{http};", upstream, script))
        until("Redis", lambda: Connection(redis_port))
        proxies = [Proxy("nginx with Redis", [reference.pid, redis.pid], http, None, b"unused")]
        for binary in options.binaries:
            text = configuration(upstream, has_calendar_quotas(binary.resolve()))
            nodes, secret = stack.enter_context(cluster(binary.resolve(), text, workers=1))
            proxies.append(Proxy(str(binary), [node.process.pid for node in nodes], nodes[-1].http, None, secret))
        # The first round fills the token caches.
        rounds = [[load(proxy, options.seconds) for proxy in proxies] for _ in range(1 + options.rounds)][1:]
    for index, proxy in enumerate(proxies):
        ratios = [results[index] / results[0] for results in rounds]
        cpu_us = statistics.median(results[index] for results in rounds)
        print(f"{proxy.name:24} {cpu_us:6.1f} µs   ratio {statistics.median(ratios):.3f} ({min(ratios):.2f}-{max(ratios):.2f})")


if __name__ == "__main__":
    main()
