//! Two routes that charge one slow bucket different costs. The costly client soon leaves fewer tokens than it
//! needs, and keeps sending; the cheap client must still get the rest.

use crate::history::request::Token;
use crate::machine::random::Random;
use crate::setup::client::{ClientPlan, Spread, every};

/// The same in all revisions.
pub struct MixedCosts {
    /// A line of the quotas' section.
    pub quota: String,
    /// Lines of the routes' section.
    pub routes: String,
    pub clients: [ClientPlan; 2],
}

impl MixedCosts {
    pub fn draw(seed: u64) -> Self {
        let mut random = Random::new(seed, "mixed costs");
        // Below 50 the lease cap is 0, so that the `justified` invariant also applies to plans with faults.
        let burst = *random.pick(&[19, 29, 39, 49]);

        let route = |name: &str, cost: u64| {
            format!(
                "  - {{name: {name}, match: {{path: /{name}}}, upstream: first, access: public, \
                 quotas: [{{quota: credits, cost: {cost}}}]}}\n"
            )
        };
        let routes = route("export", *random.pick(&[10, 15])) + &route("lookup", *random.pick(&[1, 1, 2]));

        let mut client = |route: &str, every_ms: &[u64]| {
            let rate = every(*random.pick(every_ms));
            ClientPlan {
                tenant: format!("{route}-client"),
                spread: *random.pick(&[Spread::Turns, Spread::Turns, Spread::One(1)]),
                token: Token::None,
                ..ClientPlan::new(route, rate)
            }
        };

        Self {
            quota: format!("  credits: {{key: all, limit: {{rate: 1/h, burst: {burst}}}}}\n"),
            routes,
            clients: [client("export", &[200, 400]), client("lookup", &[700, 1_500, 3_000])],
        }
    }
}
