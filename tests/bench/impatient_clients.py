"""A connection pool that keeps its request rate whatever the server does, over HTTP/1.1 or over HTTP/2 with TLS.

It opens a connection whenever all of its connections are busy, and cancels a request after 2 s. Load generators with a fixed
number of connections slow down with the server, and so cannot overload it.
"""

import collections
import dataclasses
import re
import select
import socket
import ssl
import struct
import time

TIMEOUT_S = 2
IN_FLIGHT_MAX = 15_000

TLS = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
TLS.check_hostname = False
TLS.verify_mode = ssl.CERT_NONE
TLS.set_alpn_protocols(["h2"])

DATA, HEADERS, RST_STREAM, SETTINGS, GOAWAY, WINDOW_UPDATE = 0, 1, 3, 4, 7, 8
END_STREAM, ACK, END_HEADERS = 1, 1, 4
CANCEL = struct.pack(">I", 8)
# In HPACK: `GET https://localhost/`, and `:status: 200`.
HTTP2_REQUEST = b"\x82\x87\x84\x01\x09localhost"
HTTP2_OK = b"\x88"


@dataclasses.dataclass
class Request:
    sent_s: float
    # 0: no response. HTTP/2 decodes no other status than 200.
    status: int = 0


class Http1:
    streams_max = 1

    def __init__(self, head: bytes) -> None:
        self.head = head
        self.socket = socket.socket()
        self.socket.setblocking(False)
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.is_connected = False
        self.unsent = b""
        self.unparsed = b""
        self.last_stream = -1
        self.requests: dict[int, Request] = {}

    def start(self, request: Request) -> None:
        self.last_stream += 2
        self.requests[self.last_stream] = request
        self.unsent += self.encode()

    def encode(self) -> bytes:
        return self.head

    def cancel(self, stream: int) -> bool:
        """Returns whether the connection stays usable."""
        return False

    def send(self) -> None:
        if self.unsent:
            self.unsent = self.unsent[self.socket.send(self.unsent) :]

    def receive(self) -> None:
        received = self.socket.recv(1 << 16)
        if not received:
            raise ConnectionResetError
        self.unparsed += received
        self.parse()

    def parse(self) -> None:
        head, separator, body = self.unparsed.partition(b"\r\n\r\n")
        if separator and len(body) >= int(re.search(rb"(?i)content-length: *(\d+)", head)[1]):
            self.requests.pop(self.last_stream).status = int(head.split(maxsplit=2)[1])
            self.unparsed = b""


def frame(kind: int, flags: int, stream: int, payload: bytes = b"") -> bytes:
    return struct.pack(">IBI", len(payload) << 8 | kind, flags, stream) + payload


class Http2(Http1):
    streams_max = 100

    def __init__(self, head: bytes) -> None:
        super().__init__(head)
        self.unsent = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n" + frame(SETTINGS, 0, 0) + frame(WINDOW_UPDATE, 0, 0, struct.pack(">I", 1 << 30))
        self.is_established = False
        self.successful: set[int] = set()

    def encode(self) -> bytes:
        return frame(HEADERS, END_HEADERS | END_STREAM, self.last_stream, self.head)

    def cancel(self, stream: int) -> bool:
        self.unsent += frame(RST_STREAM, 0, stream, CANCEL)
        return self.is_established

    def send(self) -> None:
        if not isinstance(self.socket, ssl.SSLSocket):
            self.socket = TLS.wrap_socket(self.socket, server_hostname="localhost", do_handshake_on_connect=False)
        if not self.is_established:
            self.socket.do_handshake()
            self.is_established = True
        super().send()

    def parse(self) -> None:
        while len(self.unparsed) >= 9:
            length_and_kind, flags, stream = struct.unpack_from(">IBI", self.unparsed)
            length, kind = divmod(length_and_kind, 256)
            if len(self.unparsed) < 9 + length:
                return
            if kind == HEADERS and self.unparsed.startswith(HTTP2_OK, 9):
                self.successful.add(stream)
            self.unparsed = self.unparsed[9 + length :]

            if kind == GOAWAY:
                raise ConnectionResetError
            if kind == SETTINGS and not flags & ACK:
                self.unsent += frame(SETTINGS, ACK, 0)
            elif kind == RST_STREAM:
                self.requests.pop(stream, None)
            elif kind in (HEADERS, DATA) and flags & END_STREAM and stream in self.requests:
                self.requests.pop(stream).status = 200 if stream in self.successful else 0


class Pool:
    """Sends the request `head` to a port on loopback. Its connections stay open between calls of `offer`."""

    def __init__(self, port: int, protocol: type[Http1], head: bytes) -> None:
        self.port = port
        self.protocol = protocol
        self.head = head
        self.epoll = select.epoll()
        # Both are by file descriptor.
        self.connections: dict[int, Http1] = {}
        self.with_room: dict[int, Http1] = {}
        self.in_flight = 0

    def close(self) -> None:
        for descriptor in list(self.connections):
            self.disconnect(descriptor)
        self.epoll.close()

    def offer(self, rate: float, seconds: float, in_flight_max: int = IN_FLIGHT_MAX) -> list[Request]:
        """Returns when every request has a response or has timed out."""
        requests = []
        by_age = collections.deque()
        begun = time.monotonic()
        while (now := time.monotonic() - begun) < seconds or self.in_flight:
            touched = set()
            due = min(int(now * rate) + 1 - len(requests), in_flight_max - self.in_flight, 200) if now < seconds else 0
            for _ in range(due):
                requests.append(Request(now))
                descriptor, connection = self.start(requests[-1])
                by_age.append((now, descriptor, connection, connection.last_stream))
                touched.add(descriptor)

            while by_age and by_age[0][0] + TIMEOUT_S < now:
                _, descriptor, connection, stream = by_age.popleft()
                if connection.requests.pop(stream, None):
                    self.in_flight -= 1
                    touched.add(descriptor)
                    if not connection.cancel(stream):
                        self.disconnect(descriptor)

            for descriptor in touched:
                if descriptor in self.connections and self.connections[descriptor].is_connected:
                    self.transfer(descriptor, 0)
            for descriptor, events in self.epoll.poll(0.005):
                self.transfer(descriptor, events)
        return requests

    def start(self, request: Request) -> tuple[int, Http1]:
        if self.with_room:
            descriptor, connection = self.with_room.popitem()
        else:
            connection = self.protocol(self.head)
            connection.socket.connect_ex(("127.0.0.1", self.port))
            descriptor = connection.socket.fileno()
            self.connections[descriptor] = connection
            self.epoll.register(descriptor, select.EPOLLOUT)

        connection.start(request)
        self.in_flight += 1
        if len(connection.requests) < connection.streams_max:
            self.with_room[descriptor] = connection
        return descriptor, connection

    def transfer(self, descriptor: int, events: int) -> None:
        connection = self.connections[descriptor]
        if not connection.is_connected:
            connection.is_connected = True
            self.epoll.modify(descriptor, select.EPOLLIN)

        before = len(connection.requests)
        is_open = True
        try:
            connection.send()
            if events & select.EPOLLIN:
                connection.receive()
        except (BlockingIOError, ssl.SSLWantReadError, ssl.SSLWantWriteError):
            pass
        except OSError:
            is_open = False
        self.in_flight -= before - len(connection.requests)

        if not is_open:
            self.disconnect(descriptor)
        elif len(connection.requests) < connection.streams_max:
            self.with_room[descriptor] = connection

    def disconnect(self, descriptor: int) -> None:
        connection = self.connections.pop(descriptor)
        self.with_room.pop(descriptor, None)
        self.in_flight -= len(connection.requests)
        connection.requests.clear()
        connection.socket.close()
