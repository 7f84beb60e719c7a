//! Converts the state when the cluster switches to a later protocol.

use std::sync::Arc;

use super::OldRules;
use crate::State;
use crate::ledger::Ledger;
use crate::ledger::limit_change::ChangeRule;

impl State {
    /// Must follow every change of the protocol. `previous` applied before it.
    ///
    /// Each step starts a new version of the accounts or adds a limit table, so the digest depends on their
    /// number and their order.
    pub(crate) fn convert_old_data(&mut self, previous: OldRules) {
        let old_rules = self.old_rules();
        let starts_references = previous.before_plan_references() && !old_rules.before_plan_references();

        if previous.before_allowances() && old_rules.before_draws() {
            self.reserve_allowances();
        }
        if !old_rules.before_limit_changes_keep_spent() {
            self.ledger.keep_spent();
        }
        if starts_references {
            // Replaces the copies by references. No key's limit changes.
            self.ledger.set_limits(self.referring_limits_from_scratch());
        }
        if !old_rules.before_operator_records() {
            Arc::make_mut(&mut self.records.keyring).convert_operator_keys();
        }

        if !old_rules.before_billing() && self.accounts().old_rules().before_billing() {
            // Records the plans of all tenants.
            if old_rules.before_plan_references() {
                self.copy_configured_terms(None, &[]);
            } else {
                self.configure_accounts();
            }
        }
        if !old_rules.before_credit_pledges() && self.accounts().old_rules().before_credit_pledges() {
            // Applies the default of `on_crash` to prepaid credit.
            self.reconfigure_accounts();
        }
        if starts_references {
            // Gives the quotas their tables of plans.
            self.configure_accounts();
        }
    }
}

impl Ledger {
    /// From now on, limits change by [`ChangeRule::KeepSpent`].
    pub(crate) fn keep_spent(&mut self) {
        let newest = self.tables.newest();
        if !newest.rule.keeps_spent() {
            self.tables.amend(self.cluster_time, ChangeRule::KeepSpent, newest.removed.clone());
        }
    }
}
