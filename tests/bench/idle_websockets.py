"""A node's resident memory per idle WebSocket, without TLS, after one message in each direction.

    python3 tests/bench/idle_websockets.py --binary target/release/quorumgate
"""

import argparse
import os
import resource
import socket

from cluster import PATIENCE_S, cluster, row

GATEWAY = """
upstreams: {chat: {endpoints: ["http://127.0.0.1:%d"]}}
routes: [{name: chat, match: {path: /}, upstream: chat, access: public, upgrades: websocket}]
"""
UPGRADE = b"connection: upgrade\r\nupgrade: websocket\r\n\r\n"
# The key and its digest are the example of RFC 6455.
REQUEST = b"GET / HTTP/1.1\r\nhost: a\r\nsec-websocket-version: 13\r\nsec-websocket-key: dGhlIHNhbXBsZSBub25jZQ==\r\n" + UPGRADE
RESPONSE = b"HTTP/1.1 101 Switching Protocols\r\nsec-websocket-accept: s3pPLMBiTxaQ9kYGzzhZRbK+xOo=\r\n" + UPGRADE
WARM_UP_CONNECTIONS = 200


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


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--binary", required=True, type=os.path.abspath)
    parser.add_argument("--connections", type=int, default=2000)
    options = parser.parse_args()
    _, files_max = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (files_max, files_max))
    listener = socket.create_server(("127.0.0.1", 0))
    listener.settimeout(PATIENCE_S)
    with listener, cluster(options.binary, GATEWAY % listener.getsockname()[1]) as ([node, *_], _):
        websockets = [open_websocket(node.http, listener) for _ in range(WARM_UP_CONNECTIONS)]
        before = node.memory()
        websockets += [open_websocket(node.http, listener) for _ in range(options.connections)]
        row("an idle WebSocket", f"{(node.memory() - before) / options.connections / 1000:.1f} kB")
        for client, upstream in websockets:
            client.close()
            upstream.close()


if __name__ == "__main__":
    main()
