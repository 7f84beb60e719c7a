//! Every request that reaches an upstream was charged as configured: to every quota of its route, at its
//! cost, to the bucket of its tenant, client, address and route, and while the request was in flight. On a
//! route with credentials, only a quota by address was charged before authentication.
//!
//! The gateway's bucket keys are compared with what was sent. A bucket has one key on all nodes and routes,
//! and no two buckets share a key, except those by address, which share a fixed number of slots. A local
//! share is only used where the configuration allows it, and for at most 10 s after an outage.

use std::collections::{BTreeMap, BTreeSet};

use config::quota::KeyPart;
use state::outage::RECOVERY;
use state::times::ns;

use super::payments::{Payment, Payments};
use super::steady_state::SETTLE_NS;
use super::{Invariant, Verdict};
use crate::history::event::Event;
use crate::history::recorder::Counts;
use crate::machine::clock::TrueNs;
use crate::plan::Plan;
use crate::revision::bucket::Bucket;

pub struct Charging {
    payments: Payments,
    names: BTreeMap<Bucket, BTreeSet<String>>,
    buckets: BTreeMap<String, Bucket>,
    /// No local share may pay after this time. `None` until the cluster has converged.
    shares_end_at: Option<TrueNs>,
    checked: u64,
}

impl Charging {
    pub fn new(plan: &Plan) -> Self {
        Self {
            payments: Payments::new(plan),
            names: BTreeMap::new(),
            buckets: BTreeMap::new(),
            shares_end_at: plan.faults.is_empty().then_some(SETTLE_NS),
            checked: 0,
        }
    }

    fn check(&mut self, payment: Payment) -> Verdict {
        let Payment { bucket, at, shared, name, .. } = payment;
        if shared && self.shares_end_at.is_some_and(|end| at > end) {
            return Err(format!(
                "a local share paid for {bucket} at {:.3} s of true time, although a leader was reachable",
                at as f64 / 1e9
            ));
        }
        let known = self.names.entry(bucket.clone()).or_default();
        known.insert(name.clone());
        if known.len() > 1 {
            return Err(format!("{bucket} has two buckets: {known:?}"));
        }
        let is_by_address = bucket.key.iter().all(|(part, _)| !part.is_authenticated())
            && bucket.key.iter().any(|(part, _)| *part == KeyPart::Address);
        let owner = self.buckets.entry(name).or_insert_with(|| bucket.clone());
        if *owner != bucket && !is_by_address {
            return Err(format!("{owner} and {bucket} pay from one bucket"));
        }
        self.checked += 1;
        Ok(())
    }
}

impl Invariant for Charging {
    fn name(&self) -> &'static str {
        "charged"
    }

    fn observe(&mut self, at: TrueNs, event: &Event) -> Verdict {
        if matches!(event, Event::Converged { .. }) {
            self.shares_end_at.get_or_insert(at + ns(RECOVERY));
        }
        self.payments.observe(at, event)?.into_iter().try_for_each(|payment| self.check(payment))
    }

    fn counts(&self) -> Counts {
        Counts::from([("payments compared with what was sent".to_owned(), self.checked)])
    }
}

#[cfg(test)]
mod tests {
    use super::super::testing::{ORDERS, open_quota, paid, sent, sent_openly};
    use super::*;
    use crate::history::event::{Charge, Request};
    use crate::history::request::Token;
    use crate::machine::clock::MS_NS;
    use crate::revision::Revision;

    const S: TrueNs = 1_000 * MS_NS;

    /// The invariant for a plan with faults, whose per-address quota has these settings.
    fn invariant(settings: &str) -> Charging {
        let mut plan = Plan::draw(1, Some(3), 9_000, &["kill"]);
        open_quota(&mut plan, &format!("limit: {{rate: 3/s, burst: 6}}{settings}"));
        Charging::new(&plan)
    }

    /// The payment of [`paid`] with its charges changed.
    fn changed(number: u64, change: impl FnOnce(&mut Vec<Charge>)) -> Event {
        let Event::Arrived { node, upstream, mut charges, .. } = paid(number, &ORDERS, S, false) else {
            unreachable!("it was paid for")
        };
        change(&mut charges);
        Event::Arrived { number, node, upstream, charges }
    }

    #[test]
    fn charges_that_differ_from_the_configuration_are_detected() {
        let check = |event: &Event| {
            let mut charged = invariant("");
            charged.observe(S, &sent(1, Token::Good))?;
            charged.observe(S, event)
        };
        assert_eq!(check(&changed(1, |_| {})), Ok(()));
        assert!(check(&changed(1, |charges| charges.truncate(1))).is_err(), "a quota that was forgotten");
        assert!(
            check(&changed(1, |charges| charges.push(charges[0].clone()))).is_err(),
            "one that paid twice"
        );
        assert!(check(&changed(1, |charges| charges[1].cost = 2)).is_err());
        assert!(check(&changed(1, |charges| charges[1].at = 2 * S)).is_err(), "not admitted yet");
        assert!(check(&changed(1, |charges| charges[1].shared = true)).is_err(), "it has no local shares");
        assert!(
            check(&changed(1, |charges| charges[1].screened = true)).is_err(),
            "a stranger could spend it"
        );
    }

    #[test]
    fn requests_after_apply_are_charged_by_the_new_revision() {
        // given a revision that removes a quota from a route
        let mut plan = Plan::draw(1, Some(3), 9_000, &["kill"]);
        let text = &plan.setup.gateway[1].text;
        let changed_text = text.replacen("quotas: [per-tenant, per-client]", "quotas: [per-tenant]", 1);
        assert_ne!(changed_text, *text);
        plan.setup.gateway[1] =
            Revision::parse("changed", &changed_text).unwrap_or_else(|why| panic!("{why}"));
        // when a request is still charged to both, before or after `apply` returns
        let check = |has_answered: bool| {
            let mut charged = Charging::new(&plan);
            charged.observe(0, &Event::RevisionSent { revision: 1 })?;
            if has_answered {
                charged.observe(S / 2, &Event::RevisionActivated { revision: 1, cluster_revision: 2 })?;
            }
            charged.observe(S, &sent(1, Token::Good))?;
            charged.observe(S, &changed(1, |_| {}))
        };
        // then only the earlier one is valid
        assert_eq!(check(false), Ok(()));
        assert!(check(true).is_err());
    }

    #[test]
    fn duplicate_and_shared_buckets_are_detected() {
        let check = |tenant: &str, name: &str| {
            let mut charged = invariant("");
            charged.observe(S, &sent(1, Token::Good))?;
            charged.observe(S, &changed(1, |_| {}))?;
            let Event::RequestSent(request) = sent(2, Token::Good) else { unreachable!("it was sent") };
            charged.observe(S, &Event::RequestSent(Request { tenant: tenant.to_owned(), ..request }))?;
            charged.observe(S, &changed(2, |charges| charges[0].key = name.to_owned()))
        };
        assert_eq!(check("tenant-0", "bucket of per-tenant"), Ok(()));
        assert!(check("tenant-0", "another").is_err_and(|why| why.contains("has two buckets")));
        assert_eq!(check("tenant-3", "another"), Ok(()));
        assert!(check("tenant-3", "bucket of per-tenant").is_err_and(|why| why.contains("from one bucket")));
    }

    #[test]
    fn use_of_a_local_share_with_a_leader_is_detected() {
        let check = |at: TrueNs| {
            let mut charged = invariant(", on_quorum_loss: local-share");
            charged.observe(S, &Event::Converged { revision: 1, applied: 1 })?;
            charged.observe(at, &sent_openly(1))?;
            charged.observe(at, &paid(1, &["per-address"], at, true))
        };
        assert_eq!(check(2 * S), Ok(()), "nodes are reconnecting");
        assert_eq!(check(8 * S), Ok(()), "the tokens of failed nodes have not expired");
        assert!(check(12 * S).is_err());
    }
}
