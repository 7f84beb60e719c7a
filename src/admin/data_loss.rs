//! The one check that `allow_data_loss` overrides. Pure.
//!
//! No change may take away, reset or revive something that it does not name. The code that validates a change
//! returns each such effect as a [`Loss`], and does not know the flag. The handler passes them all to [`check`],
//! so the operator sees everything that the flag would allow.

use config::ids::{KeyName, QuotaName, TenantId};

use crate::rejection::AdminRejection;

/// Each message also says how to avoid the loss.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum Loss {
    /// As described by [`control::revisions::losses::Losses`].
    #[error("{0}")]
    OfConfiguration(String),
    #[error(
        "The import omits settings of {tenants} tenant(s), such as {setting} of \"{tenant}\". Repeat each value \
         to keep it, or remove it by name, as in `{removal}`."
    )]
    OmittedSettings { tenants: usize, tenant: TenantId, setting: String, removal: String },
    #[error(
        "Without its record, the API keys of tenant \"{tenant}\", such as {key}, would get {gain}. To stop them, \
         first run `quorumgate tenant suspend` or `quorumgate key delete`."
    )]
    RaisedLimit { tenant: TenantId, key: KeyName, gain: String },
    #[error(
        "Quota \"{0}\" has `period: never`, so a reset would give back all credit that was ever spent, and could \
         not be voided. To refund an amount, use `quorumgate quota grant`."
    )]
    ResetOfCredit(QuotaName),
    #[error(
        "The secret of {keys} API key(s), such as {key}, was revoked, and would work again. Leave these keys out, \
         or create them with new secrets."
    )]
    RevokedSecrets { keys: usize, key: KeyName },
    #[error(
        "API key {key} would inherit the usage and credit that its name has in quota {quota}, which may belong \
         to another tenant. Choose another name."
    )]
    InheritedAccount { key: String, quota: QuotaName },
}

/// # Errors
/// 409 if there are losses and they are not allowed.
pub fn check(losses: impl IntoIterator<Item = Loss>, allow_data_loss: bool) -> Result<(), AdminRejection> {
    let lines: String = losses.into_iter().map(|loss| format!("\n  {loss}")).collect();
    if lines.is_empty() || allow_data_loss {
        return Ok(());
    }

    Err(AdminRejection::conflict(format!(
        "The change would take away or revive something that it does not name:{lines}\n\
         If that is intended, add --allow-data-loss (in the admin API: allow_data_loss)."
    )))
}

#[cfg(test)]
mod tests {
    use axum::http::StatusCode;

    use super::*;

    #[test]
    fn a_rejection_lists_every_loss_that_the_flag_would_allow() {
        let losses = || ["First.", "Second."].map(|text| Loss::OfConfiguration(text.to_owned()));

        let rejection = check(losses(), false).expect_err("the losses are not allowed");

        assert_eq!(rejection.status, StatusCode::CONFLICT);
        assert!(rejection.detail.contains("\n  First.\n  Second.\nIf that"), "{}", rejection.detail);
        assert_eq!([check(losses(), true), check([], false)], [Ok(()), Ok(())]);
    }
}
