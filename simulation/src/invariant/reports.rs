//! A report that the quota service has acknowledged is billed exactly once, in each of its quotas or in that
//! quota's credit. Any other report is billed at most once, and not at all if it had no key and got 503. A repeat
//! with a key never gets 409, unless the cluster starts on a protocol that books a report in several steps.
//!
//! Source: `docs/guides/quota-service.md`, costs that are known afterwards.

use std::collections::BTreeMap;

use api::usage::UsageRow;

use super::{Invariant, Verdict};
use crate::history::event::Event;
use crate::history::recorder::Counts;
use crate::machine::clock::TrueNs;
use crate::plan::Plan;
use crate::revision::reported_quotas::{BUDGET, CREDIT, Job, TOTAL, is_reported};

#[derive(Default)]
pub struct Reports {
    has_old_protocol: bool,
    jobs: BTreeMap<Job, Outcome>,
    /// The outcomes when the last audit began.
    audited_jobs: BTreeMap<Job, Outcome>,
    /// The rows of that audit.
    rows: Vec<UsageRow>,
    counts: Counts,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Outcome {
    Unknown,
    Acknowledged,
    Rejected,
}

impl Reports {
    pub fn new(plan: &Plan) -> Self {
        Self { has_old_protocol: plan.has_upgrades(), ..Self::default() }
    }

    fn on_response(&mut self, job: Job, status: u16, is_replay: bool) -> Verdict {
        match status {
            200 => drop(self.jobs.insert(job, Outcome::Acknowledged)),
            503 if !job.has_key() => drop(self.jobs.insert(job, Outcome::Rejected)),
            409 if job.has_key() && !self.has_old_protocol => {
                return Err(format!("the report of job {} got 409, so it cannot be repeated", job.0));
            }
            _ => {}
        }

        if is_replay {
            *self.counts.entry("reports replayed".to_owned()).or_default() += 1;
        }
        Ok(())
    }

    fn check_audit(&mut self) -> Verdict {
        for job in self.jobs.keys() {
            let (expected, what) = match self.audited_jobs.get(job) {
                Some(Outcome::Acknowledged) => (1..=1, "was acknowledged"),
                Some(Outcome::Rejected) => (0..=0, "was rejected"),
                Some(Outcome::Unknown) | None => (0..=1, "has no known result"),
            };
            let tenant = job.tenant();
            let times = job.times_in(self.billed(TOTAL, &tenant));
            if !expected.contains(&times) {
                return Err(format!(
                    "the report of job {} of {tenant} {what}, and is billed {times} times",
                    job.0
                ));
            }
            self.check_division(&tenant)?;
        }

        let acknowledged = self.audited_jobs.values().filter(|outcome| **outcome == Outcome::Acknowledged);
        if let count @ 1.. = acknowledged.count() {
            self.counts.insert("acknowledged reports checked".to_owned(), count as u64);
        }
        Ok(())
    }

    /// The budget and its credit have together paid what the total shows.
    fn check_division(&self, tenant: &str) -> Verdict {
        // A report may be committed between two pages of the audit.
        let may_be_open = |job: &Job| matches!(self.audited_jobs.get(job), Some(Outcome::Unknown) | None);
        if self.jobs.keys().any(|job| job.tenant() == tenant && may_be_open(job)) {
            return Ok(());
        }

        let [total, budget, credit] = [TOTAL, BUDGET, CREDIT].map(|quota| self.billed(quota, tenant));
        if budget + credit != total {
            return Err(format!(
                "{tenant} has reported {total}, but its budget is billed {budget} and its credit {credit}"
            ));
        }
        Ok(())
    }

    /// The sum over all periods.
    fn billed(&self, quota: &str, tenant: &str) -> u64 {
        let rows =
            self.rows.iter().filter(|row| row.quota == quota && row.key.tenant.as_deref() == Some(tenant));
        let amounts = rows.flat_map(|row| [&row.used, &row.overage]);
        amounts.map(|amount| amount.parse::<u64>().expect("requests are whole numbers")).sum()
    }
}

impl Invariant for Reports {
    fn name(&self) -> &'static str {
        "reports"
    }

    fn observe(&mut self, _: TrueNs, event: &Event) -> Verdict {
        match event {
            Event::ReportSent { job } => drop(self.jobs.entry(Job(*job)).or_insert(Outcome::Unknown)),
            Event::ReportAnswered { job, status, is_replay, .. } => {
                self.on_response(Job(*job), *status, *is_replay)?
            }
            Event::AuditBegan => {
                self.audited_jobs = self.jobs.clone();
                self.rows.clear();
            }
            Event::UsageRead(row) if is_reported(&row.quota) => self.rows.push((**row).clone()),
            Event::AuditEnded => self.check_audit()?,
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
    use api::usage::UsageKey;

    use super::super::testing::check;
    use super::*;

    /// Job 0 costs 1 and has no key. Job 1 costs 4 and has one.
    fn holds(statuses: [u16; 2], [total, budget, credit]: [u64; 3]) -> bool {
        let mut events = Vec::new();
        for (job, status) in (0..).zip(statuses) {
            events.push(Event::ReportSent { job });
            events.push(Event::ReportAnswered { job, node: 1, status, is_replay: false });
        }

        events.push(Event::AuditBegan);
        for (quota, used) in [(TOTAL, total), (BUDGET, budget), (CREDIT, credit)] {
            events.push(Event::UsageRead(Box::new(UsageRow {
                quota: quota.to_owned(),
                key: UsageKey { tenant: Some(Job(0).tenant()), ..UsageKey::default() },
                used: used.to_string(),
                overage: "0".to_owned(),
                ..UsageRow::default()
            })));
        }
        events.push(Event::AuditEnded);
        check(&mut Reports::default(), &events).is_ok()
    }

    #[test]
    fn an_acknowledged_report_is_billed_exactly_once() {
        assert!(holds([200, 200], [5, 3, 2]));
        assert!(!holds([200, 200], [1, 1, 0]), "job 1 is lost");
        assert!(!holds([200, 200], [9, 9, 0]), "job 1 is billed twice");
        assert!(!holds([200, 200], [5, 5, 2]), "the credit pays a second time");
    }

    #[test]
    fn only_a_report_with_a_key_may_be_billed_after_a_503() {
        assert!(holds([503, 503], [0, 0, 0]));
        assert!(holds([503, 503], [4, 4, 0]));
        assert!(!holds([503, 503], [1, 1, 0]));
    }

    #[test]
    fn only_a_report_without_a_key_may_get_409() {
        assert!(holds([409, 200], [4, 4, 0]));
        assert!(!holds([200, 409], [1, 1, 0]));
    }
}
