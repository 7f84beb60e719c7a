"""An HTTP/1.1 load generator for loopback that sends each request when it is due, even while earlier requests wait for their responses."""

import collections
import dataclasses
import math
import random
import re
import selectors
import socket
import time
from collections.abc import Iterable, Iterator

from cluster import PATIENCE_S

# Beyond this, requests are sent late. With five nodes, the connections stay within the usual limit of 1,024 open files.
IN_FLIGHT_MAX = 192
# Half of a node's `idle_timeout`. A request fails if it is sent just as the node closes the connection.
IDLE_S_MAX = 30
CONTENT_LENGTH = re.compile(rb"(?i)\r\ncontent-length: (\d+)")
REMAINING = re.compile(rb'(?i)\r\nratelimit: "[^"]*";r=(\d+)')
POLICY = re.compile(rb"(?i)\r\nratelimit-policy: ([^\r]*)")


@dataclasses.dataclass(frozen=True, slots=True)
class Request:
    # Since the start of the load.
    due_s: float
    port: int
    path: str
    # The header line that selects the bucket, such as a tenant's `authorization`.
    key: str


@dataclasses.dataclass(slots=True)
class Exchange:
    """A request and its response. The gateway decided between `sent_s` and `received_s`, which are times of the monotonic clock."""

    request: Request
    sent_s: float
    received_s: float = math.inf
    # None if the connection failed.
    status: int | None = None
    remaining: int | None = None
    # The header `RateLimit-Policy`, if the client reads it.
    policy: str | None = None

    @property
    def is_admitted(self) -> bool:
        return self.status == 200

    @property
    def has_failed(self) -> bool:
        return self.status not in (200, 429)


def random_times(per_s: float, seconds: float) -> Iterator[float]:
    """The arrivals of a Poisson process."""
    due_s = 0.0
    while (due_s := due_s + random.expovariate(per_s)) < seconds:
        yield due_s


class Client:
    """Keeps its connections open from one load to the next."""

    def __init__(self, reads_policy: bool = False) -> None:
        self.reads_policy = reads_policy
        self.idle: dict[int, list[socket.socket]] = collections.defaultdict(list)
        self.idle_since_s: dict[socket.socket, float] = {}
        self.in_flight: dict[socket.socket, tuple[Exchange, bytearray]] = {}
        # epoll rounds timeouts up to milliseconds, which would send requests in batches.
        self.selector = selectors.SelectSelector()

    def close(self) -> None:
        for key in list(self.selector.get_map().values()):
            self.disconnect(key.data[0])

    def run(self, requests: Iterable[Request]) -> list[Exchange]:
        """Sends the requests, which must be ordered by `due_s`, and waits for all responses."""
        exchanges = []
        start_s = time.monotonic()
        for request in requests:
            self.poll(0)
            while (early_s := start_s + request.due_s - time.monotonic()) > 0:
                self.poll(early_s)
            self.wait_for_responses(IN_FLIGHT_MAX - 1)
            exchanges.append(self.send(request))

        self.wait_for_responses(0)
        return exchanges

    def send(self, request: Request) -> Exchange:
        exchange = Exchange(request, time.monotonic())
        idle = self.idle[request.port]
        while idle and exchange.sent_s - self.idle_since_s[idle[-1]] > IDLE_S_MAX:
            self.disconnect(idle[-1])

        try:
            connection = idle.pop() if idle else self.connect(request.port)
            self.in_flight[connection] = (exchange, bytearray())
            connection.sendall(f"GET {request.path} HTTP/1.1\r\nhost: localhost\r\n{request.key}\r\n\r\n".encode())
        except ConnectionError:
            exchange.received_s = time.monotonic()
        return exchange

    def connect(self, port: int) -> socket.socket:
        connection = socket.create_connection(("127.0.0.1", port), PATIENCE_S)
        self.selector.register(connection, selectors.EVENT_READ, (connection, port))
        return connection

    def disconnect(self, connection: socket.socket) -> None:
        _, port = self.selector.unregister(connection).data
        if connection in self.in_flight:
            exchange, _ = self.in_flight.pop(connection)
            exchange.received_s = time.monotonic()
        else:
            self.idle[port].remove(connection)
        self.idle_since_s.pop(connection, None)
        connection.close()

    def wait_for_responses(self, in_flight_max: int) -> None:
        while len(self.in_flight) > in_flight_max:
            if not self.poll(PATIENCE_S):
                raise TimeoutError(f"{len(self.in_flight)} requests got no response within {PATIENCE_S} s")

    def poll(self, timeout_s: float) -> bool:
        """Returns whether anything arrived."""
        events = self.selector.select(timeout_s)
        for key, _ in events:
            self.receive(key.data[0])
        return bool(events)

    def receive(self, connection: socket.socket) -> None:
        try:
            data = connection.recv(65536)
        except ConnectionError:
            data = b""
        if not data or connection not in self.in_flight:
            self.disconnect(connection)
            return

        exchange, response = self.in_flight[connection]
        response += data
        head, separator, body = response.partition(b"\r\n\r\n")
        length = CONTENT_LENGTH.search(head)
        if not separator or (length and len(body) < int(length[1])):
            return

        exchange.received_s = time.monotonic()
        exchange.status = int(head.split(maxsplit=2)[1])
        if remaining := REMAINING.search(head):
            exchange.remaining = int(remaining[1])
        if self.reads_policy and (policy := POLICY.search(head)):
            exchange.policy = policy[1].decode()
        del self.in_flight[connection]
        self.idle[exchange.request.port].append(connection)
        self.idle_since_s[connection] = exchange.received_s
