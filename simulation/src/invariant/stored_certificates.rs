//! Once the cluster has recovered, every node lists the certificate that the operator added last under a
//! name, none that was removed, and the one that the cluster downloaded last from the CA.
//!
//! Source: `docs/guides/tls.md` and `docs/guides/acme.md`.

use std::collections::{BTreeMap, BTreeSet};

use super::{Invariant, Verdict};
use crate::history::certificates::CertificateEvent;
use crate::history::event::Event;
use crate::machine::clock::{MS_NS, TrueNs};

/// A new leader downloads a certificate again within this time.
const SETTLES_WITHIN_NS: TrueNs = 5_000 * MS_NS;

#[derive(Default)]
pub struct StoredCertificates {
    /// By name: since when which certificate is expected.
    expected: BTreeMap<String, (TrueNs, Option<u64>)>,
    /// Names that a delayed request may still change.
    uncertain: BTreeSet<String>,
    converged_at: Option<TrueNs>,
}

impl Invariant for StoredCertificates {
    fn name(&self) -> &'static str {
        "certificates"
    }

    fn observe(&mut self, at: TrueNs, event: &Event) -> Verdict {
        match event {
            Event::Converged { .. } => self.converged_at = Some(at),
            Event::Certificate(CertificateEvent::ChangeSent { name }) => drop(self.expected.remove(name)),
            Event::Certificate(CertificateEvent::ChangeAccepted { name, expires, may_recur })
                if !self.uncertain.contains(name) =>
            {
                self.expected.insert(name.clone(), (at, *expires));
                if *may_recur {
                    self.uncertain.insert(name.clone());
                }
            }
            Event::Certificate(CertificateEvent::Downloaded { host, expires }) => {
                self.expected.insert(format!("acme:{host}"), (at, Some(*expires)));
            }
            Event::Certificate(CertificateEvent::Listed { node, certificates }) => {
                for (name, (since, expected)) in &self.expected {
                    let is_settled = self
                        .converged_at
                        .is_some_and(|converged| converged.max(*since) + SETTLES_WITHIN_NS < at);
                    // A revision may have removed the host.
                    let is_unlisted = name.starts_with("acme:") && !certificates.contains_key(name);

                    let found = certificates.get(name).copied().unwrap_or_default();
                    if is_settled && !is_unlisted && !found.has_error && found.expires != *expected {
                        return Err(format!(
                            "on node {node}, certificate {name} expires at {:?}, expected {expected:?}",
                            found.expires
                        ));
                    }
                }
            }
            _ => {}
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::super::testing::check;
    use super::*;

    #[test]
    fn a_lost_certificate_is_a_violation() {
        for (expires, holds) in [(Some(7), false), (None, true)] {
            let mut invariant = StoredCertificates::default();
            let accepted =
                CertificateEvent::ChangeAccepted { name: "a".to_owned(), expires, may_recur: false };
            assert_eq!(
                check(
                    &mut invariant,
                    &[Event::Certificate(accepted), Event::Converged { revision: 1, applied: 1 }]
                ),
                Ok(())
            );
            let empty =
                Event::Certificate(CertificateEvent::Listed { node: 1, certificates: BTreeMap::new() });
            assert_eq!(invariant.observe(2 * SETTLES_WITHIN_NS, &empty).is_ok(), holds);
        }
    }
}
