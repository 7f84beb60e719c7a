"""The time and the peak memory in which `quorumgate simulate` evaluates a change on a whole access log.

`--plan` stops before the simulated cluster runs. The logs have the same request rate, so a longer one covers
more time. Each is in three files, and in the order in which its responses ended.
"""

import argparse
import contextlib
import datetime
import json
import os
import pathlib
import random
import subprocess
import tempfile
import time

BEFORE = """
upstreams: {shop: {endpoints: "127.0.0.1:9000"}}
quotas:
  rate: {key: tenant, limit: 600/min}
  visitors: {key: address, limit: 600/min}
  monthly: {key: tenant, limit: 10000000, period: month}
routes:
  - {name: search, match: {path: /search}, upstream: shop, access: public, quotas: [visitors]}
  - name: orders
    match: {path: /orders}
    upstream: shop
    access: {api_keys: true}
    require: {known-method: "request.method in ['GET', 'POST']"}
    values: {rows: int(request.query.limit)}
    quotas: [rate, {quota: monthly, cost: {value: rows, max: 100}}]
"""
AFTER = BEFORE.replace("600/min", "2/min")
START = datetime.datetime(2027, 1, 5, tzinfo=datetime.UTC)
REQUESTS_PER_S = 20
TENANTS = 1_000
NODES = 3


def line(number: int, chance: random.Random, addresses: int) -> str:
    total_us = int(chance.expovariate(1 / 200_000)) + 100
    address = chance.randrange(addresses)
    entry: dict[str, object] = {
        "time": (START + datetime.timedelta(seconds=number / REQUESTS_PER_S)).isoformat(timespec="milliseconds"),
        "id": f"{number:032x}",
        "address": f"10.{address >> 16 & 255}.{address >> 8 & 255}.{address & 255}",
        "method": "GET",
        "host": "api.example",
        "path": f"/search?q={number}",
        "route": "search",
        "upstream": "shop",
        "status": 200,
        "admitted_us": 50,
        "upstream_us": total_us - 100,
        "head_us": total_us,
        "total_us": total_us,
    }
    if number % 2:
        rows = chance.randint(1, 100)
        entry |= {
            "tenant": f"tenant-{chance.randrange(TENANTS)}",
            "client": "app",
            "path": f"/orders/{number}?limit={rows}",
            "route": "orders",
            "billed": [{"quota": "monthly", "amount": str(rows)}],
        }
    return json.dumps(entry) + "\n"


def measure(simulator: pathlib.Path, folder: pathlib.Path, lines: int, addresses: int) -> None:
    chance = random.Random(1)
    logs = [folder / f"node-{number}.log" for number in range(NODES)]
    with contextlib.ExitStack() as stack:
        files = [stack.enter_context(log.open("w")) for log in logs]
        for number in range(lines):
            files[number % NODES].write(line(number, chance, addresses))

    arguments = [simulator, "simulate", "before.yaml", "after.yaml", "--plan", "--traffic", *logs]
    notes = folder / "notes"
    started_s = time.monotonic()
    with notes.open("w") as errors:
        process = subprocess.Popen(arguments, cwd=folder, stdout=subprocess.DEVNULL, stderr=errors)
        _, status, usage = os.wait4(process.pid, 0)
    seconds = time.monotonic() - started_s
    process.returncode = os.waitstatus_to_exitcode(status)

    assert process.returncode == 0 and f"({lines} of {lines} requests)" in notes.read_text(), notes.read_text()
    print(f"| {lines:,} | {addresses:,} | {seconds:.1f} s | {usage.ru_maxrss / 1024:.0f} MiB |", flush=True)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--binary", type=pathlib.Path, required=True, help="the gateway; the simulator is beside it")
    parser.add_argument("--lines", type=int, nargs="+", default=[100_000, 1_000_000])
    parser.add_argument("--addresses", type=int, default=5_000, help="the number of client addresses")
    options = parser.parse_args()

    print("| lines | addresses | time | peak memory |\n|---|---|---|---|")
    with tempfile.TemporaryDirectory() as temporary:
        folder = pathlib.Path(temporary)
        (folder / "before.yaml").write_text(BEFORE)
        (folder / "after.yaml").write_text(AFTER)
        for lines in options.lines:
            measure(options.binary.resolve().with_name("quorumgate-simulation"), folder, lines, options.addresses)


if __name__ == "__main__":
    main()
