//! The bills of a run, as the operator has read them from the admin API.

use std::collections::BTreeMap;

use api::usage::UsageRow;
use config::amount::Decimal;

use super::event::Event;

#[derive(Default)]
pub struct Bills {
    /// The last reading of each row, by its ID.
    rows: BTreeMap<String, UsageRow>,
    is_audited: bool,
}

impl Bills {
    pub fn observe(&mut self, event: &Event) {
        match event {
            Event::UsageRead(row) => drop(self.rows.insert(row.id.clone(), (**row).clone())),
            Event::AuditEnded => self.is_audited = true,
            _ => {}
        }
    }

    /// `used` plus `overage` in all periods, in billionths of the quota's unit. Without a tenant, it covers
    /// all keys. `None` if the usage was not read after the traffic.
    pub fn total(&self, quota: &str, tenant: Option<&str>) -> Option<u128> {
        if !self.is_audited {
            return None;
        }

        let is_selected =
            |row: &&UsageRow| row.quota == quota && (tenant.is_none() || row.key.tenant.as_deref() == tenant);
        let amounts = self.rows.values().filter(is_selected).flat_map(|row| [&row.used, &row.overage]);
        amounts.map(|amount| Some(Decimal::parse(amount).ok()?.to_billionths())).sum()
    }
}
