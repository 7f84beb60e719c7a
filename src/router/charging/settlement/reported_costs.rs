//! Bills costs that a caller of the quota service reports after the work.

use quota::accounts::{AccountHold, AccountRule};

use super::{AccountLine, Bill, Settlement};
use crate::charging::charges::ChargeRule;

impl Settlement {
    /// The next [`Settlement::on_head`] books the rule's fixed cost, whatever `hold` has reserved.
    pub fn add_reported(&mut self, rule: &ChargeRule<AccountRule>, hold: AccountHold) {
        self.add_account(rule, hold);
        // Even an enforced quota accepts every report, so a shadow quota records no rejection.
        self.shadow_rejections.clear();
        if let Some(account) = self.accounts.last_mut() {
            let used = rule.cost.reservation(None);
            account.line.bill = Some(Bill::charged(used));
        }
    }

    /// Shows the reported costs as settled, but books none of them, because the ledger does that directly.
    pub fn settle_without_booking(&mut self) {
        for (hold, _) in self.accounts.iter_mut().filter_map(AccountLine::close) {
            hold.release();
        }
    }
}
