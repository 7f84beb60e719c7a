//! A TCP route with an exact limit on its connections.

use super::draft::{Draft, fragment};
use crate::machine::random::Random;
use crate::revision::tcp_routes::{SIMULATED_DATABASE, add_simulated_database};

/// Its clients want more connections than the limit allows. The limit fails closed even with `quorum_loss`.
pub fn add_connection_limit(draft: &mut Draft, random: &mut Random) -> Option<()> {
    if !draft.first().has_accounts() {
        return None;
    }

    let limit = *random.pick(&[1, 2, 4]);
    let wait = *random.pick(&["0s", "1s"]);
    let added = fragment(&format!(
        "quotas: {{{SIMULATED_DATABASE}: {{key: all, concurrent: {limit}, wait: {wait}}}}}"
    ));
    draft.edit(|configuration| {
        configuration.quotas.extend_from_slice(&added.quotas);
        configuration.quotas.sort_by(|a, b| a.name.cmp(&b.name));
        add_simulated_database(configuration);
    })
}
