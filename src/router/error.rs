//! Why a route or a whole revision cannot be compiled on this node.

use std::fmt::Display;
use std::time::Duration;

use config::diagnostic::Expected;
use config::ids::{ContractName, QuotaName};
use config::quota::Limit;
use gateway_io::unusable::{self, Unusable};
use message::edits::HeaderError;
use state::ids::Revision;

use crate::policy::expressions::InvalidExpression;

/// Why a route cannot be compiled. Validation rules these out, unless a node of another version accepted the
/// configuration.
#[derive(Debug, thiserror::Error)]
pub enum RouteError {
    #[error("found {pattern:?}, expected {rule}")]
    Pattern { pattern: String, rule: Expected },
    #[error("{kind} {name} is not defined")]
    Undefined { kind: &'static str, name: String },
    #[error("contract {name} cannot be used")]
    Contract { name: ContractName },
    #[error("`contract.{key}` names the operation {id:?}, which the contract does not have")]
    UnknownOperation { key: &'static str, id: String },
    #[error("`multi_segment` names {name:?}, which is not a path parameter of the operation {id:?}")]
    UnknownPathParameter { id: String, name: String },
    #[error("`contract.schemes` names {name:?}, which no operation of the contract requires")]
    UnknownScheme { name: String },
    #[error("`{key}` cannot be combined with {feature}")]
    Anonymous { key: &'static str, feature: &'static str },
    #[error("quota {quota} is charged twice")]
    DuplicateQuota { quota: QuotaName },
    #[error(
        "the cost for quota {quota} must be valid in its unit, and for a rate limit 1 to {}",
        Limit::COST_MAX
    )]
    Cost { quota: QuotaName },
    #[error("a public route cannot use {feature}")]
    NeedsAuthentication { feature: &'static str },
    #[error("{value:?} is not a valid {kind}")]
    Invalid { kind: &'static str, value: String },
    #[error("status {status} is not allowed for this action")]
    Status { status: u16 },
    #[error("a split needs at least one weight above 0")]
    NoWeight,
    #[error(transparent)]
    Headers(#[from] HeaderError),
    #[error(transparent)]
    Expression(#[from] InvalidExpression),
}

impl RouteError {
    pub(super) fn undefined(kind: &'static str, name: impl Display) -> Self {
        Self::Undefined { kind, name: name.to_string() }
    }

    pub(super) fn invalid(kind: &'static str, value: &str) -> Self {
        Self::Invalid { kind, value: value.to_owned() }
    }
}

/// Why compiling a revision failed as a whole.
#[derive(Debug, thiserror::Error)]
pub enum CompileError {
    #[error("compilation timed out after {timeout:?}; the disk may be unresponsive")]
    TimedOut { timeout: Duration },
    #[error("compilation panicked; see the log")]
    Panicked,
    #[error("the previous revision {} is no longer in the history", revision.0)]
    BaselineMissing { revision: Revision },
    #[error("this release cannot parse the previous revision {}", revision.0)]
    BaselineInvalid { revision: Revision },
    /// Only from [`super::Routes::prepare`]. A committed revision is activated without its unusable parts.
    #[error("{}", unusable::lines(problems))]
    Unusable { problems: Vec<Unusable> },
}
