//! The requests of `simulate`: those of an access log, or generated ones. All are sent at fixed times through
//! the load balancer, so that every run has the same requests.

mod generated;
mod logged;

use std::collections::BTreeSet;

pub use self::generated::generate;
pub use self::logged::Collector;
use super::routing::{Destination, LeftOut, Router};
use crate::history::request::{Protocol, Token};
use crate::setup::client::{ClientPlan, Replay, ResponsePlan, Spread};

/// The tenant of requests without a caller.
pub const ANONYMOUS: &str = "anonymous";

pub struct Traffic {
    pub flows: Vec<Flow>,
    /// The requests repeat at this interval.
    pub period_ms: u64,
    pub unknown: Unknown,
    pub source: String,
}

/// The requests of one caller that no configuration tells apart.
#[derive(Clone)]
pub struct Flow {
    /// The caller and the times. Its route and method are not used.
    pub client: ClientPlan,
    /// One for each configuration.
    pub destinations: Vec<Destination>,
    /// Per request.
    pub logged_failures: LoggedFailures,
}

/// What the log shows of timeouts and full concurrency limits, which only the simulated cluster evaluates.
#[derive(Clone, Copy, Default)]
pub struct LoggedFailures {
    /// The requests that the gateway has timed out.
    pub min: f64,
    /// Also those whose line does not rule out such a failure.
    pub max: f64,
}

/// What is not known about some of the requests.
#[derive(Default)]
pub struct Unknown {
    pub hosts: bool,
    pub queries: bool,
    pub addresses: bool,
    pub models: bool,
    pub response_times: bool,
    /// The routes that may have each other's requests.
    pub routes: BTreeSet<String>,
}

impl Flow {
    fn new(
        client: ClientPlan,
        mut destinations: Vec<Destination>,
        routers: &[Router<'_>],
    ) -> Result<Self, LeftOut> {
        for (to, router) in destinations.iter_mut().zip(routers) {
            to.method = match to.rejection {
                Some(_) => "GET".to_owned(),
                None => router.example(&to.route, &to.method, to.model.as_ref())?.method,
            };
        }
        Ok(Self { client, destinations, logged_failures: LoggedFailures::default() })
    }

    /// How many requests it has before they repeat.
    pub fn requests(&self) -> usize {
        self.client.replay.as_ref().map_or(0, |replay| replay.at_ms.len())
    }

    /// `None` if it has no response times.
    pub fn slowest_headers_ms(&self) -> Option<u64> {
        self.client.replay.as_ref()?.response_times.iter().map(|time| time.headers_ms).max()
    }
}

/// The clients that send these flows under the configuration with this index.
pub fn clients(flows: &[Flow], configuration: usize) -> Vec<ClientPlan> {
    let client = |flow: &Flow| {
        let Destination { route, method, is_public, model, rejection, .. } =
            flow.destinations[configuration].clone();
        let caller = flow.client.clone();
        let token = if is_public { Token::Good } else { caller.token };
        let replay = caller.replay.map(|replay| Replay { model, rejection, ..replay });
        ClientPlan { route, method, token, replay, ..caller }
    };
    flows.iter().map(client).collect()
}

/// A client without a route and a method.
fn client(tenant: String, has_credentials: bool, replay: Replay) -> ClientPlan {
    ClientPlan {
        route: String::new(),
        tenant,
        client: None,
        rate: replay.rate(),
        at_once: 1,
        spread: Spread::Balanced,
        method: String::new(),
        token: if has_credentials { Token::Good } else { Token::None },
        protocol: Protocol::Http1,
        tenants: 1,
        responses: ResponsePlan::default(),
        during_ms: None,
        address: None,
        replay: Some(replay),
        inputs: Vec::new(),
        renews_credential: false,
    }
}
