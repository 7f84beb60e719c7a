"""The gateway configuration and the workloads of the CPU benchmarks, and the nginx that serves as upstream and as reference."""

import concurrent.futures
import contextlib
import dataclasses
import hashlib
import json
import pathlib
import subprocess
import time
import urllib.request

from cluster import PATIENCE_S, tenant, token, until

LARGE_BODY_BYTES = 1_000_000
# The limits of the README's configuration.
RATE_LIMIT = "100/s"
MONTHLY_LIMIT = 10_000


def api_key(number: int) -> str:
    """The API key of a tenant. It is as long as a generated one."""
    return hashlib.sha256(tenant(number).encode()).hexdigest()[:43]


def create_api_keys(admin_port: int, tenants: int) -> None:
    """Makes one call per key, because a baseline may have no bulk import."""

    def create(number: int) -> None:
        body = json.dumps({"name": tenant(number), "tenant": tenant(number), "key": api_key(number)})
        with urllib.request.urlopen(f"http://127.0.0.1:{admin_port}/v1/keys", body.encode(), PATIENCE_S) as response:
            response.read()

    with concurrent.futures.ThreadPoolExecutor(8) as pool:
        list(pool.map(create, range(tenants)))


def authorizations(secret: bytes, tenants: int, api_keys: bool = False) -> list[str]:
    """One header line per tenant, with its JWT or its API key."""
    if api_keys:
        return [f"x-api-key: {api_key(number)}" for number in range(tenants)]

    now = int(time.time())
    return [f"authorization: Bearer {token(secret, number, now).decode()}" for number in range(tenants)]


@dataclasses.dataclass(frozen=True)
class Workload:
    path: str
    tenants: int = 0
    # Tenants send API keys instead of JWTs.
    api_keys: bool = False
    # The requests in flight. HTTP/2 sends eight on each connection.
    connections: int = 64
    keep_alive: bool = True
    http2_over_tls: bool = False
    headers: tuple[str, ...] = ()
    # Unmeasured load before each run. Tenants get rate shares after some seconds, and return them during the runs of other proxies.
    lead_in_s: int = 0
    # Each round has new processes, which have served no request: no cached tokens, rate shares or upstream connections.
    is_cold: bool = False
    full_handshake: bool = False
    access_log: bool = False
    # The route has `cache`, which older builds reject.
    is_cached: bool = False
    request_bytes: int = 0
    response_bytes: int = 100
    # The status of every response, once the tenants have used up their limits.
    status: int = 200

    def requests(self, secret):
        """The head of one HTTP/1.1 request per tenant."""
        method = "POST" if self.request_bytes else "GET"
        head = f"{method} {self.path} HTTP/1.1\r\nhost: localhost\r\n".encode()
        if self.request_bytes:
            head += b"content-length: %d\r\n" % self.request_bytes
        head += "".join(f"{header}\r\n" for header in self.headers).encode()
        if not self.keep_alive:
            head += b"connection: close\r\n"
        credentials = [f"{line}\r\n".encode() for line in authorizations(secret, self.tenants, self.api_keys)]
        return [head + credential + b"\r\n" for credential in credentials or [b""]]


# With `host`, a request has ten headers. So has the response, with nginx's own five.
REQUEST_HEADERS = (
    "user-agent: orders-sdk/4.2.1 (python 3.12; linux)",
    "accept: application/json",
    "accept-encoding: gzip, deflate, br",
    "accept-language: en-US,en;q=0.9",
    "cache-control: no-cache",
    "referer: https://app.example.com/orders",
    "x-client-version: 4.2.1",
    "x-correlation-id: 7f3c2a9e-51b4-4d0c-9a66-0e8d1c5b7a42",
    "cookie: theme=dark; region=eu-west",
)
RESPONSE_HEADERS = (
    "Cache-Control no-store",
    "Vary Accept-Encoding",
    "X-Content-Type-Options nosniff",
    "Strict-Transport-Security max-age=31536000",
    "X-Served-By orders-7d9f",
)

WORKLOADS = {
    "readme": Workload("/orders", tenants=1000, api_keys=True, lead_in_s=5),
    "plain": Workload("/plain"),
    "ten-headers": Workload("/plain/headers", headers=REQUEST_HEADERS),
    "new-connection": Workload("/plain", keep_alive=False),
    "http2-tls": Workload("/plain", http2_over_tls=True),
    "http2-tls-512": Workload("/plain", http2_over_tls=True, connections=512),
    "tls-handshake": Workload("/plain", keep_alive=False, full_handshake=True),
    # These two differ only for nginx, which writes each line at once unless it is given a buffer. quorumgate always buffers.
    "access-log": Workload("/plain/logged", access_log=True),
    "access-log-buffered": Workload("/plain/buffered", access_log=True),
    # Few connections, because a transfer that is unfinished at the end of a run costs CPU time but is not counted.
    "1mb-download": Workload("/plain/large/download", response_bytes=LARGE_BODY_BYTES, connections=16),
    "1mb-upload": Workload("/plain/large/upload", request_bytes=LARGE_BODY_BYTES, connections=16),
    "cache-hit": Workload("/cached", is_cached=True),
    "jwt": Workload("/jwt", tenants=1),
    "jwt-3-quotas": Workload("/quotas", tenants=1),
    "jwt-3-quotas-monthly": Workload("/monthly", tenants=1),
    "1000-tenants": Workload("/quotas", tenants=1000),
    "1000-tenants-usual": Workload("/usual", tenants=1000, lead_in_s=5),
    "1000-tenants-cold": Workload("/usual", tenants=1000, is_cold=True),
    "1000-tenants-hourly": Workload("/hourly", tenants=1000),
    "100000-tenants": Workload("/quotas", tenants=100_000),
}

# The fields of quorumgate's default JSON log for which nginx has a variable.
NGINX_LOG_FIELDS = {
    "time": "$time_iso8601",
    "id": "$request_id",
    "address": "$remote_addr",
    "client": "$remote_user",
    "method": "$request_method",
    "host": "$host",
    "path": "$uri",
    "upstream": "$proxy_host",
    "endpoint": "$upstream_addr",
    "status": "$status",
    "request_bytes": "$request_length",
    "response_bytes": "$body_bytes_sent",
    "upstream_s": "$upstream_response_time",
    "head_s": "$upstream_header_time",
    "total_s": "$request_time",
}
# By default, nginx copies large bodies in small pieces and spools them to disk. With these settings it streams them, as quorumgate does.
NGINX_STREAMING = "proxy_request_buffering off; client_body_buffer_size 256k; proxy_buffering off; proxy_buffer_size 256k; proxy_buffers 4 256k;"


def configuration(upstream_port, routes=0, quotas="", is_cached=False):
    """Unused routes are added until there are `routes`. `quotas` has the lines of additional quotas."""
    route = "  - {{name: {0}, match: {{path: /{0}}}, upstream: service, {1}}}\n".format
    text = f"""
upstreams: {{service: {{endpoints: ["http://127.0.0.1:{upstream_port}"], idle_timeout: 600s}}}}
issuers:
  dev: {{issuer: quorumgate-dev, audiences: [quorumgate], keys: [{{kid: dev, algorithm: HS256, secret: {{file: dev.secret}}}}]}}
quotas:
  per-tenant: {{key: tenant, limit: 1000000/s, burst: 5000000}}
  per-client: {{key: [tenant, client], limit: 1000000/s, burst: 5000000}}
  per-route: {{key: route, limit: 1000000/s, burst: 5000000}}
  modest: {{key: tenant, limit: 300/s, burst: 600}}
  monthly: {{key: tenant, limit: 1000000000000, period: month}}
  per-second: {{key: tenant, limit: {RATE_LIMIT}}}
  per-hour: {{key: tenant, limit: 5000/h}}
  per-month: {{key: tenant, limit: {MONTHLY_LIMIT}, period: month}}
{quotas}routes:
"""
    text += route("plain", "access: public")
    text += route("jwt", "access: {issuers: [dev]}")
    text += route("quotas", "access: {issuers: [dev]}, quotas: [per-tenant, per-client, per-route]")
    # Busy tenants exceed the draws of this limit, so each needs a rate share.
    text += route("usual", "access: {issuers: [dev]}, quotas: [modest, per-client, per-route]")
    text += route("monthly", "access: {issuers: [dev]}, quotas: [per-tenant, per-client, per-route, monthly]")
    # This bucket fills too slowly for rate shares, so its requests draw.
    text += route("hourly", "access: {issuers: [dev]}, quotas: [per-hour]")
    text += route("orders", "access: {api_keys: true}, quotas: [per-second, per-month]")
    if is_cached:
        text += route("cached", "access: public, cache: {key: all, keep_for: 1h}")
    return text + "".join(route(f"other-{number}", "access: public") for number in range(routes - text.count("match:")))


def https_settings(port: int, pki: pathlib.Path) -> str:
    """A line for the node file. `pki` has the output of `quorumgate pki localhost`, whose key is ECDSA P-256."""
    return f'https: {{listen: "127.0.0.1:{port}", certificates: [{{certificate: {pki}/localhost.pem, key: {pki}/localhost.key}}]}}\n'


def proxy_directives(folder: pathlib.Path) -> str:
    forward = "proxy_pass http://service;"
    return f"""
    {forward} proxy_http_version 1.1; proxy_set_header Connection "";
    location /plain/logged {{ {forward} access_log {folder}/access.log json; }}
    location /plain/buffered {{ {forward} access_log {folder}/access-buffered.log json buffer=64k flush=100ms; }}
    location /plain/large {{ {forward} {NGINX_STREAMING} }}
    """


def upstream_directives(folder: pathlib.Path) -> str:
    respond = f"return 200 {100 * 'x'};"
    added = " ".join(f"add_header {header};" for header in RESPONSE_HEADERS)
    # `return` would respond before the upload has arrived. To proxy a request, here to itself, nginx first reads the whole body.
    return f"""
    {respond}
    location /plain/headers {{ {added} {respond} }}
    location /plain/large/download {{ sendfile on; alias {folder}/download; }}
    location /plain/large/upload {{
      client_body_buffer_size 1m; proxy_pass_request_body off; proxy_set_header Content-Length "";
      proxy_pass http://127.0.0.1:$server_port/plain;
    }}
    """


@contextlib.contextmanager
def nginx(folder, listen, upstream_port=None, access_lua=None):
    """One nginx process. It proxies to `upstream_port`, or else is the upstream. `listen` has its `listen` directives.
    `access_lua` is a Lua module that returns the function to run before each request is proxied."""
    folder.mkdir()
    upstream = cached = ""
    if upstream_port:
        location = proxy_directives(folder)
        upstream = f"upstream service {{ server 127.0.0.1:{upstream_port}; keepalive 128; keepalive_requests 1000000000; }}"
        upstream += f"proxy_cache_path {folder}/cache keys_zone=responses:1m use_temp_path=off;"
        cached = "location /cached { proxy_pass http://service; proxy_cache responses; proxy_cache_valid 200 1h; }"
    else:
        location = upstream_directives(folder)
        (folder / "download").write_bytes(LARGE_BODY_BYTES * b"x")
    modules = lua_path = ""
    if access_lua:
        modules = "".join(f"load_module /usr/lib/nginx/modules/{name}_module.so;" for name in ("ndk_http", "ngx_http_lua"))
        (folder / "access.lua").write_text(access_lua)
        lua_path = f'lua_package_path "{folder}/?.lua;;";'
        location += 'access_by_lua_block { require("access")() }'
    (folder / "nginx.conf").write_text(f"""
{modules}
daemon off; master_process off; pid {folder}/pid; error_log stderr crit;
events {{ worker_connections 4096; }}
http {{
  access_log off; keepalive_requests 1000000000; keepalive_timeout 600s;
  log_format json escape=json '{json.dumps(NGINX_LOG_FIELDS, separators=(",", ":"))}';
  {lua_path}
  {upstream}
  server {{ {listen} location / {{ {location} }} {cached} }}
}}""")
    process = subprocess.Popen(["nginx", "-p", folder, "-c", folder / "nginx.conf"])
    try:
        # It writes this file once it listens.
        until("nginx", (folder / "pid").exists)
        yield process
    finally:
        process.kill()
        process.wait()
