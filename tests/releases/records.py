"""Writes each kind of replicated state that a release supports, and verifies later that the cluster still has it.

Each `write_*` function returns its check, so the expected values stay next to the calls that cause them.
"""

import itertools
import json
from collections.abc import Callable
from typing import Any

from nodes import Cluster, Node, Release, bench, until

Check = Callable[[], None]

# A check of a quota uses up a tenant's tokens, so each quota is written for this many tenants.
VERIFICATIONS_MAX = 4
BURST = 5
# Below BURST, because protocol 3 does not top up a bucket when its limit is raised.
PLAN_BURST = 4
CREDIT = 2
GRANT = 4
SPENT = 3
# The admin API's lists, by the field that has the entries.
LISTS = {
    "keys": "/v1/keys",
    "operators": "/v1/operators",
    "orders": "/v1/audit",
    "revisions": "/v1/revisions",
    "revocations": "/v1/revocations",
    "tenants": "/v1/tenants",
}


def configuration(protocol: int, upstream: int, version: str) -> str:
    """A gateway configuration with the features of this protocol. No quota refills by a whole token during a test."""
    quotas = [
        f"bucket: {{key: tenant, limit: {{rate: 1/30d, burst: {BURST}}}}}",
        f"window: {{key: [tenant, client], limit: {{at_most: 10 in any 1d}}, burst: {BURST}}}",
    ]
    routes = {
        "version": f"access: public, respond: {{status: 200, body: {version}}}",
        "open": "upstream: echo, access: {issuers: [dev]}",
        "bucket": "upstream: echo, access: {issuers: [dev]}, quotas: [bucket]",
        "window": "upstream: echo, access: {issuers: [dev]}, quotas: [window]",
    }
    if protocol >= 3:
        routes["keyed"] = "upstream: echo, access: {api_keys: true, scopes: [orders]}"
        routes["payments"] = "upstream: echo, access: {issuers: [dev]}, idempotency_keys: {keep_for: 1d}"
    if protocol >= 4:
        quotas.append(f"credit: {{key: tenant, limit: {CREDIT}, period: never}}")
        routes["credit"] = "upstream: echo, access: {issuers: [dev]}, quotas: [credit]"
    lines = [
        f'upstreams: {{echo: {{endpoints: ["http://127.0.0.1:{upstream}"]}}}}',
        "issuers:",
        "  dev: {issuer: quorumgate-dev, audiences: [quorumgate], keys: [{kid: dev, algorithm: HS256, secret: {file: dev.secret}}]}",
        f"plans: {{small: {{limits: {{bucket: {{rate: 1/30d, burst: {PLAN_BURST}}}}}}}}}",
        "quotas:",
        *(f"  {quota}" for quota in quotas),
        "routes:",
        *(f"  - {{name: {name}, match: {{path: /{name}}}, {rest}}}" for name, rest in routes.items()),
    ]
    return "\n".join(lines) + "\n"


def expect(what: str, found: object, expected: object) -> None:
    assert found == expected, f"{what}: found {found!r}, expected {expected!r}"


def includes(current: Any, stored: Any) -> bool:
    """Whether `current` has everything that `stored` has. A later release may add fields, and a list may have grown."""
    if isinstance(stored, dict):
        # `used_ms` is the last use of an API key.
        fields = stored.keys() - {"used_ms"}
        return isinstance(current, dict) and all(field in current and includes(current[field], stored[field]) for field in fields)
    if isinstance(stored, list):
        return isinstance(current, list) and all(any(includes(candidate, entry) for candidate in current) for entry in stored)
    return current == stored


class Records:
    """What one release has written to a cluster."""

    def __init__(self, cluster: Cluster, protocol: int, upstream: int) -> None:
        self.cluster = cluster
        self.protocol = protocol
        self.upstream = upstream
        self.admin = cluster.nodes[0].call
        self.tenants = itertools.count()
        self.checks: list[Check] = []
        # The response of /version in each revision.
        self.versions: dict[int, str] = {}

    def apply(self, protocol: int, version: str, query: str = "") -> None:
        revision = self.apply_text(configuration(protocol, self.upstream, version), query)
        self.versions[revision] = version

    def apply_text(self, text: str, query: str = "") -> int:
        """Returns the new revision once every node serves it."""
        revision: int = self.retry("POST", self.cluster.nodes[0].release.config_path + query, text)["revision"]
        self.cluster.wait_until_ready()
        return revision

    def bootstrap(self, release: Release, snapshots: bool = False) -> None:
        self.cluster.launch(release, snapshots=snapshots)
        for node in self.cluster.nodes:
            until(f"the admin listener of {node.name}", node.metrics)
        self.retry("POST", "/v1/cluster/init")

    def retry(self, method: str, path: str, body: str | dict[str, Any] | None = None) -> Any:
        """Repeats an admin call until it succeeds. A timeout reports the last error."""
        errors: list[AssertionError] = []

        def attempt() -> Any:
            try:
                return self.admin(method, path, body)
            except AssertionError as error:
                errors.append(error)
                return None

        try:
            return until(f"a successful {method} {path}", attempt, every_s=0.5)
        except AssertionError as timeout:
            raise (errors[-1] if errors else timeout) from None

    def write(self, batch: str) -> None:
        self.apply(self.protocol, batch)
        self.checks += [self.write_rate_limit("/bucket", BURST), self.write_rate_limit("/window", BURST)]
        if self.protocol >= 3:
            self.checks += [
                self.write_rate_limit("/bucket", PLAN_BURST, plan="small"),
                self.write_api_keys(batch),
                self.write_operators(batch),
                self.write_revocations(),
                self.write_idempotent_response(),
            ]
        if self.protocol >= 4:
            self.checks.append(self.write_credit())

    def finish(self) -> None:
        """Records the state that each batch changes. Call it after the last one."""
        if self.protocol >= 3:
            self.apply(self.protocol, "trial", "?confirm_within=1h")
            self.checks.append(self.record_lists())
        self.checks.append(self.record_cluster())
        self.cluster.wait_for_returned_leases()

    def force_snapshots(self) -> None:
        """Fills the log until every node has a snapshot with all earlier writes."""
        self.cluster.wait_for_returned_leases()
        # The first snapshot to appear may have been started before the last write.
        for _ in range(2):
            before = {node: node.snapshot_written_ns() for node in self.cluster.nodes}

            def fill_log(before: dict[Node, int | None] = before) -> bool:
                self.statuses("/bucket", next(self.tenants), 1)
                return all(node.snapshot_written_ns() != written_ns for node, written_ns in before.items())

            until("a snapshot on every node", fill_log)

    def verify(self) -> None:
        for check in self.checks:
            check()

    def statuses(self, path: str, tenant: int, count: int) -> list[int]:
        """Sends a tenant's requests to the nodes in turn."""
        nodes = itertools.islice(itertools.cycle(self.cluster.nodes), count)
        return [node.request(path, self.cluster.authorization(tenant)).status for node in nodes]

    def expect_on_every_node(self, what: str, path: str, headers: dict[str, str], status: int) -> None:
        for node in self.cluster.nodes:
            expect(f"{what} on {node.name}", node.request(path, headers).status, status)

    def expect_tokens(self, path: str, tenant: int, tokens: int) -> None:
        # The surplus reaches every node, because any of them may hold the last token.
        surplus = len(self.cluster.nodes)
        statuses = self.statuses(path, tenant, tokens + surplus)
        expect(f"the tokens of {bench.tenant(tenant)} for {path}", sorted(statuses), [200] * tokens + [429] * surplus)

    def write_rate_limit(self, path: str, burst: int, plan: str | None = None) -> Check:
        tenants = list(itertools.islice(self.tenants, VERIFICATIONS_MAX))
        if plan:
            self.retry("POST", "/v1/tenants", {"tenants": {bench.tenant(tenant): {"plan": plan} for tenant in tenants}})
        for tenant in tenants:
            expect(f"the first requests to {path}", self.statuses(path, tenant, SPENT), [200] * SPENT)
        return lambda: self.expect_tokens(path, tenants.pop(), burst - SPENT)

    def write_credit(self) -> Check:
        tenants = list(itertools.islice(self.tenants, VERIFICATIONS_MAX))

        def grant(tenant: int) -> None:
            order = {"id": f"order-{tenant}", "key": {"tenant": bench.tenant(tenant)}, "amount": str(GRANT)}
            self.admin("POST", "/v1/quotas/credit/grants", order)

        def used(tenant: int) -> list[str]:
            return [row["used"] for row in self.admin("GET", f"/v1/usage?quota=credit&tenant={bench.tenant(tenant)}")["usage"]]

        def check() -> None:
            tenant = tenants.pop()
            expect("the billed usage", used(tenant), [str(SPENT)])
            # The cluster knows this order's ID, so it grants nothing more.
            grant(tenant)
            self.expect_tokens("/credit", tenant, CREDIT + GRANT - SPENT)

        for tenant in tenants:
            grant(tenant)
            expect("the first requests to /credit", self.statuses("/credit", tenant, SPENT), [200] * SPENT)
        until("the report of the usage", lambda: all(used(tenant) == [str(SPENT)] for tenant in tenants), every_s=0.5)
        return check

    def write_api_keys(self, batch: str) -> Check:
        def create(name: str, scope: str = "orders") -> str:
            return self.admin("POST", "/v1/keys", {"name": f"{batch}-{name}", "tenant": "acme", "scopes": [scope]})["key"]

        def rotate(name: str, overlap: str) -> str:
            return self.admin("POST", f"/v1/keys/{batch}-{name}/rotate", {"overlap": overlap})["key"]

        cases = [
            ("a valid API key", create("valid"), 200),
            ("an API key with another scope", create("reports", "reports"), 403),
            ("a deleted API key", create("deleted"), 401),
            ("the old secret of a rotated API key", create("rotated"), 200),
            ("the new secret of a rotated API key", rotate("rotated", "1d"), 200),
        ]
        self.admin("DELETE", f"/v1/keys/{batch}-deleted")

        def check() -> None:
            for what, key, status in cases:
                self.expect_on_every_node(what, "/keyed", {"x-api-key": key}, status)

        return check

    def write_operators(self, batch: str) -> Check:
        def add(name: str, role: str) -> str:
            return self.admin("POST", "/v1/operators", {"name": f"{batch}-{name}", "role": role})["token"]

        cases = [("an owner", add("owner", "owner"), 200), ("a viewer", add("viewer", "viewer"), 403)]
        cases.append(("a deleted operator", add("deleted", "owner"), 401))
        self.admin("DELETE", f"/v1/operators/{batch}-deleted")
        # A write that changes nothing, because this subject was never revoked.
        write = json.dumps({"subject": "unknown", "undo": True})

        def check() -> None:
            for node, (what, token, status) in itertools.product(self.cluster.nodes, cases):
                expect(f"a write by {what} on {node.name}", node.call_as(token, "POST", "/v1/revocations", write).status, status)

        return check

    def write_revocations(self) -> Check:
        revoked = next(self.tenants)
        reinstated = next(self.tenants)
        for tenant in (revoked, reinstated):
            self.admin("POST", "/v1/revocations", {"tenant": bench.tenant(tenant), "keep": "1d"})
        self.admin("POST", "/v1/revocations", {"tenant": bench.tenant(reinstated), "undo": True})

        def check() -> None:
            self.expect_on_every_node("a revoked tenant", "/open", self.cluster.authorization(revoked), 401)
            self.expect_on_every_node("a reinstated tenant", "/open", self.cluster.authorization(reinstated), 200)

        return check

    def write_idempotent_response(self) -> Check:
        tenant = next(self.tenants)
        headers = self.cluster.authorization(tenant) | {"idempotency-key": f"payment-{tenant}"}
        first = self.cluster.nodes[0].request("/payments", headers, "amount=5")
        # The upstream echoes the request ID, so only a replay has the same body.
        assert first.status == 200 and "x-request-id" in first.body, first

        def check() -> None:
            for node in self.cluster.nodes:
                expect(f"the replayed response on {node.name}", node.request("/payments", headers, "amount=5"), first)
                expect(f"an Idempotency-Key with another body on {node.name}", node.request("/payments", headers, "amount=6").status, 422)

        return check

    def record_lists(self) -> Check:
        stored = {field: self.admin("GET", path)[field] for field, path in LISTS.items()}
        assert all(stored.values()), f"a list is empty: {stored}"
        trial = self.admin("GET", "/v1/revisions")["trial"]["since"]

        def check() -> None:
            for node in self.cluster.nodes:
                for field, path in LISTS.items():
                    current = node.call("GET", path)[field]
                    assert includes(current, stored[field]), f"{path} on {node.name}: found {current}, expected {stored[field]}"
                    # The checks themselves add to the audit trail.
                    if field != "orders":
                        expect(f"the length of {path} on {node.name}", len(current), len(stored[field]))
                expect(f"the trial on {node.name}", (node.call("GET", "/v1/revisions")["trial"] or {}).get("since"), trial)

        return check

    def record_cluster(self) -> Check:
        def identity(status: Any) -> tuple[str, list[str]]:
            return status["node"]["cluster_id"], sorted(member["name"] for member in status["members"])

        stored = identity(self.cluster.nodes[0].status())
        revision, version = max(self.versions.items())

        def check() -> None:
            for node in self.cluster.nodes:
                status = node.status()
                expect(f"the cluster ID and members on {node.name}", identity(status), stored)
                expect(f"the revision on {node.name}", status["revision"], revision)
                expect(f"the configuration on {node.name}", node.request("/version", {}).body, version)

        return check
