//! Messages and records of protocol 11 keep the bytes that release 023b0637 wrote.

use config::ids::{KeyName, TenantId};
use state::accounts::{AccountCommand, AccountId, CalendarChange, PeriodId};
use state::ids::{Key, LimitId};
use state::keyring::{KeyEdit, KeyHash, KeyUpdate, KeyringChange, RevokedSecret};
use state::snapshot::PartV1;
use state::tenants::{PeriodEndPass, Slot};
use world::UnixMs;

use super::Released;
use crate::peer::message::raft::{WatchResponseV2, WatchV2};

const MESSAGES: &str = include_str!("../../../../../tests/data/released/023b0637/messages.txt");

fn tenant() -> TenantId {
    TenantId::parse("t").expect("a valid ID")
}

#[test]
fn key_edits_and_revoked_secrets_keep_their_bytes() {
    let mut released = Released::section_of(MESSAGES, "keyring");
    let name = || KeyName::parse("k").expect("a valid name");
    let edit =
        KeyEdit { scopes: Some(vec!["r".to_owned()]), expires: Some(Some(UnixMs(5))), paused: Some(true) };
    released.check(KeyringChange::Edit(name(), edit, KeyUpdate::default()));
    released.check(KeyringChange::RevokeSecret(KeyHash([7; 32])));
    released.check(KeyringChange::RevokeKeys { tenant: tenant(), cutoff: UnixMs(5), names: vec![name()] });

    let secret = RevokedSecret { tenant: Some(tenant()), index: 9 };
    released.check(PartV1::PausedKeys(vec![name()]));
    released.check(PartV1::RevokedSecrets(vec![(KeyHash([7; 32]), secret)]));
    released.finish();
}

#[test]
fn scheduled_changes_in_parts_keep_their_bytes() {
    let mut released = Released::section_of(MESSAGES, "schedule");
    released.check(CalendarChange::CatchUp);

    let slot = Slot { at: 7, page_order: 9, tenant: tenant() };
    released.check(PartV1::PeriodEndPass(PeriodEndPass { since: 5, after: Some(slot) }));
    released.finish();
}

#[test]
fn a_recall_keeps_its_bytes() {
    let mut released = Released::section_of(MESSAGES, "recall");
    let key = Key { limit: LimitId(1), tenant: 2, value: 3 };
    released.check(AccountCommand::Recall(AccountId { key, period: PeriodId::ENDLESS }));
    released.finish();
}

#[test]
fn an_extended_watch_keeps_its_bytes() {
    let mut released = Released::section_of(MESSAGES, "watch");
    released.check(WatchV2 { term: 2, gap_ms: 65, hold_max_ms: 200 });
    released.check(WatchResponseV2 { leads: true, held_ms: 70 });
    released.finish();
}
