//! Decides when a host's certificate is ordered, retried and renewed. Pure.

#[cfg(test)]
mod tests;

use std::borrow::Cow;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use config::acme::Acme;
use state::certificates::{
    AcmeClient, AcmeHost, Backoff, CertificateChange, Renewal, StoredCertificate, StoredCertificates,
};
use state::view::View;
use world::UnixMs;

use super::error::AcmeError;

const TASKS_PER_ROUND: usize = 4;
/// Each further delay is four times as long. That makes five attempts in the first hour, which is Let's
/// Encrypt's limit on failed validations.
const FIRST_DELAY: Duration = Duration::from_secs(15);
pub const HOST_DELAY_MAX: Duration = Duration::from_hours(4);
pub const CLIENT_DELAY_MAX: Duration = Duration::from_mins(16);
pub const RETRY_AFTER_MAX: Duration = Duration::from_hours(7 * 24);
const CHECK_INTERVAL: Duration = Duration::from_hours(6);

/// Most urgent first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Task {
    Order,
    CheckRenewal,
}

/// The stored progress as it applies to the active settings.
pub struct Schedule<'a> {
    pub settings: &'a Acme,
    pub stored: &'a StoredCertificates,
    pub client: AcmeClient,
}

impl<'a> Schedule<'a> {
    /// `None` if ACME is not configured.
    pub fn of(view: &'a View) -> Option<Self> {
        let settings = view.configuration.as_ref()?.acme.as_ref()?;
        let mut client = view.certificates.acme_client().clone();
        if client.directory != settings.directory_url() {
            client.directory = settings.directory_url().to_owned();
            client.backoff = Backoff::default();
        }
        // Corrected settings are tried at once.
        let others = serde_json::json!([settings.ca, settings.email, settings.external_account]).to_string();
        if client.settings != others {
            client.settings = others;
            client.backoff.until = UnixMs(0);
        }
        Some(Self { settings, stored: &view.certificates, client })
    }

    pub fn lists(&self, host: &str) -> bool {
        self.settings.hosts.iter().any(|listed| listed == host)
    }

    /// An order and a backoff at another CA do not count.
    pub fn progress(&self, host: &str) -> Cow<'a, AcmeHost> {
        match self.stored.acme_host(host) {
            Some(progress) if progress.directory == self.client.directory => Cow::Borrowed(progress),
            other => Cow::Owned(AcmeHost {
                directory: self.client.directory.clone(),
                backoff: Backoff::default(),
                order: None,
                ..other.cloned().unwrap_or_default()
            }),
        }
    }

    /// `None` unless the host has a certificate of the active CA, and no order in progress.
    fn renewal<'p>(&self, host: &str, progress: &'p AcmeHost) -> Option<&'p Renewal> {
        self.stored.acme_certificate(host)?;
        progress
            .renewal
            .as_ref()
            .filter(|renewal| renewal.directory == progress.directory && progress.order.is_none())
    }

    /// When the host's next order starts, or its current one continues.
    pub fn order_at(&self, host: &str, now: UnixMs) -> UnixMs {
        let progress = self.progress(host);
        let due = self.renewal(host, &progress).map_or(UnixMs(0), |renewal| renewal.at);
        due.max(end_of(&progress.backoff, now)).max(end_of(&self.client.backoff, now))
    }

    /// Why the host lacks a certificate that is due.
    pub fn error(&self, host: &str, now: UnixMs) -> Option<String> {
        let progress = self.progress(host);
        let is_due = self.renewal(host, &progress).is_none_or(|renewal| renewal.at <= now);
        if !is_due {
            return None;
        }

        progress.backoff.error.as_ref().or(self.client.backoff.error.as_ref()).cloned()
    }

    /// The tasks of the next round, and the time until a task is due.
    pub fn due(&self, now: UnixMs) -> (Vec<(&'a str, Task)>, Duration) {
        let mut due = BTreeSet::new();
        let mut next = UnixMs(u64::MAX);
        for host in &self.settings.hosts {
            let progress = self.progress(host);
            let order_at = self.order_at(host, now);
            let check_at = self.renewal(host, &progress).map_or(order_at, |renewal| renewal.check_at);
            let at = order_at.min(check_at.max(end_of(&self.client.backoff, now)));
            next = next.min(at);
            if at > now {
                continue;
            }

            let task = if order_at <= now { Task::Order } else { Task::CheckRenewal };
            // The lowest rank goes first, so neither new hosts nor failing ones can delay a renewal.
            let has_no_order = progress.order.is_none();
            let is_new = progress.renewal.is_none();
            let rank = (has_no_order, is_new, progress.backoff.attempts, at);
            due.insert((task, rank, host.as_str()));
        }

        let tasks = due.into_iter().take(TASKS_PER_ROUND).map(|(task, _, host)| (host, task));
        (tasks.collect(), Duration::from_millis(next.0.saturating_sub(now.0)))
    }

    /// The changes that make a host's order due. The CA's `Retry-After` still applies.
    pub fn renew_now(&self, host: &str) -> Vec<CertificateChange> {
        let mut changes = Vec::new();

        let mut progress = self.progress(host).into_owned();
        let is_in_progress = progress.order.is_some() && progress.backoff.error.is_none();
        if !is_in_progress {
            progress.version += 1;
            progress.backoff.until = UnixMs(0);
            // The record stays, because it names the CA of the present certificate.
            if let Some(renewal) = &mut progress.renewal {
                renewal.at = UnixMs(0);
                renewal.is_suggested = false;
                renewal.check_at = UnixMs(u64::MAX);
            }
            progress.order = None;
            changes.push(CertificateChange::AcmeHost {
                host: host.to_owned(),
                progress: Arc::new(progress),
                issued: None,
            });
        }

        if self.client.backoff.error.is_some() {
            let mut client = self.client.clone();
            client.version += 1;
            client.backoff.until = UnixMs(0);
            changes.push(CertificateChange::AcmeClient(Arc::new(client)));
        }
        changes
    }
}

/// Forgets a few hosts that are no longer listed. Each is kept until its certificate and its backoff have
/// expired, so that a rollback causes no order.
pub fn obsolete(view: &View, now: UnixMs) -> Vec<CertificateChange> {
    let listed = view.configuration.iter().flat_map(|active| &active.acme).flat_map(|acme| &acme.hosts);
    let listed: BTreeSet<&str> = listed.map(String::as_str).collect();
    let obsolete = view.certificates.acme_hosts().filter(|(host, progress)| {
        !listed.contains(host)
            && end_of(&progress.backoff, now) <= now
            && view.certificates.acme_certificate(host).is_none_or(|certificate| certificate.not_after < now)
    });
    let forget = |(host, progress): (&str, &AcmeHost)| CertificateChange::ForgetAcmeHost {
        host: host.to_owned(),
        version: progress.version,
    };
    obsolete.take(TASKS_PER_ROUND).map(forget).collect()
}

pub fn later(time: UnixMs, delay: Duration) -> UnixMs {
    UnixMs(time.0.saturating_add(u64::try_from(delay.as_millis()).unwrap_or(u64::MAX)))
}

/// Ignores a time that only a wrong clock can have set.
fn end_of(backoff: &Backoff, now: UnixMs) -> UnixMs {
    let plausible =
        |end: UnixMs, delay_max: Duration| if end <= later(now, 2 * delay_max) { end } else { UnixMs(0) };
    plausible(backoff.until, HOST_DELAY_MAX).max(plausible(backoff.retry_after, RETRY_AFTER_MAX))
}

fn delay(attempts: u32, max: Duration) -> Duration {
    FIRST_DELAY.saturating_mul(4_u32.saturating_pow(attempts.saturating_sub(1))).min(max)
}

/// Counts an attempt as failed before it starts, in case this leader does not live to record its outcome.
pub fn begin(backoff: &mut Backoff, delay_max: Duration, now: UnixMs) {
    backoff.attempts += 1;
    backoff.until = later(now, delay(backoff.attempts, delay_max));
}

pub fn fail(backoff: &mut Backoff, error: &AcmeError, delay_max: Duration, now: UnixMs) {
    backoff.until = later(now, delay(backoff.attempts, delay_max));
    backoff.retry_after = error.retry_after().map_or(UnixMs(0), |delay| later(now, delay));
    backoff.error = Some(error.summary());
}

pub fn succeed(progress: &mut AcmeHost, certificate: &StoredCertificate, now: UnixMs) {
    // From now, because CAs backdate their certificates.
    let remaining = Duration::from_millis(certificate.not_after.0.saturating_sub(now.0));
    // Prevents a loop of orders if the CA always suggests an immediate renewal.
    let until = later(now, (remaining / 10).clamp(FIRST_DELAY, HOST_DELAY_MAX));
    progress.backoff = Backoff { until, ..Backoff::default() };
    progress.order = None;
    progress.renewal = Some(Renewal {
        directory: progress.directory.clone(),
        at: later(now, remaining * 2 / 3),
        is_suggested: false,
        check_at: now,
    });
}

/// Whether an order has `replaces`. A retry does not, because the CA rejects a second replacement of a
/// certificate.
pub fn may_name_predecessor(progress: &AcmeHost) -> bool {
    let is_supported = |renewal: &Renewal| renewal.is_suggested && renewal.directory == progress.directory;
    progress.backoff.attempts == 1 && progress.renewal.as_ref().is_some_and(is_supported)
}

pub fn next_check(retry_after: Option<Duration>, now: UnixMs) -> UnixMs {
    later(now, retry_after.unwrap_or(CHECK_INTERVAL).clamp(Duration::from_mins(1), Duration::from_hours(24)))
}

/// Moves the renewal to a random time in the CA's window, but not into the last tenth of the certificate's
/// lifetime.
pub fn follow_window(
    renewal: &mut Renewal,
    [start, end]: [UnixMs; 2],
    certificate: &StoredCertificate,
    random: u64,
) {
    if start < end && !(renewal.is_suggested && (start..end).contains(&renewal.at)) {
        let latest = certificate.not_after.0 - certificate.lifetime_ms() / 10;
        renewal.at = UnixMs((start.0 + random % (end.0 - start.0)).min(latest));
        renewal.is_suggested = true;
    }
}
