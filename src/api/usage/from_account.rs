//! Converts an account of the replicated state into its public form.

use config::quota::{KeyPart, Mode, Quota};
use state::accounts::{self, Label, Minute};
use world::UnixMs;

use super::{UNLIMITED, UsageKey, UsageRow};
use crate::rfc3339;

/// `waiting_for` is left empty.
impl From<&accounts::UsageRow> for UsageRow {
    fn from(row: &accounts::UsageRow) -> Self {
        let quota = &row.quota;
        let amount = |scaled: u64| quota.unit.unscale(scaled).to_string();
        let time = |minute: Minute| rfc3339(UnixMs(u64::from(minute) * 60_000));
        let end = row.id.period.end();
        Self {
            quota: quota.name.to_string(),
            key: key(quota, &row.label),
            unit: quota.unit.to_string(),
            // A final row must not follow later changes of the mode.
            shadow: if row.is_final { row.overage > 0 } else { quota.mode == Mode::Shadow },
            period: row.period().map(|period| period.to_string()).unwrap_or_default(),
            period_start: end.map(|_| time(row.id.period.start())),
            period_end: end.map(time),
            limit: row.limit.map_or_else(|| UNLIMITED.to_owned(), amount),
            granted: amount(row.granted),
            used: amount(row.used),
            overage: amount(row.overage),
            lost: amount(row.lost),
            remaining: row.remaining.map_or_else(|| UNLIMITED.to_owned(), amount),
            is_final: row.is_final,
            waiting_for: Vec::new(),
            models: row.models.iter().map(|(model, billed)| (model.to_owned(), amount(billed))).collect(),
        }
    }
}

fn key(quota: &Quota, label: &Label) -> UsageKey {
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
    }
}
