"""Decisions per CPU-second and p99 latency of Envoy's rate limit service on three nodes, beside a token bucket script in Redis.

    python3 tests/bench/rate_limit_service.py --binary target/release/quorumgate --redis-server redis-server

Both get the same closed-loop load without TLS, from this process, and the latency includes its delays. The CPU time is that of all
three nodes, or of one Redis without persistence or replicas. With Redis, Envoy also needs a gRPC service, which is not counted.
"""

import argparse
import collections
import contextlib
import hashlib
import os
import pathlib
import random
import selectors
import socket
import statistics
import struct
import subprocess
import time
from collections.abc import Iterator

from cluster import NODES, PATIENCE_S, TICKS_PER_S, cluster, free_ports, tenant, until

KEYS = [1, 1000]
# Connections, and calls in flight on each: one per connection, or multiplexed (in Redis, pipelined).
SHAPES = [(48, 1), (3, 16)]
# Per second, divided among the keys. The load stays below it.
TOTAL_RATE = 1_000_000
# Until busy keys have their rate shares.
WARM_UP_S = 25
SCRIPT = b"""
local rate = tonumber(ARGV[1])
local clock = redis.call('TIME')
local now = clock[1] + clock[2] / 1e6
local bucket = redis.call('HMGET', KEYS[1], 'tokens', 'at')
local tokens = math.min(rate, (tonumber(bucket[1]) or rate) + (now - (tonumber(bucket[2]) or now)) * rate)
if tokens < 1 then return -1 end
redis.call('HSET', KEYS[1], 'tokens', tokens - 1, 'at', now)
redis.call('EXPIRE', KEYS[1], 2)
return math.floor(tokens - 1)
"""
DATA, HEADERS, SETTINGS, PING, WINDOW_UPDATE = 0, 1, 4, 6, 8
END_STREAM, ACK, END_HEADERS = 1, 1, 4


def frame(kind: int, flags: int, stream: int, payload: bytes) -> bytes:
    return struct.pack(">IBI", len(payload) << 8 | kind, flags, stream) + payload


def prefixed(data: bytes) -> bytes:
    """A string of HPACK or of Protocol Buffers, shorter than 127 bytes."""
    return bytes([len(data)]) + data


class Connection:
    def __init__(self, port: int) -> None:
        self.socket = socket.create_connection(("127.0.0.1", port), PATIENCE_S)
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.buffer = b""
        self.sent_at: dict[int, float] = {}
        self.calls = 0

    def send(self, messages: list[bytes]) -> None:
        now = time.perf_counter()
        numbers = range(self.calls, self.calls + len(messages))
        self.calls += len(messages)
        self.sent_at.update(dict.fromkeys(numbers, now))
        self.socket.sendall(b"".join(map(self.encode, numbers, messages)))

    def receive(self) -> list[tuple[float, bool]]:
        """The latency of each completed call, and whether it was admitted."""
        data = self.socket.recv(1 << 16)
        if not data:
            raise ConnectionError("the server closed a connection")
        now = time.perf_counter()
        self.buffer += data
        return [(now - self.sent_at.pop(number), is_admitted) for number, is_admitted in self.decode()]

    def encode(self, number: int, message: bytes) -> bytes:
        raise NotImplementedError

    def decode(self) -> Iterator[tuple[int, bool]]:
        raise NotImplementedError


class Grpc(Connection):
    """Writes HTTP/2 frames itself, because a gRPC library for Python is several times slower than the server."""

    # POST, http and the path. The first call adds the other headers to the dynamic table, and later ones refer to them.
    START = b"\x83\x86\x04" + prefixed(b"/envoy.service.ratelimit.v3.RateLimitService/ShouldRateLimit")
    FIRST = START + b"\x41" + prefixed(b"quorumgate") + b"\x5f" + prefixed(b"application/grpc") + b"\x40\x02te\x08trailers"
    LATER = START + b"\xc0\xbf\xbe"

    def __init__(self, port: int) -> None:
        super().__init__(port)
        self.admitted: set[int] = set()
        window = frame(WINDOW_UPDATE, 0, 0, struct.pack(">I", 2**31 - 2**16))
        self.socket.sendall(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n" + frame(SETTINGS, 0, 0, b"") + window)

    @staticmethod
    def message(keys: int, key: int) -> bytes:
        entries = [(b"quota", b"keys-%d" % keys), (b"tenant", tenant(key).encode())]
        descriptor = b"".join(b"\x0a" + prefixed(b"\x0a" + prefixed(name) + b"\x12" + prefixed(value)) for name, value in entries)
        request = b"\x0a" + prefixed(b"quorumgate") + b"\x12" + prefixed(descriptor)
        return struct.pack(">BI", 0, len(request)) + request

    def encode(self, number: int, message: bytes) -> bytes:
        stream = 2 * number + 1
        return frame(HEADERS, END_HEADERS, stream, self.LATER if number else self.FIRST) + frame(DATA, END_STREAM, stream, message)

    def decode(self) -> Iterator[tuple[int, bool]]:
        buffer, at = self.buffer, 0
        while len(buffer) - at >= 9:
            word, flags, stream = struct.unpack_from(">IBI", buffer, at)
            kind, end = word & 0xFF, at + 9 + (word >> 8)
            if end > len(buffer):
                break
            # After gRPC's prefix comes `overall_code: OK`.
            if kind == DATA and buffer[at + 14 : at + 16] == b"\x08\x01":
                self.admitted.add(stream)
            elif kind == HEADERS and flags & END_STREAM:
                yield stream // 2, stream in self.admitted
                self.admitted.discard(stream)
            elif kind in (SETTINGS, PING) and not flags & ACK:
                self.socket.sendall(frame(kind, ACK, 0, buffer[at + 9 : end] if kind == PING else b""))
            at = end
        self.buffer = buffer[at:]


def redis_command(*words: bytes) -> bytes:
    return b"*%d\r\n" % len(words) + b"".join(b"$%d\r\n%s\r\n" % (len(word), word) for word in words)


class Redis(Connection):
    @staticmethod
    def message(keys: int, key: int) -> bytes:
        digest = hashlib.sha1(SCRIPT).hexdigest().encode()
        return redis_command(b"EVALSHA", digest, b"1", f"keys-{keys}:{tenant(key)}".encode(), b"%d" % (TOTAL_RATE // keys))

    def encode(self, number: int, message: bytes) -> bytes:
        return message

    def decode(self) -> Iterator[tuple[int, bool]]:
        *replies, self.buffer = self.buffer.split(b"\r\n")
        for number, reply in enumerate(replies, self.calls - len(self.sent_at)):
            yield number, int(reply.removeprefix(b":")) >= 0


@contextlib.contextmanager
def redis(program: str) -> Iterator[tuple[int, int]]:
    """Its port and its process ID."""
    [port] = free_ports(1)
    command = [program, "--bind", "127.0.0.1", "--port", str(port), "--save", ""]
    with subprocess.Popen(command, stdout=subprocess.DEVNULL) as process:
        try:
            with until("Redis", lambda: socket.create_connection(("127.0.0.1", port))) as connection:
                connection.sendall(redis_command(b"SCRIPT", b"LOAD", SCRIPT))
                connection.recv(100)
            yield port, process.pid
        finally:
            process.kill()


def cpu_s(pids: list[int]) -> float:
    stats = (pathlib.Path(f"/proc/{pid}/stat").read_text().rsplit(")", 1)[1].split() for pid in pids)
    return sum(int(fields[11]) + int(fields[12]) for fields in stats) / TICKS_PER_S


def run(selector: selectors.BaseSelector, messages: list[bytes], seconds: float) -> list[tuple[float, bool]]:
    """Replaces each completed call with a new one."""
    results = []
    end = time.monotonic() + seconds
    while time.monotonic() < end:
        for key, _ in selector.select(1):
            if completed := key.data.receive():
                key.data.send(random.choices(messages, k=len(completed)))
                results += completed
    return results


def measure(connections: list[Connection], in_flight: int, messages: list[bytes], pids: list[int], seconds: float) -> str:
    with selectors.DefaultSelector() as selector, contextlib.ExitStack() as stack:
        for connection in connections:
            selector.register(stack.enter_context(connection.socket), selectors.EVENT_READ, connection)
            connection.send(random.choices(messages, k=in_flight))
        run(selector, messages, WARM_UP_S)
        before_s = cpu_s(pids)
        results = run(selector, messages, seconds)
        used_s = cpu_s(pids) - before_s
    admitted = collections.Counter(is_admitted for _, is_admitted in results)[True]
    p99_ms = statistics.quantiles((latency for latency, _ in results), n=100)[-1] * 1000
    return f"{len(results) / used_s:,.0f} | {len(results) / seconds:,.0f} | {p99_ms:.1f} ms | {admitted / len(results):.2%}"


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--binary", required=True, type=os.path.abspath)
    parser.add_argument("--redis-server", default="redis-server")
    parser.add_argument("--seconds", type=float, default=10, help="per row")
    arguments = parser.parse_args()
    document = "quotas:\n" + "".join(f"  keys-{keys}: {{key: tenant, limit: {TOTAL_RATE // keys}/s}}\n" for keys in KEYS)
    # The cluster takes the first ones.
    ports = free_ports(4 * NODES)[-NODES:]
    settings = [f'quota_service: {{listen: "127.0.0.1:{port}", plaintext: true}}' for port in ports]
    with cluster(arguments.binary, document, settings=settings) as (nodes, _), redis(arguments.redis_server) as (port, pid):
        servers = [("quorumgate", Grpc, ports, [node.process.pid for node in nodes]), ("Redis", Redis, [port], [pid])]
        print("| keys | connections × calls | server | decisions per CPU-second | per second | p99 | admitted |\n" + 7 * "|---" + "|")
        for keys in KEYS:
            for count, in_flight in SHAPES:
                for name, client, addresses, pids in servers:
                    connections: list[Connection] = [client(addresses[index % len(addresses)]) for index in range(count)]
                    messages = [client.message(keys, key) for key in range(keys)]
                    figures = measure(connections, in_flight, messages, pids, arguments.seconds)
                    print(f"| {keys:,} | {count} × {in_flight} | {name} | {figures} |", flush=True)


if __name__ == "__main__":
    main()
