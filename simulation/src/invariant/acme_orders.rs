//! The cluster orders certificates like one careful client, however often its leader changes.
//!
//! 1. Without a certificate in between, a host's orders are at least 15 s, 60 s, 240 s and so on apart.
//! 2. An order that the cluster has stored is continued, not replaced.
//! 3. No order precedes the end of a `Retry-After` that a healthy cluster received.
//! 4. In a healthy cluster, every node responds to a challenge.
//! 5. If the CA is healthy too, a renewal starts in the suggested window, and names the certificate that it
//!    replaces.
//! 6. After the recovery, an order that is due makes progress.
//! 7. A healthy cluster makes no second attempt with a deactivated account.
//!
//! A paused leader may send one late order, so each pause excuses one. Source: `docs/guides/acme.md`.

use std::collections::{BTreeMap, BTreeSet};

use super::{Invariant, Verdict};
use crate::faults::{CaFault, Fault, FaultKind};
use crate::history::certificates::CertificateEvent;
use crate::history::event::Event;
use crate::history::recorder::Counts;
use crate::machine::clock::{MS_NS, TrueNs};
use crate::plan::Plan;

const S_NS: TrueNs = 1_000 * MS_NS;
/// A healthy leader commits a response of the CA within this time.
const COMMIT_NS: TrueNs = 2 * S_NS;
/// Longer than a round of other hosts' orders, and than the wait for a node's confirmation.
const STALL_NS: TrueNs = 7 * S_NS;

#[derive(Default)]
pub struct AcmeOrders {
    /// Wrong clocks can shorten or lengthen the delays, and removing a host discards its order.
    is_skipped: bool,
    pauses: u32,
    hosts: BTreeMap<String, HostOrders>,
    has_had_failures: bool,
    has_had_ca_faults: bool,
    /// When the CA first rejected each deactivated account.
    rejected_accounts: BTreeMap<usize, TrueNs>,
    has_converged: bool,
    /// Since when an order has been due without any request to the CA.
    stalled_since: Option<TrueNs>,
    counts: Counts,
}

#[derive(Default)]
struct HostOrders {
    /// When the last certificate was downloaded.
    since: TrueNs,
    /// Orders since then.
    count: u32,
    is_open: bool,
    /// The start and the end of the last `Retry-After`.
    retry_after: Option<[TrueNs; 2]>,
    renew_by: Option<TrueNs>,
}

impl AcmeOrders {
    pub fn new(plan: &Plan) -> Self {
        let count = |name: &str| plan.faults.iter().filter(|fault| fault.kind.name() == name).count();
        let hosts = plan.setup.gateway.iter().map(|revision| BTreeSet::from_iter(revision.acme_hosts()));
        let only_adds_hosts = hosts.is_sorted_by(BTreeSet::is_subset);
        Self {
            is_skipped: count("wall-jump") + count("clock-runaway") > 0 || !only_adds_hosts,
            pauses: count("pause") as u32,
            // A rolling restart records no fault.
            has_had_failures: count("rolling-restart") > 0,
            ..Self::default()
        }
    }

    fn host(&mut self, host: &str) -> &mut HostOrders {
        self.hosts.entry(host.to_owned()).or_default()
    }

    fn is_flawless(&self) -> bool {
        !self.has_had_failures && !self.has_had_ca_faults && self.rejected_accounts.is_empty()
    }

    fn fault_began(&mut self, at: TrueNs, kind: &FaultKind) {
        match kind {
            FaultKind::Revision | FaultKind::Certificate { .. } | FaultKind::Slow { by_ms: ..=150, .. } => {}
            FaultKind::Ca { fault: CaFault::Deactivates } => {}
            FaultKind::Ca { .. } => self.has_had_ca_faults = true,
            _ => {
                self.has_had_failures = true;
                for orders in self.hosts.values_mut() {
                    orders.retry_after.take_if(|[start, _]| at < *start + COMMIT_NS);
                }
            }
        }
    }

    fn ordered(&mut self, at: TrueNs, host: &str, replaces: bool) -> Verdict {
        let pauses = self.pauses;
        let is_flawless = self.is_flawless();
        let orders = self.host(host);
        let delays_s: u64 =
            (0..orders.count.saturating_sub(pauses)).map(|retry| 15 * 4_u64.pow(retry.min(4))).sum();
        orders.count += 1;

        // The second covers clock drift.
        if at + S_NS < orders.since + delays_s * S_NS {
            Err(format!("{host} has {} orders within {} s", orders.count, (at - orders.since) / S_NS))
        } else if orders.is_open && pauses == 0 {
            Err(format!("{host} has a new order, although its previous one could be continued"))
        } else if orders.retry_after.is_some_and(|[_, end]| at + S_NS < end) {
            Err(format!("{host} has a new order before the end of Retry-After"))
        } else if orders.renew_by.take().is_some() && is_flawless && !replaces {
            Err(format!("the renewal of {host} does not name the certificate that it replaces"))
        } else {
            Ok(())
        }
    }

    fn account_rejected(&mut self, at: TrueNs, account: usize) -> Verdict {
        // Its orders cannot be continued.
        self.hosts.values_mut().for_each(|orders| orders.is_open = false);

        let first = *self.rejected_accounts.entry(account).or_insert(at);
        if first + STALL_NS < at && !self.has_had_failures && !self.has_had_ca_faults {
            return Err(format!("the cluster still uses the deactivated account {account}"));
        }
        Ok(())
    }

    fn listed(&mut self, at: TrueNs, is_due: bool) -> Verdict {
        self.stalled_since =
            if is_due && self.has_converged { Some(self.stalled_since.unwrap_or(at)) } else { None };
        if self.stalled_since.is_some_and(|since| since + STALL_NS < at) {
            return Err("an order is due, but no node calls the CA".to_owned());
        }

        match self.hosts.iter().find(|(_, orders)| orders.renew_by.is_some_and(|by| by + STALL_NS < at)) {
            Some((host, _)) if self.is_flawless() => {
                Err(format!("{host} was not renewed in the suggested window"))
            }
            _ => Ok(()),
        }
    }

    fn check(&mut self, at: TrueNs, event: &CertificateEvent) -> Verdict {
        match event {
            CertificateEvent::Requested => self.stalled_since = None,
            CertificateEvent::Ordered { host, replaces } => {
                *self.counts.entry("ACME orders".to_owned()).or_default() += 1;
                return self.ordered(at, host, *replaces);
            }
            CertificateEvent::AccountRejected { account } => return self.account_rejected(at, *account),
            CertificateEvent::OrderFetched { host } => self.host(host).is_open = true,
            CertificateEvent::OrderInvalid { host } => self.host(host).is_open = false,
            CertificateEvent::Downloaded { host, .. } => {
                *self.counts.entry("ACME certificates downloaded".to_owned()).or_default() += 1;
                *self.host(host) = HostOrders { since: at, ..HostOrders::default() };
            }
            CertificateEvent::RateLimited { host, for_ms } if !self.has_had_failures => {
                self.host(host).retry_after = Some([at, at + for_ms * MS_NS]);
            }
            CertificateEvent::RenewalSuggested { host, within_ms } => {
                self.host(host).renew_by = Some(at + within_ms * MS_NS)
            }
            CertificateEvent::Challenged { node, is_correct: false } if !self.has_had_failures => {
                return Err(format!("node {node} does not know the response to a challenge"));
            }
            CertificateEvent::Listed { certificates, .. } => {
                return self.listed(at, certificates.values().any(|it| it.is_due));
            }
            _ => {}
        }
        Ok(())
    }
}

impl Invariant for AcmeOrders {
    fn name(&self) -> &'static str {
        "acme"
    }

    fn observe(&mut self, at: TrueNs, event: &Event) -> Verdict {
        match event {
            Event::FaultBegan(sentence) => {
                sentence.parse::<Fault>().iter().for_each(|fault| self.fault_began(at, &fault.kind))
            }
            Event::Converged { .. } => self.has_converged = true,
            Event::Certificate(event) if !self.is_skipped => return self.check(at, event),
            _ => {}
        }
        Ok(())
    }

    fn counts(&self) -> Counts {
        self.counts.clone()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_second_order_needs_a_delay_and_a_reason() {
        let host = || "a".to_owned();
        let order = CertificateEvent::Ordered { host: host(), replaces: false };
        for (between, second_s, holds) in [
            (CertificateEvent::Requested, 5, false),
            (CertificateEvent::Requested, 15, true),
            (CertificateEvent::OrderFetched { host: host() }, 15, false),
            (CertificateEvent::RateLimited { host: host(), for_ms: 25_000 }, 15, false),
            (CertificateEvent::RateLimited { host: host(), for_ms: 25_000 }, 25, true),
        ] {
            let mut invariant = AcmeOrders::default();
            assert_eq!(invariant.check(0, &order).and(invariant.check(0, &between)), Ok(()));
            assert_eq!(invariant.check(second_s * S_NS, &order).is_ok(), holds, "{between:?} {second_s}");
        }
    }
}
