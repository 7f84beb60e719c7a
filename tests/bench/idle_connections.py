"""A node's resident memory per idle HTTP/1.1 connection and per idle WebSocket, without TLS, after one message in each direction.

    python3 tests/bench/idle_connections.py --binary target/release/quorumgate
"""

import argparse
import os
import resource
import socket
import time
from collections.abc import Callable

from cluster import PATIENCE_S, Node, cluster, row

GATEWAY = """
upstreams: {chat: {endpoints: ["http://127.0.0.1:%d"]}}
routes:
  - {name: ping, match: {path: /ping}, respond: {status: 204}, access: public}
  - {name: chat, match: {path: /}, upstream: chat, access: public, upgrades: websocket}
"""
UPGRADE = b"connection: upgrade\r\nupgrade: websocket\r\n\r\n"
# The key and its digest are the example of RFC 6455.
REQUEST = b"GET / HTTP/1.1\r\nhost: a\r\nsec-websocket-version: 13\r\nsec-websocket-key: dGhlIHNhbXBsZSBub25jZQ==\r\n" + UPGRADE
RESPONSE = b"HTTP/1.1 101 Switching Protocols\r\nsec-websocket-accept: s3pPLMBiTxaQ9kYGzzhZRbK+xOo=\r\n" + UPGRADE
WARM_UP_CONNECTIONS = 200
# A connection frees its buffers after 2 s, and the allocator returns them some seconds later.
REST_S = 15


def open_http(port: int) -> tuple[socket.socket]:
    client = socket.create_connection(("127.0.0.1", port), PATIENCE_S)
    client.sendall(b"GET /ping HTTP/1.1\r\nhost: a\r\n\r\n")
    if not (response := client.recv(4096)).startswith(b"HTTP/1.1 204"):
        raise RuntimeError(f"the request was rejected: {response!r}")
    return (client,)


def open_websocket(port: int, listener: socket.socket) -> tuple[socket.socket, socket.socket]:
    """The client's and the upstream's end."""
    client = socket.create_connection(("127.0.0.1", port), PATIENCE_S)
    client.sendall(REQUEST)
    upstream, _ = listener.accept()
    upstream.settimeout(PATIENCE_S)
    upstream.recv(4096)
    upstream.sendall(RESPONSE)
    if not (response := client.recv(4096)).startswith(b"HTTP/1.1 101"):
        raise RuntimeError(f"the upgrade was rejected: {response!r}")
    for sender, receiver, frame in (client, upstream, b"\x81\x82\0\0\0\0hi"), (upstream, client, b"\x81\x02hi"):
        sender.sendall(frame)
        if receiver.recv(4096) != frame:
            raise RuntimeError("a message did not arrive")
    return client, upstream


def memory_per_connection(node: Node, connect: Callable[[int], tuple[socket.socket, ...]], count: int) -> str:
    connections = [connect(node.http) for _ in range(WARM_UP_CONNECTIONS)]
    time.sleep(REST_S)
    before = node.memory()

    connections += [connect(node.http) for _ in range(count)]
    time.sleep(REST_S)
    grown = node.memory() - before

    for ends in connections:
        for end in ends:
            end.close()
    return f"{grown / count / 1000:.1f} kB"


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--binary", required=True, type=os.path.abspath)
    parser.add_argument("--connections", type=int, default=2000)
    options = parser.parse_args()
    _, files_max = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (files_max, files_max))
    listener = socket.create_server(("127.0.0.1", 0))
    listener.settimeout(PATIENCE_S)
    with listener, cluster(options.binary, GATEWAY % listener.getsockname()[1]) as (nodes, _):
        # Each kind has its own node, so that freed memory is not reused.
        row("an idle HTTP/1.1 connection", memory_per_connection(nodes[1], open_http, options.connections))
        row("an idle WebSocket", memory_per_connection(nodes[2], lambda port: open_websocket(port, listener), options.connections))


if __name__ == "__main__":
    main()
