//! One host's order, and the renewal information (ARI, RFC 9773) of its certificate.
//!
//! The next step always follows from the order's status at the CA, so continuing a previous leader's order
//! needs no code of its own.

use std::sync::Arc;
use std::time::Duration;

use api::rfc3339;
use auth::tls::stored;
use instant_acme::{
    Account, AuthorizationStatus, CertificateIdentifier, ChallengeStatus, ChallengeType, Identifier,
    NewOrder, Order, OrderStatus,
};
use state::blob::Blob;
use state::certificates::{AcmeAccount, AcmeHost, AcmeOrder, CertificateChange, StoredCertificate};
use tracing::{info, warn};
use world::UnixMs;

use super::error::AcmeError;
use super::renewal::{self, HOST_DELAY_MAX, Task, later};
use super::transport::Transport;
use super::{Round, account};

const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// An order that takes longer continues in a later round, so that it does not block other hosts.
const POLLING_MAX: Duration = Duration::from_mins(1);
/// An order that is stuck at the CA is replaced after at most this many attempts.
const ATTEMPTS_PER_ORDER: u32 = 8;

/// Performs `task`, and records its outcome.
///
/// # Errors
/// Only those that affect all hosts.
pub(super) async fn run(
    round: &Round<'_>,
    account: &AcmeAccount,
    host: &str,
    task: Task,
) -> Result<(), AcmeError> {
    let transport = Transport::new(round.http, round.schedule.settings);
    let session = account::load(&transport, account).await?;
    let progress = round.schedule.progress(host).into_owned();
    let mut attempt = Attempt { round, transport, account: session, host, progress };
    let result = match task {
        Task::Order => attempt.order().await,
        Task::CheckRenewal => attempt.check_renewal().await,
    };
    match result {
        Err(error) if error.is_unauthorized() && account::is_deactivated(&attempt.account, account).await => {
            Err(AcmeError::AccountDeactivated)
        }
        Err(error) if error.affects_all_hosts() => Err(error),
        _ => Ok(()),
    }
}

struct Attempt<'a> {
    round: &'a Round<'a>,
    transport: Transport,
    account: Account,
    host: &'a str,
    progress: AcmeHost,
}

impl Attempt<'_> {
    async fn order(&mut self) -> Result<(), AcmeError> {
        let attempts = self.progress.backoff.attempts;
        match self.obtain().await {
            Ok(certificate) => {
                let expires = rfc3339(certificate.not_after);
                renewal::succeed(&mut self.progress, &certificate, self.round.now());
                self.save(Some(certificate)).await?;
                info!(host = self.host, expires, "obtained a certificate with ACME");
                Ok(())
            }
            Err(error @ AcmeError::Commit(_)) => Err(error),
            Err(error) => {
                warn!(host = self.host, error = error.summary(), "cannot obtain a certificate with ACME");
                self.progress.backoff.attempts = attempts + 1;
                renewal::fail(&mut self.progress.backoff, &error, HOST_DELAY_MAX, self.round.now());
                if !error.is_transient() || self.progress.backoff.attempts.is_multiple_of(ATTEMPTS_PER_ORDER)
                {
                    self.progress.order = None;
                }
                self.save(None).await?;
                Err(error)
            }
        }
    }

    async fn obtain(&mut self) -> Result<StoredCertificate, AcmeError> {
        let AcmeOrder { url, key, .. } = match self.progress.order.clone() {
            Some(order) => order,
            None => self.create().await?,
        };
        let chain = self.complete(url, &key).await?;

        let mut certificate = stored::parse(StoredCertificate::acme_name(self.host), &chain, key)?;
        certificate.hosts.retain(|host| host == self.host);
        if certificate.hosts.is_empty() || certificate.not_after < self.round.now() {
            return Err(AcmeError::WrongCertificate);
        }
        Ok(certificate)
    }

    /// Polls the order at `url`, and takes the step that each status calls for. Returns the chain in PEM.
    async fn complete(&mut self, url: String, key: &Blob) -> Result<String, AcmeError> {
        let deadline = later(self.round.now(), POLLING_MAX);
        let mut order = self.account.order(url).await?;
        let mut is_challenged = false;
        // The error of a step that the CA rejected, kept while the order stays in the same status.
        let mut rejected_step = None;

        loop {
            let status = order.state().status;
            rejected_step.take_if(|(in_status, _)| *in_status != status);

            let step = match status {
                OrderStatus::Pending if !is_challenged => {
                    is_challenged = true;
                    self.accept_challenge(&mut order).await
                }
                OrderStatus::Pending | OrderStatus::Processing => Ok(()),
                OrderStatus::Ready => match rejected_step.take() {
                    Some((_, error)) => return Err(error),
                    None => {
                        let request = stored::signing_request(self.host, key)?;
                        order.finalize_csr(&request).await.map_err(AcmeError::from)
                    }
                },
                OrderStatus::Valid => return Ok(order.certificate().await?.unwrap_or_default()),
                OrderStatus::Invalid => return Err(why_invalid(&mut order).await),
            };
            match step {
                // A CA rejects a step that the previous leader has just taken. That is a failure only if the
                // order does not advance.
                Err(error @ AcmeError::Status { .. }) if !error.is_transient() => {
                    rejected_step = Some((status, error))
                }
                step => step?,
            }

            let retry_after = self.transport.retry_after();
            let delay = retry_after.unwrap_or_default().max(POLL_INTERVAL);
            if later(self.round.now(), delay) > deadline {
                return Err(rejected_step.map_or(AcmeError::Pending { retry_after }, |(_, error)| error));
            }
            self.round.http.world.clock.sleep(delay).await;
            order.refresh().await?;
        }
    }

    async fn create(&mut self) -> Result<AcmeOrder, AcmeError> {
        let key = stored::generate_key()?;
        renewal::begin(&mut self.progress.backoff, HOST_DELAY_MAX, self.round.now());
        self.save(None).await?;
        let identifiers = [Identifier::Dns(self.host.to_owned())];
        let mut new = NewOrder::new(&identifiers);
        if renewal::may_name_predecessor(&self.progress)
            && let Some(predecessor) = self.certificate_id()
        {
            new = new.replaces(predecessor);
        }
        let url = self.account.new_order(&new).await?.url().to_owned();
        let order = AcmeOrder { url, key, key_authorization: None };
        self.progress.order = Some(order.clone());
        // From here on, a new leader continues at once.
        self.progress.backoff.until = UnixMs(0);
        self.save(None).await?;
        Ok(order)
    }

    /// Publishes the response to the HTTP-01 challenge on every node, and then requests its validation.
    async fn accept_challenge(&mut self, order: &mut Order) -> Result<(), AcmeError> {
        let mut authorizations = order.authorizations();
        let mut authorization = authorizations.next().await.ok_or(AcmeError::NoChallenge)??;
        if authorization.status != AuthorizationStatus::Pending {
            return Ok(());
        }
        let mut challenge = authorization.challenge(ChallengeType::Http01).ok_or(AcmeError::NoChallenge)?;
        if challenge.status == ChallengeStatus::Pending
            && let Some(order) = &mut self.progress.order
        {
            order.key_authorization = Some(challenge.key_authorization().as_str().to_owned());
            self.save(None).await?;
            challenge.set_ready().await?;
        }
        Ok(())
    }

    async fn check_renewal(&mut self) -> Result<(), AcmeError> {
        let window = self.suggested_window().await;
        let mut random = [0; 8];
        self.round.http.world.rng.fill(&mut random);
        if let Some(renewal) = &mut self.progress.renewal {
            renewal.check_at = renewal::next_check(self.transport.retry_after(), self.round.now());
            if let (Ok(Some(window)), Some(certificate)) =
                (&window, self.round.schedule.stored.acme_certificate(self.host))
            {
                renewal::follow_window(renewal, *window, certificate, u64::from_le_bytes(random));
            }
        }

        // Renewal information is optional, so its failure delays only the next check.
        if let Err(error) = window {
            info!(host = self.host, error = error.summary(), "cannot fetch the renewal information");
        }
        self.save(None).await
    }

    /// `None` if the CA does not support renewal information.
    async fn suggested_window(&self) -> Result<Option<[UnixMs; 2]>, AcmeError> {
        let Some(id) = self.certificate_id() else { return Ok(None) };
        let window = match self.account.renewal_info(&id).await {
            Err(instant_acme::Error::Unsupported(_)) => return Ok(None),
            result => result?.0.suggested_window,
        };
        Ok(Some(
            [window.start, window.end]
                .map(|time| UnixMs(u64::try_from(time.unix_timestamp()).unwrap_or(0) * 1_000)),
        ))
    }

    fn certificate_id(&self) -> Option<CertificateIdentifier<'static>> {
        let leaf = stored::leaf(self.round.schedule.stored.acme_certificate(self.host)?)?;
        Some(CertificateIdentifier::try_from(&leaf).ok()?.into_owned())
    }

    async fn save(&mut self, issued: Option<StoredCertificate>) -> Result<(), AcmeError> {
        let progress = AcmeHost { version: self.progress.version + 1, ..self.progress.clone() };
        let change = CertificateChange::AcmeHost {
            host: self.host.to_owned(),
            progress: Arc::new(progress),
            issued: issued.map(Arc::new),
        };
        if !change.is_within_limits() {
            return Err(AcmeError::TooLarge);
        }
        self.round.replica.change_certificates(change).await?;
        self.progress.version += 1;
        Ok(())
    }
}

/// The challenge's error is more specific than the order's.
async fn why_invalid(order: &mut Order) -> AcmeError {
    let of_order = order.state().error.clone();
    let mut authorizations = order.authorizations();
    let authorization = authorizations.next().await.and_then(Result::ok);
    let of_challenge =
        authorization.and_then(|it| it.challenges.iter().find_map(|challenge| challenge.error.clone()));
    AcmeError::Invalid(of_challenge.or(of_order).map(Box::new))
}
