//! Selects an API key by its name or by its secret. A secret is only ever sent in a request body.

use api::Reply;
use api::keys::{FIND_KEY, FindKeyRequest, KeyFound, KeyQuery};
use auth::{api_key, secret_scan};
use config::ids::KeyName;
use gateway_io::note;
use http::StatusCode;

use super::{fetch, read_secret};
use crate::command::client::{self, AdminArgs, READ_TIMEOUT};
use crate::command::error::{CommandError, CommandFailure};

/// A shorter argument that is not a valid name is more likely a misspelled name than a secret.
const SECRET_BYTES_MIN: usize = 16;
const STDIN: &str = "-";

#[derive(Debug, clap::Args)]
pub(super) struct KeySelector {
    /// The name of the key, or its secret. `-` reads the secret from standard input.
    name: String,
}

/// Omits the argument, which may be a secret.
#[derive(Debug, thiserror::Error)]
#[error("The argument is not a valid name of an API key, so it was taken for a secret. {0}")]
struct NeitherNameNorSecret(CommandError);

impl CommandFailure for NeitherNameNorSecret {}

impl KeySelector {
    pub(super) async fn name(self, admin: AdminArgs) -> Result<String, CommandError> {
        let is_secret = self.name == STDIN || secret_scan::generated(&self.name).next().is_some();
        let may_be_secret = self.name.len() >= SECRET_BYTES_MIN && KeyName::parse(&self.name).is_err();
        if !is_secret && !may_be_secret {
            return Ok(self.name);
        }

        if is_misnamed_key(admin, &self.name).await? {
            if let Ok(Reply { value: KeyFound { key, .. }, .. }) = find(admin, self.name.clone()).await
                && key.name != self.name
            {
                note!(
                    "warning: This name is also a secret of API key {0}, which this command does not change. To stop \
                     that secret, run `quorumgate key rotate {0} --overlap 0s`.",
                    key.name
                );
            }
            return Ok(self.name);
        }

        match find(admin, self.name).await {
            Ok(Reply { value: KeyFound { key, is_previous_secret }, .. }) => {
                let which = if is_previous_secret { "previous secret" } else { "secret" };
                note!("This is the {which} of API key {}.", key.name);
                Ok(key.name)
            }
            Err(error) if !is_secret && error.status() == Some(StatusCode::NOT_FOUND) => {
                Err(NeitherNameNorSecret(error).into())
            }
            Err(error) => Err(error),
        }
    }
}

/// Whether a key has this name, which contains a generated secret. An earlier release may have stored it.
async fn is_misnamed_key(admin: AdminArgs, name: &str) -> Result<bool, CommandError> {
    let Some((before, _)) = name.split_once(api_key::PREFIX).filter(|_| KeyName::parse(name).is_ok()) else {
        return Ok(false);
    };
    let query = KeyQuery { prefix: Some(format!("{before}{}", api_key::PREFIX)), ..KeyQuery::default() };
    Ok(fetch(admin, query).await?.iter().any(|key| key.name == name))
}

/// Whether the node would take a token ID for a secret.
pub async fn is_taken_for_secret(admin: AdminArgs, id: &str) -> bool {
    if secret_scan::resembles_generated(id) {
        return true;
    }
    let request = FindKeyRequest { secret: id.to_owned() };
    client::send(admin.address, &FIND_KEY.with_body(&request), READ_TIMEOUT).await.is_ok()
}

pub(super) async fn find(admin: AdminArgs, secret: String) -> Result<Reply<KeyFound>, CommandError> {
    let secret = if secret == STDIN { read_secret()? } else { secret };
    client::send(admin.address, &FIND_KEY.with_body(&FindKeyRequest { secret }), READ_TIMEOUT).await
}
