//! `quorumgate cookie-key`: manages the key that encrypts the cookies of OIDC login sessions.

use std::process::ExitCode;

use api::keys::{ROTATE_COOKIE_KEY, RotateCookieKeyRequest};

use super::client::{AdminArgs, print_reply, report_unconfirmed_revocation};
use super::print::Format;
use crate::command::error::CommandError;

#[derive(Debug, clap::Args)]
pub struct CookieKey {
    #[command(subcommand)]
    action: Action,
}

#[derive(Debug, clap::Subcommand)]
enum Action {
    /// Replace the key on every node. All users have to log in again; quotas are not affected. Requires the
    /// owner role.
    Rotate(AdminArgs),
}

impl CookieKey {
    pub async fn run(self, format: Format) -> Result<ExitCode, CommandError> {
        let Action::Rotate(admin) = self.action;
        let reply = admin.change(&ROTATE_COOKIE_KEY.with_body(&RotateCookieKeyRequest {})).await?;
        print_reply(format, &reply, |_| {
            "Rotated the cookie key. Existing login sessions are no longer valid.\n".to_owned()
        })?;
        Ok(report_unconfirmed_revocation(&reply.value.unconfirmed, "It does not know the new key yet."))
    }
}
