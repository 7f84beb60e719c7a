"""The gateway configuration and the workloads of the CPU benchmarks, and the nginx that serves as upstream and as reference."""

import contextlib
import dataclasses
import subprocess
import time

from cluster import token, until


@dataclasses.dataclass(frozen=True)
class Workload:
    path: str
    tenants: int = 0
    keep_alive: bool = True
    http2_over_tls: bool = False

    def requests(self, secret):
        """One HTTP/1.1 request per tenant."""
        head = f"GET {self.path} HTTP/1.1\r\nhost: localhost\r\n".encode()
        if not self.keep_alive:
            head += b"connection: close\r\n"
        now = int(time.time())
        credentials = [b"authorization: Bearer " + token(secret, number, now) + b"\r\n" for number in range(self.tenants)]
        return [head + credential + b"\r\n" for credential in credentials or [b""]]


WORKLOADS = {
    "plain": Workload("/plain"),
    "new-connection": Workload("/plain", keep_alive=False),
    "http2-tls": Workload("/plain", http2_over_tls=True),
    "jwt": Workload("/jwt", tenants=1),
    "jwt-3-quotas": Workload("/quotas", tenants=1),
    "jwt-3-quotas-monthly": Workload("/monthly", tenants=1),
    "1000-tenants": Workload("/quotas", tenants=1000),
    "1000-tenants-leases": Workload("/leases", tenants=1000),
    "100000-tenants": Workload("/quotas", tenants=100_000),
}


def configuration(upstream_port, has_monthly=True, routes=0):
    """`has_monthly` is false for a binary that has no calendar quotas. Unused routes are added until there are `routes`."""
    route = "  - {{name: {0}, match: {{path: /{0}}}, upstream: service, {1}}}\n".format
    monthly = "  monthly: {key: tenant, limit: 1000000000000, period: month}\n" if has_monthly else ""
    text = f"""
upstreams: {{service: {{endpoints: ["http://127.0.0.1:{upstream_port}"], idle_timeout: 600s}}}}
issuers:
  dev: {{issuer: quorumgate-dev, audiences: [quorumgate], keys: [{{kid: dev, algorithm: HS256, secret: {{file: dev.secret}}}}]}}
quotas:
  per-tenant: {{key: tenant, limit: 1000000/s, burst: 5000000}}
  per-client: {{key: [tenant, client], limit: 1000000/s, burst: 5000000}}
  per-route: {{key: route, limit: 1000000/s, burst: 5000000}}
  modest: {{key: tenant, limit: 300/s, burst: 600}}
  small: {{key: tenant, limit: 100/s, burst: 200}}
{monthly}routes:
"""
    text += route("plain", "access: public")
    text += route("jwt", "access: {issuers: [dev]}")
    text += route("quotas", "access: {issuers: [dev]}, quotas: [per-tenant, per-client, per-route]")
    # Busy tenants exceed the allowance of this limit, so each needs a lease.
    text += route("leases", "access: {issuers: [dev]}, quotas: [modest, per-client, per-route]")
    text += route("small", "access: {issuers: [dev]}, quotas: [small]")
    if has_monthly:
        text += route("monthly", "access: {issuers: [dev]}, quotas: [per-tenant, per-client, per-route, monthly]")
    return text + "".join(route(f"other-{number}", "access: public") for number in range(routes - text.count("match:")))


def has_calendar_quotas(binary):
    return subprocess.run([binary, "usage", "--help"], capture_output=True, check=False).returncode == 0


@contextlib.contextmanager
def nginx(folder, listen, upstream_port=None, access_lua=None):
    """One nginx process. It proxies to `upstream_port`, or else responds with 100 bytes. `listen` has its `listen` directives."""
    folder.mkdir()
    location = f"return 200 {100 * 'x'};"
    upstream = ""
    if upstream_port:
        location = 'proxy_pass http://service; proxy_http_version 1.1; proxy_set_header Connection "";'
        upstream = f"upstream service {{ server 127.0.0.1:{upstream_port}; keepalive 128; keepalive_requests 1000000000; }}"
    modules = ""
    if access_lua:
        modules = "".join(f"load_module /usr/lib/nginx/modules/{name}_module.so;" for name in ("ndk_http", "ngx_http_lua"))
        location += f"access_by_lua_block {{ {access_lua} }}"
    (folder / "nginx.conf").write_text(f"""
{modules}
daemon off; master_process off; pid {folder}/pid; error_log stderr crit;
events {{ worker_connections 4096; }}
http {{
  access_log off; keepalive_requests 1000000000; keepalive_timeout 600s;
  {upstream}
  server {{ {listen} location / {{ {location} }} }}
}}""")
    process = subprocess.Popen(["nginx", "-p", folder, "-c", folder / "nginx.conf"])
    try:
        # It writes this file once it listens.
        until("nginx", (folder / "pid").exists)
        yield process
    finally:
        process.kill()
