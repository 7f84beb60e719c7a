//! What a rejection records about the setting behind it, where its route does not show that. Clients see none
//! of it.

use config::ids::RouteName;

use super::{ProblemType, Rejection};

/// A setting of an upstream that a request has run into.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum UpstreamLimit {
    AdaptiveConcurrency,
    BodyIdleTimeout,
    ConnectTimeout,
    ConnectionsMax,
    LongLivedMax,
    ResponseHeadersMax,
}

/// A request that routing has rejected because of one route. The exchange does not get that route, because
/// its policies do not apply.
#[derive(Debug)]
pub struct RouteMismatch {
    /// The message for the client.
    pub why: &'static str,
    pub route: RouteName,
    pub setting: MismatchedSetting,
}

#[derive(Debug)]
pub enum MismatchedSetting {
    /// The path has a form that is not in the route's `accept`.
    Accept { accepted: Vec<&'static str>, needed: &'static str },
    /// The protocol of an extended CONNECT is not in the route's `upgrades`.
    Upgrades { allowed: Vec<String> },
    /// Another interpretation of the request's path matches this path of the route.
    Path(String),
    /// The request overrides its method, and the route with these `match.methods` cannot serve both readings.
    Methods(Vec<String>),
}

impl RouteMismatch {
    pub(super) fn problem_type(&self) -> ProblemType {
        match self.setting {
            MismatchedSetting::Accept { .. } | MismatchedSetting::Path(_) | MismatchedSetting::Methods(_) => {
                ProblemType::Malformed
            }
            MismatchedSetting::Upgrades { .. } => ProblemType::NotSupported,
        }
    }
}

impl From<RouteMismatch> for Rejection {
    fn from(mismatch: RouteMismatch) -> Self {
        Self::RouteMismatch(Box::new(mismatch))
    }
}

/// The list of an `ip_restriction` that excludes a client.
#[derive(Debug)]
pub struct AddressList {
    pub is_top_level: bool,
    pub is_deny_list: bool,
    /// The first networks of the list, as YAML.
    pub networks: String,
}

impl std::fmt::Display for AddressList {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let list = if self.is_deny_list { "in the deny list" } else { "not in the allow list" };
        let owner = if self.is_top_level { "top-level" } else { "route's" };
        write!(f, "the client address is {list} of the {owner} ip_restriction")
    }
}
