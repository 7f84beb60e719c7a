"""The limits that real APIs publish, on a cluster and beside one ideal token bucket. Prints Markdown tables.

    python3 tests/bench/ordinary_limits.py --binary target/release/quorumgate
    python3 tests/bench/ordinary_limits.py --binary BINARY --tables steady --limits 10/s --nodes 3 --routing sticky --seconds 30

Tables:
  steady    tenants send at random times, at 30 % of their limit
  burst     a new tenant sends 20 requests at once
  flood     every request comes from a new address
  credit    busy tenants spend prepaid credit, beside a monthly quota; all rows share one cluster, and take turns

"waited" comes from quorumgate_quota_waits_total, and is n/a for a binary without that counter. "remaining error" is the distance in tokens
between the RateLimit header and an ideal bucket. A "false 429" rejects a request that an ideal bucket admits. Other rows have a new cluster each.
"""

import argparse
import dataclasses
import ipaddress
import itertools
import json
import pathlib
import random
from collections.abc import Iterable, Iterator

from ideal_bucket import Limit
from limited_cluster import ISSUER, LimitedCluster, Measurement, limited_cluster, start
from open_loop import Request, random_times
from workloads import authorizations

from cluster import tenant as tenant_name

LIMITS = [Limit(text) for text in ("5/min", "10/s", "60/min", "100/min", "1000/h", "5000/h", "100/s")]
FLOOD_LIMITS = [Limit("100/s"), Limit("100/min")]
ROUTINGS = ["round-robin", "sticky"]
BURST = 20
BURST_TENANTS = 5
BURST_INTERVAL_S = 0.2
# Appears only in X-Forwarded-For.
FIRST_ADDRESS = ipaddress.IPv4Address("10.0.0.0")
CREDIT_REQUESTS_PER_S = 30
CREDIT_ROUNDS = 2
# The heading of each row, by its route. The first row is the reference.
CREDIT_ROWS = {"monthly": "monthly quota", "credit": "credit", "bundle": "credit after a used-up month", "money": "credit in USD"}
CREDIT_GRANTS = {"credit": "1000000", "top-up": "1000000", "money": "10000"}
CREDIT_GATEWAY = f"""
issuers: {{{ISSUER}}}
quotas:
  monthly: {{key: tenant, limit: 1000000, period: month}}
  credit: {{key: tenant, limit: 0, period: never}}
  bundle: {{key: tenant, limit: 10, period: month, overflow: top-up}}
  top-up: {{key: tenant, limit: 0, period: never}}
  money: {{key: tenant, unit: USD, limit: 0, period: never}}
routes:
""" + "".join(
    f"  - {{name: {name}, match: {{path: /{name}}}, respond: {{status: 200, body: ok}}, access: {{issuers: [dev]}},"
    f" quotas: [{{quota: {name}, cost: {0.01 if name == 'money' else 1}}}]}}\n"
    for name in CREDIT_ROWS
)

Row = dict[str, str]


class Tenants:
    """With `round-robin`, each tenant sends to the nodes in turn. With `sticky`, each keeps to one node."""

    def __init__(self, cluster: LimitedCluster, count: int, routing: str, api_keys: bool = False) -> None:
        self.keys = authorizations(cluster.proxy.secret, count, api_keys)
        self.ports = cluster.ports
        self.turns = [itertools.count(tenant, 0 if routing == "sticky" else 1) for tenant in range(count)]

    def request(self, due_s: float, tenant: int) -> Request:
        return Request(due_s, self.ports[next(self.turns[tenant]) % len(self.ports)], "/", self.keys[tenant])

    def at_random(self, each_per_s: float, seconds: float) -> Iterator[Request]:
        for due_s in random_times(each_per_s * len(self.keys), seconds):
            yield self.request(due_s, random.randrange(len(self.keys)))


def columns(measurement: Measurement, *headings: str) -> Row:
    cells = measurement.cells()
    return {heading: cells[heading] for heading in headings}


def clusters(options: argparse.Namespace, sizes: list[int], routings: list[str]) -> Iterator[tuple[LimitedCluster, str, Row]]:
    """Yields each row's cluster, routing and first cells. The options override `sizes` and `routings`."""
    for limit, size, routing in itertools.product(options.limits or LIMITS, options.nodes or sizes, options.routing or routings):
        with limited_cluster(options.binary, size, limit) as cluster:
            yield cluster, routing, {"limit": f"`{limit}`", "nodes": str(size), "routing": routing}


def steady(options: argparse.Namespace) -> Iterator[Row]:
    for cluster, routing, row in clusters(options, [3, 5], ROUTINGS):
        each_per_s = cluster.limit.per_s * options.percent / 100
        count = max(1, min(options.tenants, round(options.rate_max / each_per_s)))
        tenants = Tenants(cluster, count, routing)
        cluster.send(tenants.at_random(each_per_s, options.warm_up))

        measurement = cluster.measure(tenants.at_random(each_per_s, options.seconds), options.seconds)
        figures = columns(measurement, "requests", "waited", "latency, p99", "remaining error, p99", "log entries/s", "false 429", "5xx")
        yield row | {"tenants": f"{count:,}"} | figures


def burst(options: argparse.Namespace) -> Iterator[Row]:
    for cluster, routing, row in clusters(options, [3], ROUTINGS):
        tenants = Tenants(cluster, BURST_TENANTS, routing)
        # Opens the connections, so that their setup is not measured.
        cluster.client.run(Request(0, port, "/unlimited", tenants.keys[0]) for port in BURST * cluster.ports)

        requests = [tenants.request((1 + tenant) * BURST_INTERVAL_S, tenant) for tenant in range(BURST_TENANTS) for _ in range(BURST)]
        measurement = cluster.measure(requests, 0)
        yield row | columns(measurement, "requests", "admitted", "ideal bucket admits", "waited", "latency, p99", "5xx")


def new_addresses(ports: list[int], path: str, per_s: float, seconds: float) -> Iterator[Request]:
    for number, due_s in enumerate(random_times(per_s, seconds)):
        yield Request(due_s, ports[number % len(ports)], path, f"x-forwarded-for: {FIRST_ADDRESS + number}")


def flood(options: argparse.Namespace) -> Iterator[Row]:
    cases = [("none", LIMITS[0], "/unlimited")] + [(f"`{limit}`", limit, "/") for limit in options.limits or FLOOD_LIMITS]
    for size, (name, limit, path) in itertools.product(options.nodes or [3], cases):
        with limited_cluster(options.binary, size, limit, key="address") as cluster:
            cluster.client.run(new_addresses(cluster.ports, "/unlimited", options.rate_max, options.warm_up))
            measurement = cluster.measure(new_addresses(cluster.ports, path, options.rate_max, options.seconds), options.seconds)
        figures = columns(measurement, "requests/s", "waited", "CPU per request", "log entries/s", "false 429", "5xx")
        yield {"limit": name, "nodes": str(size)} | figures


@dataclasses.dataclass
class Costs:
    """The sums of one row over all rounds."""

    requests: int = 0
    admitted: int = 0
    waits: int = 0
    cpu_ns: int = 0
    entries: int = 0
    written_bytes: int = 0
    seconds: float = 0

    def measure(self, cluster: LimitedCluster, requests: Iterable[Request], seconds: float) -> None:
        written_before = sum(node.disk()[1] for node in cluster.nodes)
        measurement = cluster.measure(requests, seconds)
        self.written_bytes += sum(node.disk()[1] for node in cluster.nodes) - written_before
        self.requests += len(measurement.exchanges)
        self.admitted += sum(exchange.is_admitted for exchange in measurement.exchanges)
        self.waits += measurement.waits or 0
        self.cpu_ns += measurement.cpu_ns
        self.entries += measurement.entries
        self.seconds += measurement.seconds

    def cells(self, reference: "Costs") -> Row:
        cpu_ns = self.cpu_ns / self.requests
        return {
            "requests": f"{self.requests:,}",
            "not admitted": f"{self.requests - self.admitted:,}",
            "waited": f"{100 * self.waits / self.requests:.2f} %",
            "CPU per request": f"{cpu_ns / 1000:.0f} µs",
            "CPU ratio": f"{cpu_ns / (reference.cpu_ns / reference.requests):.2f}",
            "log entries/s": f"{self.entries / self.seconds:.1f}",
            "written per request": f"{self.written_bytes / self.requests:,.0f} B",
        }


def to_route(requests: Iterable[Request], route: str) -> Iterator[Request]:
    return (dataclasses.replace(request, path=f"/{route}") for request in requests)


def credit(options: argparse.Namespace) -> Iterator[Row]:
    count = max(1, min(options.tenants, round(options.rate_max / CREDIT_REQUESTS_PER_S)))
    costs = {route: Costs() for route in CREDIT_ROWS}

    # The limit serves only the comparison with an ideal bucket, which this table leaves out.
    with start(options.binary, (options.nodes or [3])[0], LIMITS[-1], CREDIT_GATEWAY) as cluster:
        for (quota, amount), name in itertools.product(CREDIT_GRANTS.items(), map(tenant_name, range(count))):
            cluster.nodes[0].ask(f"/v1/quotas/{quota}/grants", json.dumps({"key": {"tenant": name}, "amount": amount, "id": name}))

        tenants = Tenants(cluster, count, (options.routing or ROUTINGS)[0])
        for route in CREDIT_ROUNDS * list(CREDIT_ROWS):
            cluster.history.clear()
            # A node sizes its prefetch by the demand of 2 s.
            cluster.send(to_route(tenants.at_random(CREDIT_REQUESTS_PER_S, 2 + options.warm_up), route))
            costs[route].measure(cluster, to_route(tenants.at_random(CREDIT_REQUESTS_PER_S, options.seconds), route), options.seconds)

    for route, heading in CREDIT_ROWS.items():
        yield {"paid from": heading, "tenants": f"{count:,}"} | costs[route].cells(costs["monthly"])


TABLES = {
    "steady": ("Tenants at {percent:g} % of their limit", steady),
    "burst": (f"A first burst of {BURST} requests, from each of {BURST_TENANTS} tenants", burst),
    "flood": ("A new address with every request", flood),
    "credit": (f"Tenants that send {CREDIT_REQUESTS_PER_S} requests per second each", credit),
}


def print_table(title: str, rows: Iterable[Row]) -> None:
    print(f"### {title}\n")
    for number, row in enumerate(rows):
        if number == 0:
            print(f"| {' | '.join(row)} |\n|{'---|' * len(row)}")
        print(f"| {' | '.join(row.values())} |", flush=True)
    print()


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--binary", required=True, type=lambda path: pathlib.Path(path).resolve())
    parser.add_argument("--tables", nargs="+", choices=TABLES, default=list(TABLES))
    parser.add_argument("--limits", nargs="+", type=Limit, help="such as 100/min; each table has its own default")
    parser.add_argument("--nodes", nargs="+", type=int, help="default: 3, and also 5 for steady")
    parser.add_argument("--routing", nargs="+", choices=ROUTINGS, help="for steady, burst and credit")
    parser.add_argument("--seconds", type=float, default=4, help="the measured time of each row (default: %(default)s)")
    parser.add_argument("--warm-up", type=float, default=1, help="seconds of load before steady, flood and credit (default: %(default)s)")
    parser.add_argument("--tenants", type=int, default=1000, help="for steady and credit (default: %(default)s)")
    parser.add_argument("--percent", type=float, default=30, help="of the limit, for steady (default: %(default)s)")
    parser.add_argument(
        "--rate-max", type=float, default=3000, help="requests per second of flood; steady and credit drop tenants to stay within it (default: %(default)s)"
    )
    parser.add_argument("--seed", type=int, default=0, help="of the arrival times (default: %(default)s)")
    options = parser.parse_args()

    for name in options.tables:
        random.seed(options.seed)
        title, rows = TABLES[name]
        print_table(title.format(percent=options.percent), rows(options))


if __name__ == "__main__":
    main()
