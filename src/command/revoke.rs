//! `quorumgate revoke`: revokes tokens, API keys and client certificates before they expire.

use std::collections::BTreeSet;
use std::process::ExitCode;

use api::revocations::{REVOKE, RevokeRequest, RevokeResponse, StaleRoute};
use api::{Matched, MatchedKind};
use auth::jwt::pasted;
use auth::{api_key, secret_scan};
use gateway_io::note;

use super::client::{AdminArgs, print_reply, report_unconfirmed, report_unconfirmed_revocation};
use super::key::selector;
use super::print::{self, Format};
use super::usage::print_warnings;
use crate::command::error::{CommandError, CommandFailure};

#[derive(Debug, clap::Args)]
#[command(group = clap::ArgGroup::new("what").required(true).multiple(true))]
pub struct Revoke {
    /// Revoke the token with this ID (`jti`), or the API key with this secret.
    #[arg(
        long,
        group = "what",
        conflicts_with_all = ["subject", "tenant", "token_from_stdin", "issued_until"]
    )]
    token: Option<String>,
    /// Revoke the token or the API key that is read from standard input.
    #[arg(long, group = "what", conflicts_with_all = ["subject", "tenant", "issued_until"])]
    token_from_stdin: bool,
    /// Revoke all tokens and login sessions of this user (`sub`), and client certificates with this name.
    #[arg(long, group = "what", conflicts_with = "tenant")]
    subject: Option<String>,
    /// Revoke all tokens, login sessions, API keys and client certificates of this tenant.
    #[arg(long, group = "what")]
    tenant: Option<String>,
    /// Revoke only tokens of this issuer from the gateway configuration, and no API keys or certificates. On
    /// its own, revokes all of its tokens.
    #[arg(long, group = "what")]
    issuer: Option<String>,
    /// Revoke only tokens issued up to this time, such as 2026-12-31T12:00:00Z. Defaults to now, plus the
    /// issuer's leeway.
    #[arg(long, value_name = "TIME")]
    issued_until: Option<String>,
    /// How long to retain the revocation, which must cover the lifetime of the tokens. Defaults to the
    /// issuers' `lifetime_max`, to 366 days if an issuer has none, or to 10 years if client certificates or
    /// an auth service are affected.
    #[arg(long, value_name = "DURATION")]
    keep: Option<String>,
    /// Remove the revocation, so that the tokens are accepted again. API keys stay revoked.
    #[arg(long, conflicts_with_all = ["issued_until", "keep"])]
    undo: bool,
    #[command(flatten)]
    admin: AdminArgs,
}

/// The messages omit the input, which is a secret.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
enum InvalidInput {
    #[error("The input is not a JWT with an ID (`jti`). Revoke its user with --subject instead.")]
    NoTokenId,
    #[error("Nothing was revoked, because the input has {0} tokens or secrets. Revoke one at a time.")]
    Several(usize),
}

impl CommandFailure for InvalidInput {}

impl Revoke {
    pub async fn run(self, format: Format) -> Result<ExitCode, CommandError> {
        let admin = self.admin;
        let request = self.into_request().await?;
        let undo = request.undo;

        let clock = gateway_io::os::real().clock;
        let sent_ms = clock.wall().0;
        let reply = admin.change(&REVOKE.with_body(&request)).await?;
        print_reply(format, &reply, |response| confirmation(&request, response) + "\n")?;

        print_warnings(&reply.value.warnings);
        for issuer in &reply.value.blocked_issuers {
            note!(
                "warning: Issuer \"{issuer}\" is an auth service, so new credentials of this caller are \
                 rejected too. To accept them again, repeat this command with --undo."
            );
        }
        let depends_on_clocks =
            !undo && request.token.is_none() && request.secret.is_none() && request.issued_until.is_none();
        if depends_on_clocks
            && let Some(warning) =
                reply.value.at_ms.and_then(|at_ms| clock_warning(at_ms, sent_ms, clock.wall().0))
        {
            note!("warning: {warning}");
        }

        let consequence = "Until it reconnects, it accepts no tokens, except on routes that fail open.";
        let report = if undo { report_unconfirmed } else { report_unconfirmed_revocation };
        let exit_code = report(&reply.value.unconfirmed, consequence);
        if !undo {
            warn_of_stale_nodes(&reply.value);
        }

        // Undoing the revocation of a misspelled tenant is intended.
        let has_missed = reply.value.missed && (!undo || reply.value.unchanged);
        Ok(if has_missed { ExitCode::FAILURE } else { exit_code })
    }

    async fn into_request(self) -> Result<RevokeRequest, CommandError> {
        let Self { token, token_from_stdin, subject, tenant, issuer, issued_until, keep, undo, admin } = self;
        let mut request =
            RevokeRequest { issuer, tenant, subject, token, secret: None, issued_until, keep, undo };

        // A node may store the value of `token`, but never that of `secret`.
        if token_from_stdin {
            let text = gateway_io::bounded_read::stdin().map_err(CommandError::io("read standard input"))?;
            if let Some(id) = token_id(&text)? {
                // The ID is preferred, because the audit log can show it.
                let is_ambiguous = !undo && selector::is_taken_for_secret(admin, &id).await;
                request.token = Some(if is_ambiguous { text.trim().to_owned() } else { id });
            } else {
                request.secret = Some(text.trim().to_owned());
            }
        } else if !undo {
            request.secret = request.token.take_if(|token| secret_scan::resembles_generated(token.trim()));
        }
        Ok(request)
    }
}

/// What the cluster has revoked.
fn confirmation(request: &RevokeRequest, response: &RevokeResponse) -> String {
    if response.unchanged {
        return "Nothing was changed.".to_owned();
    }
    if request.undo && request.token.is_some() && !response.warnings.is_empty() {
        return "Removed the value from the list of revocations.".to_owned();
    }
    if request.undo {
        return "Removed the revocation. The tokens are accepted again.".to_owned();
    }
    if let Some(Matched { name, .. }) = response.matched.iter().find(|it| it.kind == MatchedKind::Key) {
        return if response.revoked_keys.is_empty() {
            format!("Revoked the previous secret of API key {name}.")
        } else {
            format!("Revoked API key {name}. To replace it, delete it and create a new one.")
        };
    }

    let names_an_id = request.token.is_some() || request.subject.is_some();
    match (&request.issuer, &request.tenant, &request.subject) {
        _ if response.missed => "Stored the ID in the list of revocations.".to_owned(),
        (None, Some(_), _) => format!("Revoked the tenant's tokens{}.", revoked_keys(response)),
        // The warning explains why the ID may match nothing.
        (_, None, _) if names_an_id && !response.warnings.is_empty() => {
            "Stored the ID in the list of revocations.".to_owned()
        }
        (None, None, Some(_)) => "Revoked the subject's tokens and client certificates.".to_owned(),
        _ if request.token.is_some() => "Revoked the token with this ID.".to_owned(),
        _ => "Revoked the tokens.".to_owned(),
    }
}

/// Such as ` and client certificates, and 2 API key(s): app, ci`.
fn revoked_keys(response: &RevokeResponse) -> String {
    const NAMED_MAX: usize = 10;
    let named: Vec<&str> = response.revoked_keys.iter().take(NAMED_MAX).map(String::as_str).collect();
    let count = response.revoked_key_count;
    let more = if count > named.len() { " and others" } else { "" };
    match count {
        0 => " and client certificates. It had no API key to revoke".to_owned(),
        _ => format!(" and client certificates, and {count} API key(s): {}{more}", named.join(", ")),
    }
}

fn warn_of_stale_nodes(response: &RevokeResponse) {
    const ROUTES_MAX: usize = 3;
    for node in &response.stale_nodes {
        note!("warning: {}", node.warning("them"));
    }
    let mut routes = Vec::from_iter(&response.still_accepted);
    routes.sort_by_key(|route| std::cmp::Reverse(route.until_ms));
    for StaleRoute { route, until_ms } in routes.into_iter().take(ROUTES_MAX) {
        note!("A partitioned node may accept them on the route {route} until {}.", print::date(*until_ms));
    }
    if response.still_accepted.len() > ROUTES_MAX {
        note!("`--output json` lists all {} such routes.", response.still_accepted.len());
    }
}

/// A cluster cannot notice that most of its clocks are wrong, but this machine's clock can reveal it.
fn clock_warning(at_ms: u64, sent_ms: u64, received_ms: u64) -> Option<String> {
    const TOLERANCE_MS: u64 = 10_000;
    let consequence = if sent_ms.saturating_sub(at_ms) > TOLERANCE_MS {
        "behind this machine's clock. Tokens issued since then are NOT revoked. Correct the clocks, and \
         revoke again."
    } else if at_ms.saturating_sub(received_ms) > TOLERANCE_MS {
        "ahead of this machine's clock. New tokens are rejected until then. Correct the clocks, use --undo, \
         and revoke again."
    } else {
        return None;
    };
    Some(format!("the cluster dated the revocation {}, {consequence}", print::date(at_ms)))
}

/// The `jti` claim of a JWT, which is not verified. `None`: the input is the secret of an API key.
fn token_id(input: &str) -> Result<Option<String>, InvalidInput> {
    let mut ids = pasted::token_ids(input);
    let secrets = BTreeSet::from_iter(secret_scan::generated(input)).len();

    match ids.len() + secrets {
        0 if api_key::may_be_api_key(input) => Ok(None),
        1 if ids.is_empty() => Ok(None),
        0 | 1 => ids.pop_first().flatten().map(Some).ok_or(InvalidInput::NoTokenId),
        count => Err(InvalidInput::Several(count)),
    }
}

#[cfg(test)]
mod tests {
    use base64::Engine;
    use base64::engine::general_purpose::URL_SAFE_NO_PAD;

    use super::*;

    #[test]
    fn the_input_is_one_token_with_an_id_or_one_secret() {
        let token = |claims: &str| format!("e30.{}.c2ln\n", URL_SAFE_NO_PAD.encode(claims));
        let secret = format!("qg_{}\n", "a2".repeat(20));

        assert_eq!(token_id(&token(r#"{"jti":"7"}"#)), Ok(Some("7".to_owned())));
        for text in ["sk_live_7", &secret, &format!("See a.txt: {secret}.")] {
            assert_eq!(token_id(text), Ok(None), "{text}");
        }
        for text in ["a.b.c", &token("{}"), &token("7"), &token(r#"{"sub":"ann"}"#)] {
            assert_eq!(token_id(text), Err(InvalidInput::NoTokenId), "{text}");
        }
        assert_eq!(token_id(&(token(r#"{"jti":"7"}"#) + &secret)), Err(InvalidInput::Several(2)));
    }

    #[test]
    fn a_wrong_clock_gets_a_warning_but_a_slow_response_does_not() {
        let warning = |at_ms| clock_warning(at_ms, 100_000, 130_000).unwrap_or_default();
        assert_eq!([warning(95_000), warning(135_000)], ["", ""]);
        assert!(warning(80_000).contains("NOT revoked"));
        assert!(warning(150_000).contains("--undo"));
    }
}
