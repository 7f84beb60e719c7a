//! The quotas of a generated gateway configuration. Their limits change from revision to revision, some
//! requests cost more than a token, and some quotas allow local shares.

use crate::machine::random::Random;

pub struct Quotas {
    /// The limit of the `lobby` route, which only two clients use.
    lobby: String,
    /// For each revision: the limits by tenant and client, and by address.
    apps: Vec<String>,
    addresses: Vec<String>,
    /// What a request costs its client.
    cost: u64,
    /// Whether nodes without a quorum admit from a local share: for public routes, and for tenants.
    pub share_in_public: bool,
    share_with_tenants: bool,
}

impl Quotas {
    /// Generates the quotas of `revisions` revisions.
    pub fn draw(revisions: usize, lobby: String, random: &mut Random) -> Self {
        let mut amounts = |rates: &[u64], bursts: &[u64]| {
            let amount = |_| format!("{{rate: {}/min, burst: {}}}", random.pick(rates), random.pick(bursts));
            (0..revisions).map(amount).collect()
        };
        let apps = amounts(&[60, 180, 600], &[3, 6, 12, 40]);
        let addresses = amounts(&[60, 120, 300, 1_200], &[3, 6, 12, 40]);
        let cost = *random.pick(&[1, 2, 3]);
        let share_in_public = random.one_in(2);
        let share_with_tenants = random.one_in(4);
        Self { lobby, apps, addresses, cost, share_in_public, share_with_tenants }
    }

    /// The section of a revision, counted from 0.
    pub fn text(&self, revision: usize) -> String {
        let loss = |shares: bool| if shares { ", on_quorum_loss: local-share" } else { "" };
        let known = loss(self.share_with_tenants);
        let public = loss(self.share_in_public);
        format!(
            "quotas:
  per-tenant: {{key: tenant, limit: {{rate: 50/s, burst: 50}}{known}}}
  per-client: {{key: client, limit: {{rate: 60/s, burst: 120}}}}
  per-app: {{key: [tenant, client], limit: {}{known}}}
  per-address: {{key: address, limit: {}{public}}}
  lobby: {{key: route, limit: {}}}
",
            self.apps[revision], self.addresses[revision], self.lobby
        )
    }

    /// The route that is also charged to the client. Without `serve_stale_for` its tokens would not be
    /// accepted long enough for a local share to matter.
    pub fn route(&self) -> String {
        let stale = if self.share_with_tenants { ", serve_stale_for: 10m" } else { "" };
        format!(
            "  - {{name: apps, match: {{path: /apps}}, upstream: second, \
             access: {{issuers: [dev], scopes: []{stale}}}, \
             quotas: [per-tenant, {{quota: per-app, cost: {}}}]}}\n",
            self.cost
        )
    }
}
