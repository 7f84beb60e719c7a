mod client_keys;
mod copied_limits;
mod header_keys;
mod keyring;
mod operators;
mod quota_renames;
mod recorded_logs;
mod small_logs;
mod stored_command;

use super::old_rules::{Gate, LIFTED};
use crate::command::Command;
use crate::{PROTOCOL_MAX, State};

fn upgrade(state: &mut State) {
    state.apply(10, 1, &Command::SetProtocol(PROTOCOL_MAX));
}

/// A test that depends on the old rule of `gate`.
fn test_of(gate: Gate) -> fn() {
    match gate {
        Gate::Allowances | Gate::Draws => small_logs::only_protocols_2_to_8_withhold_allowances,
        Gate::LimitChangesKeepSpent => small_logs::protocol_3_keeps_the_level_of_a_raised_limit,
        Gate::TenantBounds => keyring::protocol_3_has_one_capacity_for_all_kinds_of_revocation,
        Gate::FairAuditTrail => small_logs::protocol_3_evicts_the_oldest_audit_entry_of_any_operator,
        Gate::OperatorRecords => operators::the_switch_converts_the_keys_of_operators_into_records,
        Gate::SeparateKeyRefreshes => small_logs::protocol_3_keeps_key_refreshes_like_other_revisions,
        Gate::EndOfMigration => small_logs::protocol_3_creates_no_revision_for_the_json_of_format_1,
        Gate::ClientOrigins => client_keys::entries_of_an_older_protocol_inherit_nothing,
        Gate::Pipelining => small_logs::protocol_4_books_a_report_after_a_missing_one,
        Gate::Subscriptions => small_logs::a_place_in_a_queue_keeps_a_bill_of_protocol_8_open,
        Gate::KeyLifecycle => keyring::protocol_10_forgets_a_revoked_secret_with_its_key,
        Gate::CreditPrefetch => small_logs::protocol_10_recalls_no_credit_for_a_waiting_request,
        Gate::ScheduledChangesInParts => small_logs::protocol_10_applies_all_due_changes_in_one_entry,
        Gate::MillionTenants => keyring::protocol_10_revokes_all_keys_of_a_large_tenant_at_once,
        Gate::Billing
        | Gate::LargeDraws
        | Gate::Waivers
        | Gate::CreditPledges
        | Gate::AccountHistory
        | Gate::PlanReferences => recorded_logs::recorded_logs_replay_to_their_digests,
    }
}

#[test]
fn a_test_fails_without_any_one_of_the_old_rules() {
    for &gate in Gate::ALL {
        LIFTED.set(Some(gate));
        let result = std::panic::catch_unwind(test_of(gate));
        LIFTED.set(None);

        assert!(result.is_err(), "no test depends on the rule before {gate:?}");
    }
}
