"""The time of an 8 MB transfer at a round trip of 50 ms, beside nginx, and the memory of 1,000 stalled HTTP/2 uploads.

    python3 tests/bench/distance.py --binary target/release/quorumgate

Needs nginx, curl, the Python packages grpcio and h2, and what delayed_link.py needs. Each transfer opens a new TLS connection to the
proxy, which reuses its upstream connections. Both proxies have their default buffers and windows.

Exits with 1 if the stalled uploads exceed the node's budget, or if a transfer takes more than 1.3 times as long as through nginx. A
download from a distant gRPC upstream may take one round trip more: nginx gives each call a connection with an unlimited window,
while a stream of a shared connection must start with a small one.
"""

import argparse
import concurrent.futures
import contextlib
import http.server
import pathlib
import resource
import select
import socket
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator

import grpc
import h2.connection
from delayed_link import FAR, NEAR, background, delayed_link, enter_own_namespace
from gateway import Gateway

from cluster import PATIENCE_S, run, until

BODY_BYTES = 8_000_000
MESSAGE = bytes(BODY_BYTES // 125)
RATIO_MAX = 1.3
# The namespaces are new, so every port is free.
HTTP_PORT, GRPC_PORT, STALLED_PORT, QUORUMGATE_PORT, NGINX_PORT = range(9001, 9006)
# Who is far from the proxy, and the protocol.
ROWS = [("client", "HTTP/1.1"), ("client", "HTTP/2"), ("client", "gRPC"), ("upstream", "HTTP/1.1"), ("upstream", "gRPC")]

STALLED_UPLOADS = 1000
BUDGET_BYTES = 128 << 20
# What docs/operate/capacity.md gives for a stalled upload whose window has not grown.
STALLED_UPLOAD_BYTES = 250_000

GATEWAY = f"""
upstreams:
  near: {{endpoints: ["http://{NEAR}:{HTTP_PORT}"]}}
  far: {{endpoints: ["http://{FAR}:{HTTP_PORT}"]}}
  near-grpc: {{endpoints: ["http://{NEAR}:{GRPC_PORT}"], protocol: http2}}
  far-grpc: {{endpoints: ["http://{FAR}:{GRPC_PORT}"], protocol: http2}}
  stalled: {{endpoints: ["http://{NEAR}:{STALLED_PORT}"], connections_max: {2 * STALLED_UPLOADS}}}
routes:
""" + "".join(
    f"  - {{name: {name}, match: {{path: /{name}}}, upstream: {name}, access: public}}\n" for name in ("near", "far", "near-grpc", "far-grpc", "stalled")
)


class HttpService(http.server.BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True

    def respond(self, body: bytes) -> None:
        self.send_response(200)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    def do_GET(self) -> None:
        self.respond(bytes(BODY_BYTES))

    def do_POST(self) -> None:
        self.respond(b"%d" % len(self.rfile.read(int(self.headers["Content-Length"]))))

    def log_message(self, *_: object) -> None:
        pass


def messages() -> Iterator[bytes]:
    return (MESSAGE for _ in range(BODY_BYTES // len(MESSAGE)))


def serve(address: str) -> None:
    """The upstream of both proxies. An upload gets its size as the response."""
    methods = {
        "upload": grpc.stream_unary_rpc_method_handler(lambda stream, _: b"%d" % sum(map(len, stream))),
        "download": grpc.unary_stream_rpc_method_handler(lambda *_: messages()),
    }
    handlers = [grpc.method_handlers_generic_handler(service, methods) for service in ("near-grpc", "far-grpc")]
    server = grpc.server(concurrent.futures.ThreadPoolExecutor(2), handlers)
    server.add_insecure_port(f"{address}:{GRPC_PORT}")
    server.start()
    http.server.ThreadingHTTPServer((address, HTTP_PORT), HttpService).serve_forever()


def call(target: str, method: str, ca: str) -> None:
    """Makes one gRPC call. Prints its bytes, and its seconds including the connection."""
    credentials = grpc.ssl_channel_credentials(pathlib.Path(ca).read_bytes())
    options = [("grpc.ssl_target_name_override", "localhost"), ("grpc.enable_http_proxy", 0)]
    start = time.monotonic()
    with grpc.secure_channel(target, credentials, options) as channel:
        if method.endswith("upload"):
            size = int(channel.stream_unary(method)(messages(), timeout=PATIENCE_S))
        else:
            size = sum(map(len, channel.unary_stream(method)(b"", timeout=PATIENCE_S)))
        print(size, time.monotonic() - start)


def transfer(folder: pathlib.Path, far: list[str], port: int, distant: str, protocol: str, direction: str) -> float:
    """The seconds of one transfer through the proxy on `port`."""
    prefix, upstream = (far, "near") if distant == "client" else ([], "far")
    if protocol == "gRPC":
        command = [sys.executable, __file__, "--call", f"{NEAR}:{port}", f"/{upstream}-grpc/{direction}", f"{folder}/tls/ca.pem"]
    else:
        command = ["curl", "-fsSk", "--noproxy", "*", "--http2" if protocol == "HTTP/2" else "--http1.1", f"https://{NEAR}:{port}/{upstream}"]
        if direction == "upload":
            command += ["--data-binary", f"@{folder}/body", "-H", "Expect:", "-w", " %{time_total}"]
        else:
            command += ["-o", "/dev/null", "-w", "%{size_download} %{time_total}"]

    size, seconds = subprocess.run(prefix + command, check=True, stdout=subprocess.PIPE, timeout=PATIENCE_S).stdout.split()
    if int(size) != BODY_BYTES:
        raise RuntimeError(f"{int(size)} bytes arrived in the {direction} over {protocol}")
    return float(seconds)


@contextlib.contextmanager
def quorumgate(binary: pathlib.Path, folder: pathlib.Path) -> Iterator[Gateway]:
    certificate = "{certificate: tls/localhost.pem, key: tls/localhost.key}"
    node = Gateway(binary, folder, GATEWAY, f'https: {{listen: "{NEAR}:{QUORUMGATE_PORT}", certificates: [{certificate}]}}', ", workers: 1")
    with node.process:
        try:
            yield node
        finally:
            node.process.kill()


@contextlib.contextmanager
def nginx(folder: pathlib.Path) -> Iterator[None]:
    (folder / "nginx.conf").write_text(f"""
daemon off; master_process off; pid {folder}/pid; error_log stderr crit;
events {{}}
http {{
  access_log off; client_max_body_size 0; client_body_temp_path {folder}/bodies; proxy_temp_path {folder}/responses;
  upstream near {{ server {NEAR}:{HTTP_PORT}; keepalive 4; }}
  upstream far {{ server {FAR}:{HTTP_PORT}; keepalive 4; }}
  upstream near-grpc {{ server {NEAR}:{GRPC_PORT}; keepalive 4; }}
  upstream far-grpc {{ server {FAR}:{GRPC_PORT}; keepalive 4; }}
  server {{
    listen {NEAR}:{NGINX_PORT} ssl http2;
    ssl_certificate tls/localhost.pem; ssl_certificate_key tls/localhost.key; ssl_protocols TLSv1.3;
    proxy_http_version 1.1; proxy_set_header Connection "";
    location /near {{ proxy_pass http://near; }}
    location /far {{ proxy_pass http://far; }}
    location /near-grpc {{ grpc_pass grpc://near-grpc; }}
    location /far-grpc {{ grpc_pass grpc://far-grpc; }}
  }}
}}""")
    with background("nginx", "-p", folder, "-c", folder / "nginx.conf"):
        until("nginx", (folder / "pid").exists)
        yield


def compare(folder: pathlib.Path, far: list[str], options: argparse.Namespace) -> bool:
    """Prints the median times. Returns whether all are fast enough."""
    print("| far from the proxy | transfer | quorumgate | nginx | ratio |\n|---|---|---|---|---|")
    is_fast = True
    for distant, protocol in (row for row in ROWS if row[1] in options.protocols):
        for direction in "upload", "download":
            times = [[transfer(folder, far, port, distant, protocol, direction) for port in (QUORUMGATE_PORT, NGINX_PORT)] for _ in range(options.rounds)]
            ours, theirs = (statistics.median(column) for column in zip(*times, strict=True))
            allowance_s = options.round_trip_ms / 1000 if (distant, protocol, direction) == ("upstream", "gRPC", "download") else 0
            is_fast &= ours <= RATIO_MAX * theirs + allowance_s
            print(f"| {distant} | {protocol} {direction} | {ours:.2f} s | {theirs:.2f} s | {ours / theirs:.2f} |", flush=True)
    return is_fast


def resident_bytes(node: Gateway) -> int:
    return int(pathlib.Path(f"/proc/{node.process.pid}/statm").read_text().split()[1]) * resource.getpagesize()


def stall_uploads(node: Gateway) -> bool:
    """Sends uploads from 250 addresses to an upstream that reads nothing, until no window opens. Returns whether the node's memory
    stays within its budget."""
    # Otherwise the kernel would hold 4 MB of each upload.
    run(["sysctl", "net.ipv4.tcp_wmem=4096 16384 65536", "net.ipv4.tcp_rmem=4096 65536 65536"])
    before = resident_bytes(node)

    with contextlib.ExitStack() as stack:
        stack.enter_context(socket.create_server((NEAR, STALLED_PORT), backlog=2 * STALLED_UPLOADS))
        uploads, poll = {}, select.poll()
        for number in range(STALLED_UPLOADS):
            client = stack.enter_context(socket.create_connection(("127.0.0.1", node.http), PATIENCE_S, (f"127.0.1.{1 + number % 250}", 0)))
            connection = h2.connection.H2Connection()
            connection.initiate_connection()
            connection.send_headers(1, [(":method", "POST"), (":scheme", "http"), (":authority", "localhost"), (":path", "/stalled")])
            client.sendall(connection.data_to_send())
            uploads[client.fileno()] = client, connection
            poll.register(client, select.POLLIN)

        while readable := poll.poll(2000):
            for client, connection in (uploads[descriptor] for descriptor, _ in readable):
                received = client.recv(1 << 16)
                if not received or any(hasattr(event, "headers") for event in connection.receive_data(received)):
                    raise RuntimeError("an upload was rejected instead of stalled")
                while size := min(connection.local_flow_control_window(1), connection.max_outbound_frame_size):
                    connection.send_data(1, bytes(size))
                client.sendall(connection.data_to_send())
        grown = resident_bytes(node) - before

    allowed = BUDGET_BYTES + STALLED_UPLOADS * STALLED_UPLOAD_BYTES
    print(f"\n{STALLED_UPLOADS:,} stalled uploads take {grown / 1e6:.0f} MB, of {allowed / 1e6:.0f} MB allowed.")
    return grown <= allowed


def is_listening(address: str) -> bool:
    socket.create_connection((address, HTTP_PORT), PATIENCE_S).close()
    return True


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    modes = parser.add_mutually_exclusive_group(required=True)
    modes.add_argument("--binary", type=pathlib.Path)
    modes.add_argument("--serve", help=argparse.SUPPRESS)
    modes.add_argument("--call", nargs=3, help=argparse.SUPPRESS)
    parser.add_argument("--round-trip-ms", type=int, default=50)
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--protocols", nargs="*", default=[protocol for _, protocol in ROWS], choices=sorted({protocol for _, protocol in ROWS}))
    options = parser.parse_args()
    if options.serve:
        serve(options.serve)
        return 0
    if options.call:
        call(*options.call)
        return 0

    enter_own_namespace()
    _, files_max = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (files_max, files_max))
    binary = options.binary.resolve()
    with contextlib.ExitStack() as stack:
        folder = pathlib.Path(stack.enter_context(tempfile.TemporaryDirectory()))
        (folder / "body").write_bytes(bytes(BODY_BYTES))
        run([binary, "pki", "--out", folder / "tls", "localhost"])
        far = stack.enter_context(delayed_link(folder, options.round_trip_ms))
        for prefix, address in ([], NEAR), (far, FAR):
            stack.enter_context(background(*prefix, sys.executable, __file__, "--serve", address))
            until("an upstream", lambda address=address: is_listening(address))
        stack.enter_context(nginx(folder))
        node = stack.enter_context(quorumgate(binary, folder))

        is_fast = compare(folder, far, options)
        is_bounded = stall_uploads(node)
    return 0 if is_fast and is_bounded else 1


if __name__ == "__main__":
    sys.exit(main())
