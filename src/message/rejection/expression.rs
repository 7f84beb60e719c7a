//! Requests that an expression of their route rejects. No message contains a value of the request.

use std::fmt;
use std::time::Duration;

use config::ids::QuotaName;
use http::StatusCode;

use super::{Fault, ProblemType, Rejection};

type Cause = Box<dyn std::error::Error + Send + Sync>;

#[derive(Debug)]
pub enum ExpressionRejection {
    /// A rule of `require`. Without an error, it was `false`.
    Rule {
        name: String,
        error: Option<Cause>,
        /// The scopes of a credential that would meet the rule and the route's `access`. Empty: none would.
        scopes: Vec<String>,
        /// `None`: the rule has no response of its own.
        response: Option<RuleResponse>,
    },
    /// The value that chooses a quota has a result without a quota.
    UnlistedClass { name: String },
    /// An entry of `values`.
    Value { name: String, error: Cause },
    /// The `when` of a quota.
    Condition { quota: QuotaName, error: Cause },
    /// The route reads `request.json`, but the body is something else.
    Body { error: Cause },
    /// An entry of `values` that reads the response.
    ResponseValue {
        name: String,
        error: Cause,
        /// Whether it also reads what the client chooses. Such a request is not refunded, because a client
        /// could otherwise have the upstream execute it for free.
        depends_on_client: bool,
    },
}

/// The head of a rule's own response.
#[derive(Clone, Copy, Debug)]
pub struct RuleResponse {
    pub status: StatusCode,
    pub retry_after: Option<Duration>,
}

impl ExpressionRejection {
    pub(super) fn problem_type(&self) -> ProblemType {
        match self {
            Self::Rule { .. } | Self::UnlistedClass { .. } => ProblemType::RuleNotMet,
            Self::ResponseValue { .. } => ProblemType::InvalidResponseValue,
            Self::Value { .. } | Self::Condition { .. } | Self::Body { .. } => ProblemType::InvalidValue,
        }
    }

    pub(super) fn fault(&self) -> Fault {
        match self {
            Self::ResponseValue { depends_on_client: false, .. } => Fault::Gateway,
            _ => Fault::Client,
        }
    }

    /// A caller that a rule excludes does not learn what the rule reads.
    pub(super) fn client_detail(&self) -> String {
        match self {
            Self::Rule { name, .. } => format!("the request does not meet the rule \"{name}\""),
            Self::ResponseValue { name, .. } => format!("the value \"{name}\" cannot be computed"),
            other => other.to_string(),
        }
    }
}

impl fmt::Display for ExpressionRejection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Rule { name, error: None, .. } => write!(f, "the rule \"{name}\" is false"),
            Self::Rule { name, error: Some(error), .. } => write!(f, "the rule \"{name}\" failed: {error}"),
            Self::UnlistedClass { name } => write!(f, "the value \"{name}\" is not a class with a quota"),
            Self::Value { name, error } | Self::ResponseValue { name, error, .. } => {
                write!(f, "invalid value \"{name}\": {error}")
            }
            Self::Condition { quota, error } => {
                write!(f, "the condition of quota \"{quota}\" failed: {error}")
            }
            Self::Body { error } => write!(f, "the route requires a JSON body: {error}"),
        }
    }
}

impl Rejection {
    /// The name of the rule that has rejected the request, and its response, if it has its own.
    pub fn rule_response(&self) -> Option<(&str, RuleResponse)> {
        let Self::Expression(rejection) = self else { return None };
        let ExpressionRejection::Rule { name, response, .. } = &**rejection else { return None };
        Some((name, (*response)?))
    }

    /// Whether a rule responds with 401, which needs the same challenges as a missing credential.
    pub fn is_rule_with_401(&self) -> bool {
        self.rule_response().is_some_and(|(_, response)| response.status == StatusCode::UNAUTHORIZED)
    }
}

impl From<ExpressionRejection> for Rejection {
    fn from(rejection: ExpressionRejection) -> Self {
        Self::Expression(Box::new(rejection))
    }
}
