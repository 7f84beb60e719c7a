//! The gateway configurations and clients of the workload `non-voters`. They are few, because 30 nodes are
//! slow to simulate.

use super::Setup;
use super::client::{ClientPlan, every};
use crate::machine::random::Random;
use crate::revision::Revision;

const REVISIONS: usize = 3;

/// Adds gateway configurations and clients to the machines of a seed.
pub fn draw(seed: u64, machines: Setup) -> Setup {
    let mut random = Random::new(seed, "non-voters");
    let budget = *random.pick(&[100, 10_000]);
    let revision = |_| document(*random.pick(&[8, 32, 64]), budget);
    let gateway = (0..REVISIONS).map(revision).collect();

    // The route, the interval between requests in ms, and how many are sent at once.
    let clients = [("roomy", 200, 1), ("tight", 100, 1), ("tight", 120, 60), ("monthly", 200, 1)];
    let client = |(number, (route, every_ms, at_once)): (usize, (&str, u64, u64))| ClientPlan {
        tenant: ClientPlan::tenant(number),
        at_once,
        ..ClientPlan::new(route, every(every_ms))
    };
    Setup { gateway, clients: clients.into_iter().enumerate().map(client).collect(), ..machines }
}

fn document(burst: u64, budget: u64) -> Revision {
    let route = |name: &str| {
        format!(
            "  - {{name: {name}, match: {{path: /{name}}}, upstream: api, \
             access: {{issuers: [dev], scopes: []}}, quotas: [{name}]}}\n"
        )
    };
    let text = format!(
        "upstreams:
  api: {{endpoints: [\"http://api.example\"], response_timeout: 2s, body_idle_timeout: 2s, \
      connect_timeout: 1s}}
issuers:
  dev: {{issuer: quorumgate-dev, audiences: [quorumgate], \
      keys: [{{kid: dev, algorithm: HS256, secret: {{file: dev.secret}}}}]}}
quotas:
  roomy: {{key: tenant, limit: {{rate: 100/s, burst: 500}}}}
  tight: {{key: tenant, limit: {{rate: 4/s, burst: {burst}}}}}
  monthly: {{key: tenant, limit: {budget}, period: month}}
routes:
{}",
        ["roomy", "tight", "monthly"].map(route).concat()
    );
    Revision::parse("generated gateway document", &text).unwrap_or_else(|diagnostics| panic!("{diagnostics}"))
}
