//! Converts the accounts and grants of the replicated state into their public form.

use config::quota::{KeyPart, Mode, Quota};
use state::accounts::{self, Accounts, GrantRow, Label, Minute};
use state::calendar::start_of;

use super::{Grant, GrantKind, ReplacedTerms, UNLIMITED, UsageKey, UsageRow};
use crate::rfc3339;

/// The start of a minute, as in RFC 3339.
pub fn time_of(minute: Minute) -> String {
    rfc3339(start_of(minute))
}

/// `waiting_for` is left empty.
impl From<&accounts::UsageRow> for UsageRow {
    fn from(row: &accounts::UsageRow) -> Self {
        let quota = &row.quota;
        let amount = |scaled: u64| quota.unit.unscale(scaled).to_string();
        let bound = |scaled: Option<u64>| scaled.map_or_else(|| UNLIMITED.to_owned(), amount);
        let earlier_terms = row.earlier_terms.iter().map(|earlier| ReplacedTerms {
            plan: earlier.terms.plan.as_ref().map(ToString::to_string),
            limit: bound(earlier.terms.limit()),
            included: earlier.terms.included.map(amount),
            until: time_of(earlier.until),
            billed: amount(earlier.billed),
        });

        // A final row must not follow later changes of the quota's mode.
        let shadow =
            if row.overage > 0 { row.is_shadow_overage } else { !row.is_final && quota.mode == Mode::Shadow };

        // Prepaid credit has one endless period, which is shown without a start.
        let end = row.bounds.end();
        let start = if end.is_some() { Some(row.bounds.start()) } else { None };

        Self {
            id: row.id.row_id(),
            quota: quota.name.to_string(),
            key: key(quota, &row.label),
            unit: quota.unit.to_string(),
            shadow,
            period: row.period().map_or_default(|period| period.to_string()),
            period_start: start.map(time_of),
            period_end: end.map(time_of),
            plan: row.plan.as_ref().map(ToString::to_string),
            limit: bound(row.limit),
            included: row.included.map(amount),
            earlier_terms: earlier_terms.collect(),
            granted: amount(row.granted),
            used: amount(row.used),
            overage: amount(row.overage),
            paid_by_credit: (row.paid_by_credit > 0).then(|| amount(row.paid_by_credit)),
            lost: amount(row.lost),
            waived: (row.waived > 0).then(|| amount(row.waived)),
            reserved: (row.reserved > 0).then(|| amount(row.reserved)),
            remaining: bound(row.remaining),
            is_final: row.is_final,
            incomplete: row.has_gap,
            waiting_for: Vec::new(),
            models: row.models.iter().map(|(model, billed)| (model.to_owned(), amount(billed))).collect(),
        }
    }
}

impl Grant {
    pub fn new(row: &GrantRow, accounts: &Accounts) -> Self {
        let quota = &row.quota;
        let amount = |scaled: u64| quota.unit.unscale(scaled).to_string();
        Self {
            id: row.id.as_deref().map(str::to_owned),
            quota: quota.name.to_string(),
            key: key(quota, &row.label),
            unit: quota.unit.to_string(),
            kind: if row.is_reset { GrantKind::Reset } else { GrantKind::Grant },
            period: quota.period.map_or_default(|kind| row.bounds.to_period(kind).to_string()),
            expired: accounts.has_ended(row.account),
            created_at: time_of(row.applied_at),
            amount: amount(row.amount),
            left: amount(row.left),
            voided: row.voided.map(|(_, scaled)| amount(scaled)),
            voided_at: row.voided.map(|(at, _)| time_of(at)),
        }
    }
}

fn key(quota: &Quota, label: &Label) -> UsageKey {
    // A label stores the values of these parts without names, in the order of the quota's key.
    let others =
        quota.key.iter().filter(|part| !matches!(part, KeyPart::Tenant | KeyPart::Client | KeyPart::Route));
    let claims = others.enumerate().filter_map(|(position, part)| match part {
        KeyPart::Claim(name) => Some((name.clone(), label.other(position)?.to_owned())),
        _ => None,
    });

    UsageKey {
        tenant: label.tenant().map(str::to_owned),
        client: label.client().map(str::to_owned),
        origin: label.origin().map(str::to_owned),
        route: label.route().map(str::to_owned),
        claims: claims.collect(),
        model: label.model(quota).map(str::to_owned),
    }
}
