"""Requests that each begin with a full TLS handshake. wrk cannot send them, because it resumes its sessions."""

import concurrent.futures
import socket
import ssl
import time

from cluster import PATIENCE_S

# OpenSSL's first choice. Python cannot restrict the cipher suites of TLS 1.3.
CIPHER = "TLS_AES_256_GCM_SHA384"
CONTEXT = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
CONTEXT.check_hostname = False
CONTEXT.verify_mode = ssl.CERT_NONE
CONTEXT.minimum_version = ssl.TLSVersion.TLSv1_3
CONTEXT.set_ecdh_curve("X25519")
CONTEXT.set_alpn_protocols(["http/1.1"])


def connect(port: int) -> ssl.SSLSocket:
    """Fails unless the handshake is a full one, with TLS 1.3, X25519 and `CIPHER`."""
    tcp = socket.create_connection(("127.0.0.1", port), PATIENCE_S)
    tcp.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    connection = CONTEXT.wrap_socket(tcp, server_hostname="localhost")
    if connection.session_reused:
        raise RuntimeError(f"port {port} resumed a session")
    if connection.cipher()[0] != CIPHER:
        raise RuntimeError(f"port {port} chose {connection.cipher()[0]} instead of {CIPHER}")
    return connection


def send(port: int, request: bytes, connections: int, seconds: float) -> list[float]:
    """Repeats a request that has `connection: close`. Returns the latencies in seconds, including the handshakes."""
    deadline = time.monotonic() + seconds

    def client() -> list[float]:
        latencies = []
        while (start := time.monotonic()) < deadline:
            with connect(port) as connection, connection.makefile("rb") as reader:
                connection.sendall(request)
                response = reader.read()
            if not response.startswith(b"HTTP/1.1 200"):
                raise RuntimeError(f"port {port} responded with {response!r}")
            latencies.append(time.monotonic() - start)
        return latencies

    with concurrent.futures.ThreadPoolExecutor(connections) as pool:
        clients = [pool.submit(client) for _ in range(connections)]
        return [latency for one in clients for latency in one.result()]
