//! The expiry of a node's certificates, and the alerts about it.

use std::collections::BTreeMap;
use std::sync::Arc;

use api::monitoring::{Alert, AlertRule, ListenerCertificate, NodeOverview};
use auth::tls::ActiveTls;
use auth::tls::selection::FileCertificates;
use config::node::Severity;
use tokio::sync::watch;

use super::Monitor;

const DAY_S: u64 = 86_400;
/// A certificate that expires sooner gets an alert.
const REMAINING_S_MIN: u64 = 14 * DAY_S;
/// A cluster certificate that expires sooner is critical. The time covers a weekend.
const CRITICAL_S: u64 = 3 * DAY_S;

/// A listener that terminates TLS.
#[derive(Clone)]
pub struct TlsListener {
    pub name: &'static str,
    pub active: watch::Receiver<Arc<ActiveTls>>,
}

impl Monitor {
    /// The certificates of `https.certificates` in this node's file.
    pub fn file_certificates(&self) -> Arc<FileCertificates> {
        let https = self.node.tls_listeners.iter().find(|listener| listener.name == "https");
        https.map_or_default(|listener| listener.active.borrow().files.clone())
    }

    pub(super) fn listener_certificates(&self) -> Vec<ListenerCertificate> {
        let now = self.node.world.clock.wall();
        let mut certificates = Vec::new();
        for listener in &self.node.tls_listeners {
            let active = listener.active.borrow();
            certificates.extend(active.expiries.iter().map(|(file, expires)| ListenerCertificate {
                listener: listener.name.to_owned(),
                file: file.display().to_string(),
                expires_in_s: expires.0.saturating_sub(now.0).div_ceil(1_000),
            }));
        }
        certificates
    }
}

/// One alert for the cluster certificate, and one for each listener.
pub fn alerts(node: &NodeOverview) -> Vec<Alert> {
    let name = &node.name;
    let mut alerts = Vec::new();
    if let Some(seconds) = node.state.certificate_s.filter(|seconds| *seconds < REMAINING_S_MIN) {
        let summary = format!("The certificate of {name} {}", expiry(seconds));
        let severity = if seconds < CRITICAL_S { Severity::Critical } else { Severity::Warning };
        let alert = Alert::new(AlertRule::CertificateExpiry, name, severity, &summary);
        alerts.push(alert.with_detail("Renew it with `quorumgate pki --renew`"));
    }

    let mut expiring = BTreeMap::<&str, Vec<&ListenerCertificate>>::new();
    for certificate in &node.state.listener_certificates {
        if certificate.expires_in_s < REMAINING_S_MIN {
            expiring.entry(&certificate.listener).or_default().push(certificate);
        }
    }
    for (listener, certificates) in expiring {
        alerts.push(listener_alert(name, listener, &certificates));
    }
    alerts
}

/// The alert for the expiring `certificates` of one listener of the node `name`.
fn listener_alert(name: &str, listener: &str, certificates: &[&ListenerCertificate]) -> Alert {
    let seconds = certificates.iter().map(|certificate| certificate.expires_in_s).min().unwrap_or_default();
    let severity = if seconds == 0 { Severity::Critical } else { Severity::Warning };
    let summary = format!("A certificate of the {listener} listener of {name} {}", expiry(seconds));

    let mut alert =
        Alert::new(AlertRule::CertificateExpiry, &format!("{name}/{listener}"), severity, &summary);
    for certificate in certificates {
        alert.details.push(format!("{} {}", certificate.file, expiry(certificate.expires_in_s)));
    }
    alert.with_detail("Replace the certificate and its key; the node reloads them")
}

fn expiry(seconds: u64) -> String {
    match seconds / DAY_S {
        0 if seconds == 0 => "has expired".to_owned(),
        0 => "expires within a day".to_owned(),
        1 => "expires in 1 day".to_owned(),
        days => format!("expires in {days} days"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn alerts_for(days: &[u64]) -> Vec<Alert> {
        let mut node = NodeOverview { name: "node-1".to_owned(), ..NodeOverview::default() };
        let certificate = |days: &u64| ListenerCertificate {
            listener: "https".to_owned(),
            file: format!("{days}.pem"),
            expires_in_s: days * DAY_S,
        };
        node.state.listener_certificates = days.iter().map(certificate).collect();
        alerts(&node)
    }

    #[test]
    fn the_cluster_certificate_is_critical_before_it_expires() {
        let severity = |days: u64| {
            let mut node = NodeOverview::default();
            node.state.certificate_s = Some(days * DAY_S);
            alerts(&node).first().map(|alert| alert.severity)
        };
        assert_eq!([14, 3].map(severity), [None, Some(Severity::Warning)]);
        assert_eq!([2, 0].map(severity), [Some(Severity::Critical); 2]);
    }

    #[test]
    fn a_listener_gets_one_alert_that_names_its_expiring_certificates() {
        assert!(alerts_for(&[14, 90]).is_empty());
        let alerts = alerts_for(&[13, 90, 3]);
        assert_eq!(alerts.len(), 1);
        assert_eq!(alerts[0].key, "certificate/node-1/https");
        assert_eq!(alerts[0].severity, Severity::Warning);
        assert_eq!(alerts[0].summary, "A certificate of the https listener of node-1 expires in 3 days");
        assert_eq!(alerts[0].details[..2], ["13.pem expires in 13 days", "3.pem expires in 3 days"]);
        assert_eq!(alerts_for(&[0, 3])[0].severity, Severity::Critical);
    }
}
