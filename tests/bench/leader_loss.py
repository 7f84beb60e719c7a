"""What tenants below their limits notice when the leader is killed, stands still, or is cut off.

    unshare --net python3 tests/bench/leader_loss.py --binary target/release/quorumgate

Three nodes get the load of `quorumgate demo --strict`, and that of 50 calm tenants who use 70 % of their limits. As behind a load balancer, a
node gets no requests from its fault until it is ready again. What was under way to it is counted apart.

Needs root, `ip` and `nft`. Everything is on the loopback of a network namespace of its own, and ends with this process.
"""

import argparse
import asyncio
import collections
import contextlib
import itertools
import pathlib
import random
import re
import signal
import statistics
import sys
import time

from cluster import NODES, cluster, run, tenant, token, until

Tenant = collections.namedtuple("Tenant", "limit per_s node_of is_calm", defaults=[lambda number: number, False])
Answer = collections.namedtuple("Answer", "who node status sent came")

DEMO = [
    Tenant("100/s", 300),
    Tenant("100/s", 200, lambda number: {9: 1, 19: 2}.get(number % 20, 0)),
    Tenant("60/s", 90, lambda number: number // 15),
    Tenant("{rate: 50/s, burst: 250}", 50),
    Tenant("{rate: 100/s, burst: 300}", 30, is_calm=True),
    Tenant("5/min", 2),
]
# Both small and large limits.
CALM = 40 * [Tenant("10/s", 7, is_calm=True)] + 10 * [Tenant("100/s", 70, is_calm=True)]
TENANTS = DEMO + CALM
GATEWAY = """
upstreams: {}
issuers:
  dev: {issuer: quorumgate-dev, audiences: [quorumgate], keys: [{kid: dev, algorithm: HS256, secret: {file: dev.secret}}]}
quotas: {per-tenant: {key: tenant, limit: 1/s}}
routes:
  - {name: all, match: {path: /}, respond: {status: 200, body: ok}, access: {issuers: [dev]}, quotas: [per-tenant]}
tenants:
""" + "".join(f"  {tenant(number)}: {{limits: {{per-tenant: {it.limit}}}}}\n" for number, it in enumerate(TENANTS))
# Not always the same: how soon connections are made again depends on the moment at which a fault ends.
FAULT_S = 1.5, 3
# With the fault, longer than the leases of a killed node last.
REST_S = 5


@contextlib.contextmanager
def killed(node, _nodes):
    node.process.kill()
    yield
    node.process.wait()
    node.start()


@contextlib.contextmanager
def paused(node, _nodes):
    node.process.send_signal(signal.SIGSTOP)
    try:
        yield
    finally:
        node.process.send_signal(signal.SIGCONT)


@contextlib.contextmanager
def isolated(node, nodes):
    ports = ", ".join(str(it.peer) for it in nodes)
    matches = [f"tcp dport {node.peer}", f"tcp sport {node.peer}", f"meta skgid {node.group} tcp dport {{ {ports} }}"]
    rules = "".join(f"{match} drop; " for match in matches)
    run(["nft", f"table ip cut {{ chain out {{ type filter hook output priority 0; {rules}}}; }}"])
    yield
    run(["nft", "delete table ip cut"])


class Load:
    """Sends requests on time, however long earlier ones take."""

    def __init__(self, nodes):
        self.ready, self.answers, self.idle = nodes, [], collections.defaultdict(list)

    async def send_all(self, who, token):
        begun = time.monotonic() + random.random()
        async with asyncio.TaskGroup() as requests:
            for number in itertools.count():
                await asyncio.sleep(begun + number / who.per_s - time.monotonic())
                requests.create_task(self.send(who, number, token))

    async def send(self, who, number, token):
        node = self.ready[who.node_of(number) % len(self.ready)]
        sent, idle = time.monotonic(), self.idle[node.process.pid]
        try:
            reader, writer = idle.pop() if idle else await asyncio.open_connection("127.0.0.1", node.http)
            # The node closes connections that were idle for long.
            if reader.at_eof():
                writer.close()
                return await self.send(who, number, token)
            writer.write(b"GET / HTTP/1.1\r\nhost: a\r\nauthorization: Bearer " + token + b"\r\n\r\n")
            head = await reader.readuntil(b"\r\n\r\n")
            body = await reader.readexactly(int(re.search(rb"content-length: (\d+)", head)[1]))
            idle.append((reader, writer))
            status = b" ".join([head.split()[1], *re.findall(rb"problem:([\w-]+)", body)]).decode()
        except (OSError, EOFError):
            status = "lost"
        self.answers.append(Answer(who, node, status, sent, time.monotonic()))


def leader_of(nodes):
    """By the metrics, since a node's status waits for members that are silent."""
    return next((node for node in nodes if "quorumgate_raft_is_leader 1\n" in node.ask("/metrics")), None)


async def lose_leader(nodes, load, fault):
    """Seconds until another node leads, the calm tenants' answers, and apart from them those that were under way to the leader."""
    leader = await asyncio.to_thread(until, "a leader", lambda: leader_of(nodes))
    load.ready, load.answers = [node for node in nodes if node is not leader], []
    with fault(leader, nodes):
        begun = time.monotonic()
        await asyncio.to_thread(until, "a successor", lambda: leader_of(load.ready), every_s=0.005)
        took_s = time.monotonic() - begun
        await asyncio.sleep(random.uniform(*FAULT_S) - took_s)
    await asyncio.to_thread(until, "the old leader", leader.is_ready)
    load.ready = nodes
    await asyncio.sleep(REST_S)
    calm = [answer for answer in load.answers if answer.who.is_calm]
    if back := [it for it in calm if it.node is leader and it.sent > begun and it.status != "200"]:
        print(f"the old leader, ready again, refused {len(back)} from {back[0].came - begun:.2f} to {back[-1].came - begun:.2f} s", file=sys.stderr)
    is_hit = lambda answer: answer.node is leader and answer.sent < begun
    return took_s, list(itertools.filterfalse(is_hit, calm)), list(filter(is_hit, calm))


def refusals(answers):
    counts = collections.Counter(f"{it.status} at {it.who.limit}" for it in answers if it.status != "200")
    return f"{counts.total()} of {len(answers)}" + "".join(f"; {count} × {what}" for what, count in counts.items())


async def measure(nodes, secret, options):
    load, now = Load(nodes), int(time.time())
    senders = [asyncio.create_task(load.send_all(who, token(secret, number, now))) for number, who in enumerate(TENANTS)]
    await asyncio.sleep(REST_S)
    print("| leader | successor: median, longest | calm requests not served | their longest wait | not served of those under way to it |")
    print("|---|---|---|---|---|")
    for fault, times in (killed, options.kills), (paused, options.pauses), (isolated, options.isolations):
        if times:
            took_s, answers, hit = zip(*[await lose_leader(nodes, load, fault) for _ in range(times)])
            answers, hit = sum(answers, []), sum(hit, [])
            successor = f"{1000 * statistics.median(took_s):.0f} ms, {1000 * max(took_s):.0f} ms"
            wait_ms = 1000 * max(it.came - it.sent for it in answers)
            print(f"| {times} × {fault.__name__} | {successor} | {refusals(answers)} | {wait_ms:.0f} ms | {refusals(hit)} |", flush=True)
    for sender in senders:
        sender.cancel()


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--binary", type=pathlib.Path, required=True)
    for name, times in ("--kills", 20), ("--pauses", 10), ("--isolations", 10):
        parser.add_argument(name, type=int, default=times)
    options = parser.parse_args()
    if pathlib.Path("/proc/net/fib_trie").read_text().count("LOCAL"):
        parser.error("found a network that is in use, wanted a new one for the packet filter: start this with `unshare --net`")
    run(["ip", "link", "set", "lo", "up"])
    with cluster(options.binary.resolve(), GATEWAY, groups=range(60_000, 60_000 + NODES)) as (nodes, secret):
        asyncio.run(measure(nodes, secret, options))


if __name__ == "__main__":
    main()
