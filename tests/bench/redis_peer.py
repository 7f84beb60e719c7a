"""nginx with one Redis script that does the work of the README's configuration: an API key, a token bucket and a monthly quota.

A request takes one round trip on a pooled connection. The single Redis has neither persistence nor a replica, so a crash would lose all usage.
The replicated one gives the guarantee of a cluster: it has two replicas, all three sync every write, and an admitted request waits for one replica.
Needs redis-server, and nginx with Debian's libnginx-mod-http-lua and lua-nginx-redis.
"""

import contextlib
import hashlib
import pathlib
import socket
import subprocess
from collections.abc import Iterator

from ideal_bucket import Limit
from workloads import MONTHLY_LIMIT, api_key, nginx

from cluster import free_ports, tenant, until

# Returns the status, and what remains of each limit. A rejected request is charged to neither.
# The time comes from nginx, and one hash has both limits of a tenant, so that a request takes only three commands.
SCRIPT = """
local tenant = redis.call("GET", KEYS[1])
if not tenant then return {{401}} end

local now_ms, month = ARGV[1], ARGV[2]
local state = redis.call("HMGET", tenant, "tokens", "at", month)
local elapsed_ms = math.max(0, now_ms - (state[2] or 0))
local tokens = math.min({limit.burst}, (state[1] or 0) + elapsed_ms * {limit.per_s} / 1000)
local left = tonumber(state[3]) or {monthly}
if tokens < 1 or left < 1 then return {{429, tokens, left}} end

redis.call("HSET", tenant, "tokens", tokens - 1, "at", now_ms, month, left - 1)
return {{200, tokens - 1, left - 1}}
"""
# The body of a Lua module that returns the access handler.
HANDLER = """
local ffi = require("ffi")
local client = require("nginx.redis")
ffi.cdef("int SHA256_Init(void *); int SHA256_Update(void *, const char *, size_t); int SHA256_Final(char *, void *);")
local context, digest = ffi.new("uint64_t[16]"), ffi.new("char[32]")
local month, month_end, policy = nil, 0, nil

local function sha256(text)
  ffi.C.SHA256_Init(context)
  ffi.C.SHA256_Update(context, text, #text)
  ffi.C.SHA256_Final(digest, context)
  return ffi.string(digest, 32)
end

local function start_month(now)
  local date = os.date("*t", now)
  local start = os.time({{year = date.year, month = date.month, day = 1, hour = 0}})
  month = os.date("%Y-%m", now)
  month_end = os.time({{year = date.year, month = date.month + 1, day = 1, hour = 0}})
  policy = '"rate";q={limit.burst};w={limit.period_s}, "monthly";q={monthly};w=' .. (month_end - start)
end

return function()
  local key = ngx.var.http_x_api_key
  if not key then return ngx.exit(401) end
  local now = ngx.time()
  if now >= month_end then start_month(now) end

  local redis = client:new()
  assert(redis:connect("127.0.0.1", {port}))
  local reply = assert(redis:evalsha("{script_hash}", 1, sha256(key), ngx.now() * 1000, month))
  local status, tokens, left = reply[1], reply[2], reply[3]
  if status == 200 and {replicas} > 0 then assert(redis:wait(1, 0)) end
  redis:set_keepalive(600000, 256)
  if status == 401 then return ngx.exit(401) end

  ngx.header["RateLimit-Policy"] = policy
  ngx.header["RateLimit"] = string.format('"rate";r=%d, "monthly";r=%d;t=%d', tokens, left, month_end - now)
  if status == 429 then
    ngx.header["Retry-After"] = left < 1 and month_end - now or math.ceil(1 / {limit.per_s})
    return ngx.exit(429)
  end
  ngx.req.clear_header("X-Api-Key")
end
"""


def load(port: int, script: str, tenants: int) -> str:
    """Stores the script, and each tenant under the SHA-256 of its API key. Returns the hash of the script."""
    client = ["redis-cli", "-e", "-h", "127.0.0.1", "-p", str(port)]
    commands = ""
    for number in range(tenants):
        digest = "".join(f"\\x{byte:02x}" for byte in hashlib.sha256(api_key(number).encode()).digest())
        commands += f'SET "{digest}" {tenant(number)}\n'
    subprocess.check_output(client, input=commands, text=True)
    return subprocess.check_output([*client, "SCRIPT", "LOAD", script], text=True).strip()


@contextlib.contextmanager
def redis(folder: pathlib.Path, port: int, *options: str) -> Iterator[int]:
    """Yields the id of the process."""
    folder.mkdir(parents=True)
    command = ["redis-server", "--bind", "127.0.0.1", "--port", str(port), "--save", "", *options]
    with subprocess.Popen(command, cwd=folder, stdout=subprocess.DEVNULL) as process:
        try:
            until("Redis", lambda: socket.create_connection(("127.0.0.1", port))).close()
            yield process.pid
        finally:
            process.kill()


def online_replicas(port: int) -> int:
    return subprocess.check_output(["redis-cli", "-p", str(port), "INFO", "replication"], text=True).count("state=online")


@contextlib.contextmanager
def nginx_with_redis(folder: pathlib.Path, upstream_port: int, limit: Limit, tenants: int, replicas: int = 0) -> Iterator[tuple[list[int], int]]:
    """Yields the ids of all processes, and the port of nginx."""
    http, port, *replica_ports = free_ports(2 + replicas)
    durable = ["--appendonly", "yes", "--appendfsync", "always", "--repl-diskless-sync-delay", "0"] if replicas else []
    with contextlib.ExitStack() as stack:
        pids = [stack.enter_context(redis(folder / "redis", port, *durable))]
        for replica in replica_ports:
            pids.append(stack.enter_context(redis(folder / f"replica-{replica}", replica, *durable, "--replicaof", "127.0.0.1", str(port))))
        until("the replicas of Redis", lambda: online_replicas(port) == replicas)
        script_hash = load(port, SCRIPT.format(limit=limit, monthly=MONTHLY_LIMIT), tenants)

        handler = HANDLER.format(limit=limit, monthly=MONTHLY_LIMIT, port=port, script_hash=script_hash, replicas=replicas)
        proxy = stack.enter_context(nginx(folder / "proxy", f"listen 127.0.0.1:{http};", upstream_port, handler))
        yield [proxy.pid, *pids], http
