//! The operator adds and removes certificates, and lists those of every node.

use std::time::Duration;

use api::certificates::{
    CertificateInfo, DELETE_CERTIFICATE, LIST_CERTIFICATES, PUT_CERTIFICATE, PutCertificateRequest,
};

use super::ca;
use super::http::call_admin_api;
use super::operator::{Operator, POLL_TIMEOUT, RETRY_INTERVAL};
use crate::history::certificates::{CertificateEvent, ListedCertificate};
use crate::machine::addresses::OPERATOR;

const LIFETIME_MS: u64 = 365 * 86_400_000;

impl Operator {
    /// Sends the change to each node in turn, until it succeeds.
    pub(super) async fn change_certificate(&self, number: u8, is_added: bool) {
        let name = format!("site-{number}");
        let expires = is_added.then(|| self.ca.now_ms() + LIFETIME_MS);
        let call = match expires.map(|expires| ca::self_signed(&name, expires)) {
            Some((chain, key)) => {
                PUT_CERTIFICATE.with_body(&PutCertificateRequest { chain, key, ..Default::default() })
            }
            None => DELETE_CERTIFICATE.call(),
        };
        let call = call.path(&name);
        self.ca.record(CertificateEvent::ChangeSent { name: name.clone() });
        let mut attempts = 0;
        while self
            .send(self.member(usize::from(number) + attempts), &call)
            .await
            .is_err_and(|error| error.status() != Some(404))
        {
            attempts += 1;
            tokio::time::sleep(RETRY_INTERVAL).await;
        }
        self.ca.record(CertificateEvent::ChangeAccepted { name, expires, may_recur: attempts > 0 });
    }

    pub(super) async fn watch_certificates(self) {
        let call = LIST_CERTIFICATES.with_query(&Default::default());
        loop {
            for node in self.members.all() {
                if let Ok(list) = call_admin_api(&self.network, OPERATOR, node, &call, POLL_TIMEOUT).await {
                    let certificates = list.certificates.into_iter().map(listed).collect();
                    self.ca.record(CertificateEvent::Listed { node, certificates });
                }
            }
            tokio::time::sleep(Duration::from_secs(1)).await;
        }
    }
}

fn listed(CertificateInfo { name, expires_ms, acme, .. }: CertificateInfo) -> (String, ListedCertificate) {
    let is_due = acme.as_ref().is_some_and(|acme| acme.next_attempt_ms.is_none());
    (
        name,
        ListedCertificate {
            expires: expires_ms,
            is_due,
            has_error: acme.is_some_and(|acme| acme.error.is_some()),
        },
    )
}
