//! What a request was billed, for the JSON access log. The lines of one `usage_id` add up to that usage row.

use config::amount::Decimal;
use config::ids::QuotaName;
use router::charging::settlement::Settled;
use serde::Serialize;
use state::accounts::AccountId;

use crate::exchange::Exchange;

#[derive(Serialize)]
pub(super) struct Billed<'s> {
    quota: &'s QuotaName,
    amount: Decimal,
    #[serde(skip_serializing_if = "Option::is_none")]
    usage_id: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    lost: Option<Decimal>,
    #[serde(skip_serializing_if = "Option::is_none")]
    waived: Option<Decimal>,
}

impl<'s> From<Settled<'s>> for Billed<'s> {
    fn from(Settled { quota, account, unit, used, lost, waived, .. }: Settled<'s>) -> Self {
        Self {
            quota,
            amount: unit.unscale(used),
            usage_id: account.map(AccountId::row_id),
            lost: (lost > 0).then(|| unit.unscale(lost)),
            waived: (waived > 0).then(|| unit.unscale(waived)),
        }
    }
}

/// Whether the exchange has changed a usage row.
pub(super) fn is_billed(exchange: &Exchange) -> bool {
    exchange.settled().any(|cost| cost.account.is_some() && (cost.used > 0 || cost.lost > 0))
}
