//! The health of the stored certificates, for alerts and metrics. Pure. Its size does not depend on the
//! number of certificates.

use api::monitoring::{Alert, AlertRule};
use api::rfc3339;
use auth::tls::selection::ActiveAcme;
use config::node::Severity;
use state::certificates::StoredCertificate;
use state::view::View;
use world::UnixMs;

use crate::acme::Schedule;

const LISTED_MAX: usize = 10;
const WARNING_PERIOD_MS: u64 = 21 * 86_400_000;

#[derive(Debug, Default)]
pub struct CertificateReport {
    pub count: usize,
    /// The certificates that expire first, with their names.
    pub first_to_expire: Vec<(UnixMs, String)>,
    /// The certificates that are close to their expiry.
    pub expiring: Findings,
    is_critical: bool,
    /// The ACME hosts whose last attempt failed.
    pub failing: Findings,
    /// The ACME hosts without a certificate.
    pub pending: usize,
}

#[derive(Debug, Default)]
pub struct Findings {
    pub count: usize,
    /// Describes the first few.
    details: Vec<String>,
}

impl Findings {
    fn add(&mut self, detail: impl FnOnce() -> String) {
        self.count += 1;
        self.details.extend((self.count <= LISTED_MAX).then(detail));
    }

    fn alert(&self, rule: AlertRule, severity: Severity, summary: &str, advice: &str) -> Option<Alert> {
        let mut alert = Alert::new(rule, "", severity, &format!("{summary}: {}", self.count));
        alert.details.clone_from(&self.details);
        (self.count > 0).then(|| alert.with_detail(advice))
    }
}

impl CertificateReport {
    pub fn of(view: &View, now: UnixMs) -> Self {
        let mut all: Vec<&StoredCertificate> = view.certificates.all().map(AsRef::as_ref).collect();
        let count = all.len();
        // The certificate of a host that was removed from `acme.hosts` is meant to expire.
        let acme = ActiveAcme::of(view);
        all.retain(|certificate| !acme.is_unlisted(certificate));

        all.sort_unstable_by_key(|certificate| certificate.not_after);
        let first_to_expire = all.iter().take(LISTED_MAX).map(|it| (it.not_after, it.name.clone())).collect();
        let mut report = Self { count, first_to_expire, ..Self::default() };
        for certificate in all {
            // A certificate for six days must not alert before its renewal is due.
            let period_ms = WARNING_PERIOD_MS.min(certificate.lifetime_ms() / 4);
            let left_ms = certificate.not_after.0.saturating_sub(now.0);
            if left_ms <= period_ms {
                report.expiring.add(|| {
                    format!("{} is valid until {}", certificate.name, rfc3339(certificate.not_after))
                });
                report.is_critical |= left_ms <= period_ms / 3;
            }
        }
        if let Some(schedule) = Schedule::of(view) {
            for host in &schedule.settings.hosts {
                report.pending += usize::from(view.certificates.acme_certificate(host).is_none());
                if let Some(error) = schedule.error(host, now) {
                    report.failing.add(|| format!("{host}: {error}"));
                }
            }
        }
        report
    }

    pub fn alerts(&self) -> Vec<Alert> {
        let expiring = self.expiring.alert(
            AlertRule::StoredCertificate,
            if self.is_critical { Severity::Critical } else { Severity::Warning },
            "Stored certificates that expire soon or have expired",
            "Replace, renew or remove them with `quorumgate certificate`",
        );
        let failing = self.failing.alert(
            AlertRule::Acme,
            Severity::Warning,
            "Hosts for which ACME cannot obtain a certificate",
            "After a fix, `quorumgate certificate renew HOST` retries at once",
        );
        expiring.into_iter().chain(failing).collect()
    }
}
