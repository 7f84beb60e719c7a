//! Assigns each operation to a page of the reference.

pub(super) struct Resource {
    /// The file name of the page, without its extension.
    pub(super) name: &'static str,
    pub(super) title: &'static str,
    /// The first paragraph of the page.
    pub(super) purpose: &'static str,
    /// The first segments of its paths, after `/v1` or `/v1/search`.
    segments: &'static [&'static str],
}

pub(super) const RESOURCES: &[Resource] = &[
    Resource {
        name: "configuration",
        title: "Configuration",
        purpose: "These operations read, replace and roll back the gateway configuration. \
                  See [configuration rollout](../../operate/configuration-rollout.md).",
        segments: &["config", "revisions", "rollout", "contracts"],
    },
    Resource {
        name: "tenants",
        title: "Tenants",
        purpose: "These operations set the plan and the limits of a tenant. `PATCH /v1/tenants/{id}` also \
                  creates a tenant record. See [tenants](../../guides/tenants.md).",
        segments: &["tenants", "plans"],
    },
    Resource {
        name: "keys",
        title: "API keys",
        purpose: "These operations create, find, change, rotate and delete the API keys of clients. \
                  See [API keys](../../guides/api-keys.md).",
        segments: &["keys"],
    },
    Resource {
        name: "usage",
        title: "Usage",
        purpose: "These operations report how much of its calendar quotas each tenant has used. \
                  See [usage and billing](../../guides/usage-and-billing.md).",
        segments: &["usage"],
    },
    Resource {
        name: "grants",
        title: "Grants",
        purpose: "These operations add credit to a calendar quota, void a grant, or reset the quota. \
                  `{name}` is the name of the quota. See [grants](../../guides/grants.md).",
        segments: &["quotas", "grants"],
    },
    Resource {
        name: "certificates",
        title: "Certificates",
        purpose: "These operations manage the certificates that the cluster stores for its HTTPS listeners. \
                  See [TLS](../../guides/tls.md).",
        segments: &["certificates"],
    },
    Resource {
        name: "revocations",
        title: "Revocations",
        purpose: "These operations revoke tokens and API keys before they expire. \
                  See [revocation](../../guides/revocation.md).",
        segments: &["revocations"],
    },
    Resource {
        name: "routes",
        title: "Routes",
        purpose: "These operations report the traffic of routes and API versions, and purge stored \
                  responses. See [routing](../../guides/routing.md).",
        segments: &["routes", "versions", "idempotency", "cache"],
    },
    Resource {
        name: "upstreams",
        title: "Upstreams",
        purpose: "These operations report the health of endpoints, drain an endpoint, and replace endpoint \
                  sets. See [load balancing](../../guides/load-balancing.md).",
        segments: &["upstreams", "endpoint-sets"],
    },
    Resource {
        name: "operators",
        title: "Operators",
        purpose: "These operations manage who may use the admin API remotely, and list their changes. \
                  See [access control](../../operate/access-control.md).",
        segments: &["operators", "whoami", "audit"],
    },
    Resource {
        name: "cluster",
        title: "Cluster",
        purpose: "These operations create, inspect and back up a cluster, and change its members. \
                  See [membership](../../operate/membership.md).",
        segments: &["cluster", "status", "openapi.json"],
    },
    Resource {
        name: "monitoring",
        title: "Monitoring",
        purpose: "These operations report traffic, alerts, events and failed requests. \
                  See [monitoring](../../operate/monitoring.md).",
        segments: &["overview", "events", "requests", "metrics"],
    },
];

pub(super) fn of(path: &str) -> &'static Resource {
    let segment =
        path.trim_start_matches("/v1").trim_start_matches("/search").split('/').nth(1).unwrap_or_default();
    let resource = RESOURCES.iter().find(|resource| resource.segments.contains(&segment));
    resource.unwrap_or_else(|| panic!("{path} has no page: add `{segment}` to RESOURCES"))
}
