//! One client of a plan: what it requests, how often, and from which nodes.

use std::fmt;
use std::net::Ipv4Addr;
use std::str::FromStr;

use config::units::Rate;

use crate::history::request::{Protocol, RequestedModel, Token};
use crate::history::script::Failure;
use crate::machine::addresses::{CLIENT_HOSTS, address_of, client_host, node};
use crate::machine::clock::MS_NS;
use crate::plan::duration;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClientPlan {
    /// The name of the route that it requests.
    pub route: String,
    /// The tenant in its token.
    pub tenant: String,
    /// The client in its token. `None` means the same as the tenant.
    pub client: Option<String>,
    /// The average request rate.
    pub rate: Rate,
    /// Sends this many requests together and then pauses, so that buckets fill up and are emptied everywhere
    /// at once.
    pub at_once: u64,
    pub spread: Spread,
    /// In upper case.
    pub method: String,
    pub token: Token,
    pub protocol: Protocol,
    /// If more than 1, requests come from the tenants `{tenant}-1`, `{tenant}-2` and so on, in turn.
    pub tenants: u64,
    pub responses: ResponsePlan,
    /// When it starts and stops sending, from the start of the traffic. `None` means the whole run.
    pub during_ms: Option<(u64, u64)>,
    /// Clients with the same number share an IP address. With `None`, it has its own.
    pub address: Option<u32>,
    /// Its requests have these times instead of a steady rate.
    pub replay: Option<Replay>,
    pub inputs: Vec<Input>,
    /// On a route with `idempotency_keys`: whether its retries have another credential than its first
    /// attempt.
    pub renews_credential: bool,
}

/// The values of the plan key `retry_credential`.
pub const RETRY_CREDENTIALS: [(&str, bool); 2] = [("same", false), ("renewed", true)];

/// A header for the [expressions](crate::revision::expressions) of a client's route.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Input {
    pub name: String,
    /// At least one. Each request has one of them, at random. An empty string omits the header.
    pub values: Vec<String>,
}

impl Input {
    pub const PER_CLIENT_MAX: usize = 16;
    pub const VALUES_MAX: usize = 100;
}

/// The highest [`ClientPlan::address`].
pub const ADDRESS_MAX: u32 = 1_000_000;

/// A client's requests, as an access log has them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Replay {
    /// They repeat at this interval.
    pub every_ms: u64,
    /// At least one, sorted, and less than `every_ms`.
    pub at_ms: Vec<u64>,
    /// One for each request. If there are none, the client's [`ResponsePlan`] applies.
    pub response_times: Vec<ResponseTime>,
    /// `None` is the route's first model, if it has any.
    pub model: Option<RequestedModel>,
    /// The requests are counted with this response, and are not sent.
    pub rejection: Option<KnownRejection>,
}

/// How long an upstream takes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct ResponseTime {
    pub total_ms: u64,
    /// At most `total_ms`.
    pub headers_ms: u64,
}

/// A response that follows from the configuration and from what plans omit: the logged path and address.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct KnownRejection {
    pub status: u16,
    /// Empty for a route's own `respond`.
    pub problem: String,
}

impl Replay {
    pub fn rate(&self) -> Rate {
        Rate { tokens: self.at_ms.len() as u64, per_ns: self.every_ms * MS_NS }
    }

    /// The times of all requests, without an end.
    pub fn times_ms(&self) -> impl Iterator<Item = u64> {
        (0..).flat_map(move |round| self.at_ms.iter().map(move |at_ms| round * self.every_ms + at_ms))
    }
}

/// How upstreams respond to a client's requests.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ResponsePlan {
    /// The shortest and longest time that a response takes.
    pub time_ms: (u64, u64),
    /// The part of that time before the headers. `None` is a quarter.
    pub headers_percent: Option<u32>,
    /// Each affects a tenth of the requests.
    pub failures: Vec<Failure>,
}

impl ClientPlan {
    /// Sends `GET` requests with a valid token over HTTP/1.1, to every node in turn. It has no tenant yet.
    pub(crate) fn new(route: &str, rate: Rate) -> Self {
        Self {
            route: route.to_owned(),
            tenant: String::new(),
            client: None,
            rate,
            at_once: 1,
            spread: Spread::Turns,
            method: "GET".to_owned(),
            token: Token::Good,
            protocol: Protocol::Http1,
            tenants: 1,
            responses: ResponsePlan::default(),
            during_ms: None,
            address: None,
            replay: None,
            inputs: Vec::new(),
            renews_credential: false,
        }
    }

    /// The tenant of a client that names none.
    pub fn tenant(number: usize) -> String {
        format!("tenant-{number}")
    }

    /// The IP address that the gateway sees, for the client with this index in its plan.
    pub fn address(&self, index: usize) -> Ipv4Addr {
        let numbered =
            |block: u8, number: u32| Ipv4Addr::from_bits(Ipv4Addr::new(127, block, 0, 0).to_bits() + number);
        match self.address {
            Some(number) => numbered(128, number),
            None if index < CLIENT_HOSTS && self.spread != Spread::Balanced => address_of(client_host(index)),
            None => numbered(1, u32::try_from(index).expect("clients are limited")),
        }
    }

    pub fn model(&self) -> Option<&RequestedModel> {
        self.replay.as_ref()?.model.as_ref()
    }

    pub fn rejection(&self) -> Option<&KnownRejection> {
        self.replay.as_ref()?.rejection.as_ref()
    }

    pub fn name(&self) -> &str {
        self.client.as_deref().unwrap_or(&self.tenant)
    }
}

/// How a client chooses the node of each request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Spread {
    /// Always this node.
    One(u8),
    /// Every node in turn.
    Turns,
    /// Moves to the next node at this interval.
    HopsEachMs(u64),
    /// Nine of ten requests to the first node.
    Skewed,
    /// The plan's load balancer chooses.
    Balanced,
}

/// As in plans: `to node-2`, `in turn`, `hops every 100ms`, `skewed` or `balanced`.
impl fmt::Display for Spread {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::One(node) => write!(f, "to node-{node}"),
            Self::Turns => f.write_str("in turn"),
            Self::HopsEachMs(each_ms) => write!(f, "hops every {}", duration::show(*each_ms)),
            Self::Balanced => f.write_str("balanced"),
            Self::Skewed => f.write_str("skewed"),
        }
    }
}

impl FromStr for Spread {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let hops = |text: &str| {
            duration::parse(text.strip_prefix("hops every ")?).ok().filter(|each_ms| *each_ms > 0)
        };
        let node = |text: &str| node(text.strip_prefix("to ")?);
        match text {
            "in turn" => Ok(Self::Turns),
            "balanced" => Ok(Self::Balanced),
            "skewed" => Ok(Self::Skewed),
            _ => node(text).map(Self::One).or_else(|| hops(text).map(Self::HopsEachMs)).ok_or(
                "`in turn`, `balanced`, `skewed` (nine of ten to the first), \
                    `to node-2` or `hops every 100ms`",
            ),
        }
    }
}

pub fn is_client_name(text: &str) -> bool {
    (1..=128).contains(&text.len()) && !text.chars().any(char::is_control)
}

/// One request every `ms` milliseconds (at least 1), expressed per second where that is exact.
pub fn every(ms: u64) -> Rate {
    match 1_000 / ms {
        tokens if 1_000 % ms == 0 => Rate { tokens, per_ns: 1_000 * MS_NS },
        _ => Rate { tokens: 1, per_ns: ms * MS_NS },
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn spreads_round_trip() {
        for spread in [Spread::One(3), Spread::Turns, Spread::HopsEachMs(1_500), Spread::Skewed] {
            assert_eq!(spread.to_string().parse(), Ok(spread));
        }
        for text in ["", "to node-0", "to leader", "hops every 0s", "turns"] {
            assert!(text.parse::<Spread>().is_err(), "{text}");
        }
    }
}
