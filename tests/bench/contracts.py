"""The cost of OpenAPI contracts: CPU per validated request, and the time and memory to apply contracts of several sizes.

    python3 tests/bench/contracts.py --binary target/release/quorumgate

One node, with nginx as its upstream. The same 1 KB body goes to a route without a contract and to one with, in interleaved runs. The
node has one core, and the load generator and the upstream another. While a contract is applied, one client measures the latency of
another route. Needs two cores, nginx and wrk.
"""

import argparse
import concurrent.futures
import http.client
import json
import os
import pathlib
import re
import statistics
import subprocess
import sys
import tempfile
import time
from typing import Any

from workloads import nginx

sys.path.insert(0, str(pathlib.Path(__file__).parent.parent / "third_party"))
from gateway import Gateway, free_ports

PLAIN = """
upstreams: {service: {endpoints: "http://127.0.0.1:PORT"}}
routes:
  - {name: plain, match: {path: /plain}, upstream: service, access: public}
"""
VALIDATED = """  - {name: api, match: {path: /api}, upstream: service, access: public, contract: api}
contracts: {api: {file: api.json, base: /api}}
"""
BODY = {
    "customer": "7c9e6679-7425-40de-944b-e07fc1f90ae7",
    "placed": "2026-03-01T12:00:00Z",
    "state": "new",
    "note": "Leave the parcel with the neighbours if the door is not opened. " * 3,
    "address": {"name": "A. Customer", "street": "12 Long Street", "city": "Springfield", "zip": "12345"},
    "items": [{"sku": f"SKU-{n:06}", "title": "A box of green tea, 250 g", "quantity": n + 1, "price": 4.5} for n in range(8)],
}


def record(**properties: Any) -> dict[str, Any]:
    return {"type": "object", "required": list(properties), "additionalProperties": False, "properties": properties}


def contract(operations: int) -> dict[str, Any]:
    """Each operation has its own schema for BODY, and 4 KB of JSON."""
    text = {"type": "string", "maxLength": 500, "description": "Describes the property in a sentence or two. " * 11}
    item = record(
        sku={"type": "string", "pattern": "^SKU-[0-9]+$"},
        title=text,
        quantity={"type": "integer", "minimum": 1},
        price={"type": "number", "minimum": 0},
    )
    order = record(
        customer={"type": "string", "format": "uuid"},
        placed={"type": "string", "format": "date-time"},
        state={"type": "string", "enum": ["new", "paid"]},
        note=text,
        address=record(name=text, street=text, city=text, zip={"type": "string", "pattern": "^[0-9]{5}$"}),
        items={"type": "array", "items": item},
    )
    paths = {}
    for number in range(operations):
        content = {"content": {"application/json": {"schema": {"$ref": f"#/components/schemas/Order{number}"}}}}
        parameter = {"name": "id", "in": "path", "required": True, "schema": {"type": "integer"}}
        operation = {"operationId": f"put{number}", "parameters": [parameter], "requestBody": content}
        paths[f"/orders{number}/{{id}}"] = {"post": operation | {"responses": {"200": {"description": "The order."} | content}}}
    schemas = {f"Order{number}": order for number in range(operations)}
    return {"openapi": "3.0.3", "info": {"title": "Orders", "version": "1"}, "paths": paths, "components": {"schemas": schemas}}


def cpu_us(gateway: Gateway, route: str, seconds: int) -> float:
    def used_ns() -> int:
        threads = pathlib.Path(f"/proc/{gateway.process.pid}/task").iterdir()
        return sum(int((thread / "schedstat").read_text().split()[0]) for thread in threads if "worker" in (thread / "comm").read_text())

    before = used_ns()
    url = f"http://127.0.0.1:{gateway.http}/{route}/orders7/1"
    command = ["wrk", "-t1", "-c64", f"-d{seconds}", "-s", gateway.folder / "post.lua", url]
    report = subprocess.run(command, capture_output=True, text=True, check=True).stdout
    assert "Non-2xx" not in report, report
    return (used_ns() - before) / int(re.findall(r"(\d+) requests in", report)[0]) / 1000


def compare_routes(gateway: Gateway, rounds: int) -> None:
    body = json.dumps(BODY, separators=(",", ":"))
    script = f'wrk.method = "POST"\nwrk.headers["content-type"] = "application/json"\nwrk.body = [==[{body}]==]\n'
    (gateway.folder / "post.lua").write_text(script)
    runs = [(cpu_us(gateway, "plain", 1), cpu_us(gateway, "api", 1)) for _ in range(rounds)]
    plain, validated = (statistics.median(column) for column in zip(*runs, strict=True))
    added = statistics.median(after / before for before, after in runs) * 100 - 100
    print(f"a body of {len(body)} bytes: {plain:.1f} µs without a contract, {validated:.1f} µs with one ({added:+.0f} %)", flush=True)


def timed_apply(gateway: Gateway) -> tuple[float, float]:
    """The seconds that `apply` takes, and the slowest request meanwhile in ms."""
    connection = http.client.HTTPConnection("127.0.0.1", gateway.http)
    slowest = 0.0
    start = time.monotonic()
    with concurrent.futures.ThreadPoolExecutor() as pool:
        applied = pool.submit(gateway.command, "apply", gateway.folder / "gateway.yaml")
        while not concurrent.futures.wait([applied], timeout=0.002).done:
            sent = time.monotonic()
            connection.request("GET", "/plain")
            response = connection.getresponse()
            response.read()
            assert response.status == 200, f"a request got {response.status} during the apply"
            slowest = max(slowest, time.monotonic() - sent)
        applied.result()
    return time.monotonic() - start, slowest * 1000


def apply_contract(gateway: Gateway, configuration: str, operations: int) -> None:
    document = json.dumps(contract(operations))
    (gateway.folder / "api.json").write_text(document)
    (gateway.folder / "gateway.yaml").write_text(configuration + VALIDATED)
    start = time.monotonic()
    subprocess.run([gateway.binary, "check", gateway.folder / "gateway.yaml"], capture_output=True, check=True)
    compile_s = time.monotonic() - start
    before_kib = gateway.memory_kib()
    apply_s, slowest_ms = timed_apply(gateway)
    print(
        f"{operations} operations, {len(document) / 1e6:.1f} MB: check {compile_s:.2f} s, apply {apply_s:.2f} s, "
        f"slowest request {slowest_ms:.0f} ms, peak memory +{(gateway.memory_kib() - before_kib) / 1024:.0f} MiB",
        flush=True,
    )


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--binary", required=True, type=lambda path: pathlib.Path(path).resolve())
    parser.add_argument("--rounds", type=int, default=25)
    parser.add_argument("--operations", type=int, nargs="+", default=[250, 1250, 2500])
    options = parser.parse_args()
    port = free_ports(20)[-1]
    configuration = PLAIN.replace("PORT", str(port))
    load_core, node_core = sorted(os.sched_getaffinity(0))[:2]
    # Child processes inherit the affinity, and a node starts one worker per core that it may use.
    os.sched_setaffinity(0, {load_core})
    with tempfile.TemporaryDirectory() as root, nginx(pathlib.Path(root) / "nginx", f"listen 127.0.0.1:{port};"):
        for operations in options.operations:
            os.sched_setaffinity(0, {node_core})
            gateway = Gateway(options.binary, pathlib.Path(tempfile.mkdtemp(dir=root)), configuration)
            os.sched_setaffinity(0, {load_core})
            try:
                apply_contract(gateway, configuration, operations)
                if operations == options.operations[0]:
                    compare_routes(gateway, options.rounds)
            finally:
                gateway.process.kill()
                gateway.process.wait()


if __name__ == "__main__":
    main()
