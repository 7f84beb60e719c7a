//! A job queue that reports its costs to the quota service.

use super::draft::{Draft, fragment};
use crate::machine::random::Random;
use crate::revision::reported_quotas::{BUDGET, CREDIT, TOTAL};

/// The quotas fail closed even with `quorum_loss`, because a local share is only as durable as one disk.
pub fn add_reports(draft: &mut Draft, random: &mut Random) -> Option<()> {
    if !draft.first().has_accounts() {
        return None;
    }

    let limit = *random.pick(&["1000", "{included: 1000, up_to: 1000000}"]);
    let added = fragment(&format!(
        "quotas: {{{TOTAL}: {{key: tenant, limit: 1000000000, period: month}}, \
         {BUDGET}: {{key: tenant, limit: {limit}, period: month, overflow: {CREDIT}}}, \
         {CREDIT}: {{key: tenant, limit: 50000, period: never}}}}"
    ));
    draft.edit(|configuration| {
        configuration.quotas.extend_from_slice(&added.quotas);
        configuration.quotas.sort_by(|a, b| a.name.cmp(&b.name));
    })
}
