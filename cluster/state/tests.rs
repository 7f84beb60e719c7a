//! Tests that drive the state through `State::apply`, as the log does. Unit tests are beside their code.

mod apply;
mod approvals;
pub(super) mod draws;
pub(super) mod fixture;
mod floods;
mod limit_changes;
pub(super) mod model_check;
mod old_rules;
mod properties;
mod rate_shares;
