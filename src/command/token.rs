//! `quorumgate token`: mints a JWT for development.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use auth::jwt::mint::{Grant, mint};
use auth::secrets::SecretError;
use serde::Serialize;
use world::UnixMs;

use super::print::{self, Format};
use crate::command::error::{CommandError, CommandFailure};

// The defaults match `config/examples/three/gateway.yaml`.
#[derive(Debug, clap::Args)]
pub struct Token {
    /// The file that holds the issuer's HS256 secret, as in the gateway configuration. At least 32 bytes.
    #[arg(long, value_name = "FILE", default_value = "dev.secret")]
    secret_file: PathBuf,
    /// The `tenant` claim.
    #[arg(long)]
    tenant: String,
    /// The client ID (`sub` claim).
    #[arg(long, default_value = "developer")]
    client: String,
    /// A scope to grant. Repeatable.
    #[arg(long = "scope", value_name = "SCOPE")]
    scopes: Vec<String>,
    /// An additional claim, as `name=value`. Repeating a name makes its value a list.
    #[arg(long = "claim", value_name = "CLAIM", value_parser = super::claim)]
    claims: Vec<(String, String)>,
    /// The key ID (`kid` header).
    #[arg(long, default_value = "dev")]
    kid: String,
    /// The `iss` claim.
    #[arg(long, default_value = "quorumgate-dev")]
    issuer: String,
    /// The `aud` claim.
    #[arg(long, default_value = "quorumgate")]
    audience: String,
    /// How long the token is valid.
    #[arg(long, default_value = "1h", value_name = "DURATION", value_parser = super::duration)]
    lifetime: Duration,
}

#[derive(Debug, thiserror::Error)]
#[error("Cannot sign with {secret}: {source}")]
pub struct SigningError {
    /// Where the secret came from.
    secret: String,
    source: SecretError,
}

impl CommandFailure for SigningError {}

#[derive(Serialize)]
struct Minted<'a> {
    token: &'a str,
}

impl Token {
    pub fn run(self, format: Format) -> Result<ExitCode, CommandError> {
        let file = self.secret_file.display().to_string();
        let secret = gateway_io::bounded_read::bytes(&self.secret_file)
            .map_err(CommandError::io(format!("read the issuer's secret {file} (--secret-file)")))?;
        let scopes: Vec<&str> = self.scopes.iter().map(String::as_str).collect();
        let grant = Grant {
            kid: &self.kid,
            issuer: &self.issuer,
            audience: &self.audience,
            tenant: &self.tenant,
            client: &self.client,
            scopes: &scopes,
            claims: &super::by_name(self.claims),
            lifetime: self.lifetime,
        };
        let token = mint(&secret, &grant, now_ms());
        let token = token.map_err(|error| SigningError { secret: file, source: error })?;
        print::result(format, &Minted { token: &token }, &format!("{token}\n"))?;
        Ok(ExitCode::SUCCESS)
    }
}

/// A token that the demo's gateway configuration accepts.
pub fn development(
    secret: &[u8],
    tenant: &str,
    client: &str,
    scopes: &[&str],
) -> Result<String, SigningError> {
    let claims = BTreeMap::new();
    let grant = Grant {
        kid: "dev",
        issuer: "quorumgate-dev",
        audience: "quorumgate",
        tenant,
        client,
        scopes,
        claims: &claims,
        lifetime: Duration::from_hours(1),
    };
    mint(secret, &grant, now_ms())
        .map_err(|error| SigningError { secret: "the demo's secret".to_owned(), source: error })
}

fn now_ms() -> UnixMs {
    gateway_io::os::real().clock.wall()
}
