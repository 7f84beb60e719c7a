"""The leader's CPU time and log entries per second for 3, 10 and 30 members, and how long non-voters take to join and leave.

    python3 tests/bench/members.py --binary target/release/quorumgate

Up to five members are voters, and the others non-voters. Every size gets the same requests, each sent to a random member.
"""

import argparse
import contextlib
import pathlib
import random
import subprocess
import time
from collections.abc import Iterator

from cluster import PATIENCE_S, Connection, Node, cluster, free_ports, run, token, until

CONFIGURATION = """
upstreams: {}
issuers:
  dev: {issuer: quorumgate-dev, audiences: [quorumgate], keys: [{kid: dev, algorithm: HS256, secret: {file: dev.secret}}]}
quotas:
  per-second: {key: tenant, limit: 1000/s, burst: 2000}
  monthly: {key: tenant, limit: 100000000, period: month}
routes:
  - {name: all, match: {path: /}, respond: {status: 200, body: ok}, access: {issuers: [dev]}, quotas: [per-second, monthly]}
"""
VOTERS_MAX = 5
WARM_UP_S = 3


class NonVoter(Node):
    """A node that joins `voters` with the shared certificate."""

    def __init__(self, binary: pathlib.Path, voters: list[Node], name: str, ports: list[int]) -> None:
        folder = voters[0].data.parent
        self.name, self.group = name, None
        self.peer, self.http, self.admin = ports
        self.command = [binary, "run", "--config", folder / f"{name}.yaml"]
        peers = ", ".join(f'{voter.name}: "127.0.0.1:{voter.peer}"' for voter in voters)
        (folder / f"{name}.yaml").write_text(f"""
name: {name}
data: {name}
cluster:
  role: non-voter
  listen: "127.0.0.1:{self.peer}"
  peers: {{{peers}}}
  tls: {{ca: pki/ca.pem, certificate: pki/non-voter.pem, key: pki/non-voter.key}}
http: {{listen: "127.0.0.1:{self.http}", workers: 1}}
admin: {{listen: "127.0.0.1:{self.admin}"}}
limits: {{drain_delay: 0s}}
""")
        self.log = subprocess.DEVNULL
        self.start()


@contextlib.contextmanager
def non_voters(binary: pathlib.Path, voters: list[Node], count: int) -> Iterator[list[Node]]:
    """Starts `count` non-voters at once, and stops them after the block."""
    run([binary, "pki", "--non-voter", "--out", voters[0].data.parent / "pki"])
    ports = free_ports(3 * count) if count else []
    nodes: list[Node] = []
    try:
        nodes.extend(NonVoter(binary, voters, f"pod-{number}", ports[3 * number : 3 * number + 3]) for number in range(count))
        for node in nodes:
            until(f"the readiness of {node.name}", node.is_ready)
        yield nodes
    finally:
        for node in nodes:
            node.process.terminate()
        for node in nodes:
            node.process.wait(PATIENCE_S)


def send(connections: list[Connection], tokens: list[bytes], rate: int, seconds: int) -> int:
    """Sends `rate` requests per second, one at a time, for `seconds`. Returns how many were served."""
    start, served = time.monotonic(), 0
    for number in range(rate * seconds):
        time.sleep(max(0, start + number / rate - time.monotonic()))
        if time.monotonic() > start + seconds:
            break
        connection = random.choice(connections)
        connection.send(number, random.choice(tokens))
        served += connection.wait().startswith(b"HTTP/1.1 200")
    time.sleep(max(0, start + seconds - time.monotonic()))
    return served


def measure(nodes: list[Node], tokens: list[bytes], rate: int, seconds: int) -> str:
    """The table cells for one request rate."""
    connections = [Connection(node.http) for node in nodes]
    send(connections, tokens, rate, WARM_UP_S)
    leader = until("a leader", lambda: next((node for node in nodes if node.status()["role"] == "leader"), None))
    before, cpu_s, start = leader.status(), leader.cpu_s(), time.monotonic()
    served = send(connections, tokens, rate, seconds)
    cpu_s, elapsed_s, after = leader.cpu_s() - cpu_s, time.monotonic() - start, leader.status()
    if after["term"] != before["term"]:
        raise RuntimeError("the leader changed during the measurement: the machine is overloaded")
    entries = after["applied_index"] - before["applied_index"]
    return f"{served / elapsed_s:.0f} | {1000 * cpu_s / elapsed_s:.0f} ms/s | {entries / elapsed_s:.1f}"


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--binary", type=pathlib.Path, required=True)
    parser.add_argument("--members", type=int, nargs="+", default=[3, 10, 30])
    parser.add_argument("--tenants", type=int, default=100)
    parser.add_argument("--rate", type=int, default=1000, help="requests per second, for the whole cluster")
    parser.add_argument("--seconds", type=int, default=12, help="for each measurement")
    options = parser.parse_args()
    binary = options.binary.resolve()
    scaling = []
    print("| members | requests served per second | leader's CPU | log entries per second |\n|---|---|---|---|")
    for members in options.members:
        with cluster(binary, CONFIGURATION, groups=min(members, VOTERS_MAX) * (None,)) as (voters, secret):
            tokens = [token(secret, number, int(time.time())) for number in range(options.tenants)]
            start = time.monotonic()
            with non_voters(binary, voters, members - len(voters)) as others:
                joined_s = time.monotonic() - start
                for rate in 0, options.rate:
                    print(f"| {members} | {measure(voters + others, tokens, rate, options.seconds)} |", flush=True)
                start = time.monotonic()
            until("the departure of all non-voters", lambda: len(voters[0].status()["members"]) == len(voters))
            if others:
                scaling.append(f"{len(others)} non-voters were ready in {joined_s:.1f} s, and left in {time.monotonic() - start:.1f} s.")
    print("", *scaling, sep="\n")


if __name__ == "__main__":
    main()
