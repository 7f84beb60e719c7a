//! The cluster's account at the CA.

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use config::acme::ExternalAccount;
use gateway_io::outbound::HttpClient;
use gateway_io::outbound::credentials::{self, CredentialsError};
use instant_acme::{Account, ExternalAccountKey, NewAccount};
use state::blob::Blob;
use state::certificates::{AcmeAccount, AcmeClient};
use tokio::sync::oneshot;
use tracing::{info, warn};

use super::error::AcmeError;
use super::transport::Transport;
use super::{Round, renewal};

const ACCOUNTS_MAX: usize = 4;
const SECRET_TIMEOUT: std::time::Duration = std::time::Duration::from_secs(10);

/// Returns the account for the active settings. Creates it if there is none.
pub(super) async fn register(round: &Round<'_>, client: &mut AcmeClient) -> Result<AcmeAccount, AcmeError> {
    let settings = round.schedule.settings;
    let transport = Transport::new(round.http, settings);
    let directory = client.directory.clone();
    let external_id = settings.external_account.as_ref().map(|external| external.key_id.clone());
    let contact = settings.email.as_ref().map(|email| format!("mailto:{email}"));
    let contact = Vec::from_iter(contact.as_deref());

    // A binding is only needed to create the account, so it may be removed afterwards.
    let is_usable = |known: &AcmeAccount| {
        known.directory == directory && (external_id.is_none() || known.external_id == external_id)
    };
    if let Some(index) = client.accounts.iter().position(is_usable) {
        if client.accounts[index].email != settings.email {
            match load(&transport, &client.accounts[index]).await?.update_contacts(&contact).await {
                Ok(()) => {
                    client.accounts[index].email.clone_from(&settings.email);
                    round.save(client).await?;
                }
                // Renewals must not depend on it.
                Err(error) => {
                    warn!(error = AcmeError::from(error).summary(), "cannot update acme.email at the CA")
                }
            }
        }
        return Ok(client.accounts[index].clone());
    }

    let binding = match &settings.external_account {
        Some(external) => Some(binding(round.http, external).await?),
        None => None,
    };
    renewal::begin(&mut client.backoff, renewal::CLIENT_DELAY_MAX, round.now());
    round.save(client).await?;

    let new = NewAccount { contact: &contact, terms_of_service_agreed: true, only_return_existing: false };
    let (created, credentials) =
        transport.account_builder()?.create(&new, directory.clone(), binding.as_ref()).await?;
    let account = AcmeAccount {
        directory,
        external_id,
        email: settings.email.clone(),
        url: created.id().to_owned(),
        key: Blob(credentials.private_key().secret_pkcs8_der().to_vec()),
    };

    client.accounts.insert(0, account.clone());
    client.accounts.truncate(ACCOUNTS_MAX);
    client.backoff = Default::default();
    round.save(client).await?;
    info!(url = account.url, "created an ACME account");
    Ok(account)
}

/// A CA responds with `unauthorized` for a deactivated account (RFC 8555, section 7.3.6), but also for a host
/// that the account may not order. An update that changes nothing distinguishes the two.
pub(super) async fn is_deactivated(session: &Account, account: &AcmeAccount) -> bool {
    let contact = account.email.as_ref().map(|email| format!("mailto:{email}"));
    let update = session.update_contacts(contact.as_deref().as_slice()).await;
    update.is_err_and(|error| AcmeError::from(error).is_unauthorized())
}

/// Fetches the CA's directory.
pub(super) async fn load(transport: &Transport, account: &AcmeAccount) -> Result<Account, AcmeError> {
    let AcmeAccount { url, key, directory, .. } = account.clone();
    Ok(transport.account_builder()?.from_parts(url, key.0.into(), directory).await?)
}

async fn binding(http: &HttpClient, external: &ExternalAccount) -> Result<ExternalAccountKey, AcmeError> {
    let (sender, secret) = oneshot::channel();
    let source = external.hmac_key.clone();
    let HttpClient { world, folder } = http.clone();
    let read = move || drop(sender.send(credentials::read(&source, &folder, world.disk.as_ref())));
    let reading = http.world.domains.blocking(Box::new(read));
    tokio::time::timeout(SECRET_TIMEOUT, reading).await.map_err(|_| CredentialsError::TimedOut)?;
    let secret = secret.await.unwrap_or(Err(CredentialsError::Interrupted))?;
    // Also accepts padding and the standard alphabet.
    let encoded = String::from_utf8_lossy(&secret).trim_end_matches('=').replace('+', "-").replace('/', "_");
    let key = URL_SAFE_NO_PAD.decode(encoded).map_err(|_| AcmeError::HmacKey)?;
    Ok(ExternalAccountKey::new(external.key_id.clone(), &key))
}
