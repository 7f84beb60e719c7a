"""CPU time for a bulk transfer through a TCP route, beside HAProxy in TCP mode. Both have one thread and their default buffers.

    python3 tests/bench/tcp_bulk.py --binary target/release/quorumgate

It fails if the gateway needs over 1.5 times HAProxy's CPU time. Needs HAProxy.
"""

import argparse
import pathlib
import socket
import statistics
import subprocess
import sys
import tempfile
import threading

from cluster import PATIENCE_S, TICKS_PER_S, cluster, free_ports, until

RATIO_MAX = 1.5
MIB = 1 << 20
GATEWAY = """
listeners: {{bulk: {{port: {listener}, protocol: tcp}}}}
upstreams: {{source: {{endpoints: "127.0.0.1:{source}", protocol: tcp}}}}
tcp_routes: [{{name: bulk, match: {{listeners: bulk}}, upstream: source, access: public}}]
"""
HAPROXY = """
global
  nbthread 1
listen bulk
  mode tcp
  timeout connect 5s
  timeout client 5m
  timeout server 5m
  bind 127.0.0.1:{listener}
  server source 127.0.0.1:{source}
"""


def serve(source: socket.socket, mib: int) -> None:
    """Sends so many MiB to each client that sends a byte."""
    chunk = bytes(MIB)
    while True:
        with source.accept()[0] as connection:
            for _ in range(mib if connection.recv(1) else 0):
                connection.sendall(chunk)


def cpu_s(pid: int) -> float:
    fields = pathlib.Path(f"/proc/{pid}/stat").read_text().rsplit(")", 1)[1].split()
    return (int(fields[11]) + int(fields[12])) / TICKS_PER_S


def download(port: int, pid: int, mib: int) -> float:
    """The proxy's CPU seconds per GiB."""
    buffer = bytearray(MIB)
    received = 0
    with until("the proxy's port", lambda: socket.create_connection(("127.0.0.1", port), PATIENCE_S)) as connection:
        before = cpu_s(pid)
        connection.sendall(b"?")
        while count := connection.recv_into(buffer):
            received += count
    if received != mib * MIB:
        raise RuntimeError(f"received {received} of {mib * MIB} bytes")
    return (cpu_s(pid) - before) * 1024 / mib


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--binary", type=pathlib.Path, required=True)
    parser.add_argument("--mib", type=int, default=4096, help="per transfer (default: %(default)s)")
    parser.add_argument("--rounds", type=int, default=5)
    options = parser.parse_args()

    source = socket.create_server(("127.0.0.1", 0))
    threading.Thread(target=serve, args=(source, options.mib), daemon=True).start()
    # The node takes the first three.
    *_, ours, theirs = free_ports(5)
    document = GATEWAY.format(listener=ours, source=source.getsockname()[1])

    with tempfile.NamedTemporaryFile("w") as file, cluster(options.binary.resolve(), document, groups=(None,), workers=1) as ([node], _):
        print(HAPROXY.format(listener=theirs, source=source.getsockname()[1]), file=file, flush=True)
        with subprocess.Popen(["haproxy", "-db", "-f", file.name]) as haproxy:
            try:
                proxies = [(ours, node.process.pid), (theirs, haproxy.pid)]
                rounds = [[download(port, pid, options.mib) for port, pid in proxies] for _ in range(options.rounds)]
            finally:
                haproxy.terminate()

    gateway_s, haproxy_s = (statistics.median(times) for times in zip(*rounds))
    print(f"CPU seconds per GiB: quorumgate {gateway_s:.3f}, HAProxy {haproxy_s:.3f}, ratio {gateway_s / haproxy_s:.2f}")
    if gateway_s > RATIO_MAX * haproxy_s:
        sys.exit(f"Over {RATIO_MAX} times the CPU time of HAProxy")


if __name__ == "__main__":
    main()
