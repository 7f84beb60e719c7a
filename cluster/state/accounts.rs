//! Accounts: the replicated usage of calendar quotas, and the slots of concurrency limits
//! (docs/internals/accounts.md).
//!
//! [`Accounts`] is self-contained and cheap to clone. Each node admits requests by a clone of it, in
//! [`crate::holder`].
//!
//! | module | content |
//! | --- | --- |
//! | `change` | log commands |
//! | `calendar`, `quotas`, `configuration` | the current minute; limits and periods; their source |
//! | `references`, `api_key_limits` | looking up the terms of a tenant; those of an API key |
//! | `term_changes`, `timeline`, `replay` | changing terms; their earlier values; how an account follows them |
//! | `overrides`, `anchors`, `closed_periods` | what is stored per tenant; its periods; ending one early |
//! | `account`, `label`, `models`, `store` | what is stored |
//! | `history`, `block` | final accounts; how they are packed |
//! | `standing`, `room`, `shares` | which keys always get an account; the bounds of the others, and of grants |
//! | `fixed_windows` | the separate table for keys with an address or a header |
//! | `holders`, `absences` | the gateway processes that hold leases; those that have stopped reporting |
//! | `balance`, `draws`, `slots` | what is free, and for which holder |
//! | `reports`, `constraint` | booking and leasing; when an account is nearly used up |
//! | `overdraft`, `losses` | the request that may exceed a limit; which losses count against it |
//! | `local_usage` | booking what was admitted without a quorum |
//! | `keyed_reports` | booking a report to the quota service together with its idempotency key |
//! | `billing_terms`, `overage` | the plan and limit of a bill; the part of it that is overage |
//! | `admission_terms` | booking a cost under the terms that admitted its request |
//! | `credit`, `pledges` | what prepaid credit pays for another quota; what it sets aside for that |
//! | `billing_finality`, `gaps` | when a bill is final; whether it may lack usage |
//! | `adjustments`, `receipts`, `grants` | grants, resets and voids; their table; what is left of them |
//! | `earlier_limits`, `grant_transfer` | how grants outlast a lower limit; a closed period |
//! | `usage`, `notices`, `plan_names` | queries for the admin API and for webhooks; how they show renamed plans |
//! | `sweep`, `retention` | expiry; what extends or shortens the time until then |

pub(crate) mod absences;
pub(crate) mod account;
mod adjustments;
mod admission_terms;
pub(crate) mod anchors;
mod api_key_limits;
mod balance;
mod billing_finality;
mod billing_terms;
pub(crate) mod block;
pub(crate) mod calendar;
mod change;
pub(crate) mod closed_periods;
pub(crate) mod configuration;
mod constraint;
mod credit;
mod digested_table;
mod draws;
pub(crate) mod earlier_limits;
mod fixed_windows;
#[cfg(test)]
pub(crate) mod fixture;
mod gaps;
pub(crate) mod grant_transfer;
mod grants;
pub(crate) mod history;
pub(crate) mod holders;
mod ids;
mod keyed_reports;
mod label;
mod local_usage;
mod losses;
mod models;
pub(crate) mod notices;
mod overage;
mod overdraft;
pub(crate) mod overrides;
mod plan_names;
pub(crate) mod pledges;
pub(crate) mod quotas;
pub(crate) mod receipts;
pub(crate) mod references;
mod replay;
mod reports;
pub(crate) mod retention;
mod room;
mod shares;
mod slots;
mod snapshot;
pub(crate) mod standing;
mod store;
pub(crate) mod sweep;
mod term_changes;
#[cfg(test)]
mod tests;
pub(crate) mod timeline;
mod usage;

use std::borrow::Cow;
use std::sync::Arc;

use config::protocol::{Feature, ProtocolVersion};

use self::absences::Absences;
use self::account::{Account, Lease};
pub use self::admission_terms::CostByTerms;
pub(crate) use self::balance::{Balance, Position};
pub use self::billing_terms::{EarlierTerms, Terms};
use self::calendar::Calendar;
pub use self::calendar::CalendarJump;
pub use self::change::{
    AccountCommand, AccountOutcome, AccountsChange, AdjustError, Adjusted, Adjustment, AdjustmentKind,
    CalendarChange, Registration, Report, ReportItem,
};
pub use self::closed_periods::{CloseError, ClosureFingerprint};
use self::fixed_windows::FixedWindows;
pub use self::gaps::Gap;
pub use self::grants::GrantRow;
use self::history::HistorySweep;
pub(crate) use self::holders::HolderRecord;
use self::holders::Holders;
pub use self::ids::{AccountId, BadAccountId, HolderId, Minute, PeriodId};
pub use self::keyed_reports::KeyedReport;
pub use self::label::{Label, LabelParts};
use self::local_usage::BookedJournals;
pub use self::local_usage::LocalReport;
pub(crate) use self::losses::SettledLosses;
pub use self::models::ModelUsage;
pub use self::notices::{Delivered, Notice, UsageEvent};
use self::plan_names::PlanNames;
use self::pledges::Pledges;
use self::quotas::{AccountQuota, Quotas};
pub use self::receipts::AdjustmentId;
use self::receipts::Receipts;
pub(crate) use self::references::Amounts;
use self::replay::Replay;
use self::standing::Directory;
use self::store::Store;
use self::sweep::{SWEEP_LARGE, SWEEP_MIN, Sweep};
pub use self::usage::UsageRow;
use super::State;
use super::digest::Digester;
use super::idempotency::IdempotencyStatus;
use super::ids::{ClusterTime, Key, LimitId, RaftId};
use super::records::{EntryContext, Parts, Record};
use super::secret::SecretKey;
use super::snapshot::PartV1;
use super::tenant_index::TenantIndex;

/// The limit of a key that is counted, but never rejected.
pub(crate) const UNLIMITED: u64 = u64::MAX;

/// All accounts, with everything that is needed to interpret them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Accounts {
    version: u64,
    /// The last version in which an account became constrained.
    constrained_version: u64,
    /// Cluster time at the last entry with account commands.
    pub(crate) now: ClusterTime,
    pub(crate) calendar: Calendar,
    pub(crate) quotas: Quotas,
    holders: Holders,
    pub(crate) store: Store,
    fixed_windows: FixedWindows,
    pub(crate) receipts: Receipts,
    sweep: Sweep,
    /// Whether the accounts have adopted the rules of protocol 6. Read it through [`Accounts::old_rules`].
    pub(crate) has_billing: bool,
    /// The same for the waivers of protocol 9.
    pub(crate) has_waivers: bool,
    gaps: Vec<Gap>,
    /// Short periods that start at or after this minute have large draws. Earlier ones keep their rules, so
    /// that the protocol switch does not change what past crashes have cost. `None` before protocol 9.
    pub(crate) large_draws_from: Option<Minute>,
    journals: BookedJournals,
    /// The cluster's secret, by which the ledger and the holders find the credit of a key. `None` before
    /// protocol 10.
    pub(crate) secret: Option<SecretKey>,
    pledges: Pledges,
    pub(crate) absences: Absences,
    /// `None` before protocol 11.
    pub(crate) directory: Option<Directory>,
    history_sweep: HistorySweep,
    /// A clone of the state's index, while there are quotas. Empty before protocol 11.
    tenants: TenantIndex,
    replay: Replay,
    plan_names: PlanNames,
    /// Whether the rule of [`Feature::ClosedPeriodTerms`] applies. It is derived, and not stored.
    keeps_closed_terms: bool,
    /// The same for the bound of the history, of [`Feature::UsageRetention`].
    has_history_bound: bool,
    /// The serial of the last change of terms before [`Feature::KeptGrants`]. `None` before its protocol.
    keeps_grants_after: Option<u64>,
}

impl Accounts {
    /// Increases with every change. 0 until a quota needs accounts.
    pub fn version(&self) -> u64 {
        self.version
    }

    /// Whether a quota has no draws, like concurrency limits and credit.
    pub(crate) fn needs_leases(&self, limit: LimitId) -> bool {
        self.quotas.get(limit).is_some_and(|quota| !quota.has_draws())
    }

    /// Must follow every change of the protocol, and a restoration.
    pub(crate) fn follow_protocol(&mut self, protocol: u16) {
        self.keeps_closed_terms = self.version > 0 && protocol.supports(Feature::ClosedPeriodTerms);
        self.has_history_bound = self.version > 0 && protocol.supports(Feature::UsageRetention);
    }

    pub(crate) fn constrained_version(&self) -> u64 {
        self.constrained_version
    }

    /// The node's holder that has not crashed, if any.
    pub(crate) fn holder_on(&self, node: RaftId) -> Option<&HolderRecord> {
        self.holders.live_on(node)
    }

    /// An open account. Every account in which a live holder has a lease is open.
    fn stored(&self, id: AccountId) -> Option<&Account> {
        self.store.get(id).or_else(|| self.fixed_windows.store.get(id))
    }

    /// The labels of the accounts in which `command` may record the terms that are effective now.
    pub(crate) fn labels_in_open_periods<'a>(&'a self, command: &'a AccountCommand) -> Vec<&'a Label> {
        let label_of = |id| match self.stored(id) {
            Some(account) => Some(&account.label),
            None => self.store.history().block_for(id).map(|(_, block)| &block.label),
        };
        let item_label = |item: &'a ReportItem| item.label.as_ref().or_else(|| label_of(item.account));

        match command {
            AccountCommand::Report(report) => report
                .items
                .iter()
                .filter(|item| !self.has_ended(item.account))
                .filter_map(item_label)
                .collect(),
            // The usage of a final period joins the current one.
            AccountCommand::LocalReport(report) => report.items.iter().filter_map(item_label).collect(),
            AccountCommand::KeyedReport(report) => report.items.iter().filter_map(item_label).collect(),
            AccountCommand::Adjust(adjustment) => vec![&adjustment.label],
            AccountCommand::Void(quota, id) => {
                let receipt = self.receipts.get(AdjustmentId::of(*quota, id));
                receipt.and_then(|receipt| label_of(receipt.account)).into_iter().collect()
            }
            AccountCommand::Recall(id) => label_of(*id).into_iter().collect(),
            AccountCommand::Register(_)
            | AccountCommand::MarkNotified(_)
            | AccountCommand::MarkDelivered(_) => Vec::new(),
        }
    }

    /// An open account, or one from the history.
    #[inline]
    fn find(&self, id: AccountId) -> Option<Cow<'_, Account>> {
        match self.stored(id) {
            Some(account) => Some(Cow::Borrowed(account)),
            None => self.store.history().get(id).map(Cow::Owned),
        }
    }

    /// Returns an up-to-date copy of an account, or a new account. [`Accounts::save`] stores it.
    fn open(&self, quota: &AccountQuota, id: AccountId, label: Option<&Label>) -> Account {
        // A change of the billing anchor can give the period other bounds than those in the ID.
        let tenant = self.tenant(quota, id.key.tenant);
        let period = tenant.bounds(id.period);
        let has_ended = period.has_ended_by(self.calendar.minute) || tenant.stored.has_closed(id.period);
        // A change of its tenant would otherwise alter the bills of a removed quota.
        let is_frozen = has_ended || (quota.is_removed() && quota.references.is_some());

        let mut account = if let Some(stored) = self.find(id) {
            let mut account = stored.into_owned();
            self.follow_missed_changes(quota, id, &mut account);
            account
        } else {
            let terms = match (&quota.references, period.end()) {
                (Some(references), _) if is_frozen => self.last_terms(quota, references, id),
                (None, Some(end)) if has_ended => self.terms_at_end(quota, id.key, end),
                _ => quota.terms(id.key, tenant),
            };
            let mut account = Account::new(label.cloned().unwrap_or_default(), terms);
            account.standing = self.standing(quota, id.key, &account.label);
            account
        };

        // An account follows the effective terms during its period, and keeps the recorded ones afterwards.
        if !is_frozen {
            let terms = quota.terms(id.key, tenant);
            if !self.old_rules().before_billing() && !quota.is_concurrency() {
                account.archive_terms_if_changed(&terms, self.calendar.minute);
            }
            if self.keeps_grants() {
                account.record_limit_before(quota, &terms);
            }
            account.set_terms(terms);
        }

        self.remove_abandoned_leases(quota, &mut account);
        account
    }

    /// Removes expired concurrency slots, and the budget leases of holders that are no longer live.
    fn remove_abandoned_leases(&self, quota: &AccountQuota, account: &mut Account) {
        let is_abandoned = |lease: &Lease| {
            if quota.is_concurrency() {
                !self.holders.holds_slots_at(lease.holder, self.now)
            } else {
                !self.holders.is_live(lease.holder)
            }
        };

        while let Some(position) = account.details().leases.iter().position(is_abandoned) {
            let details = account.details_mut();
            let lease = details.leases.remove(position);
            // Slots become free again. A budget does not, because the holder may have spent it.
            if !quota.is_concurrency() {
                details.lost = details.lost.saturating_add(lease.amount);
            }
        }
    }

    /// Stores an account that came from [`Accounts::open`].
    fn save(&mut self, id: AccountId, mut account: Account) {
        let Some(quota) = self.quotas.get(id.key.limit) else { return };

        // A concurrency limit has no usage, so an account without leases and overage records nothing.
        let details = account.details();
        if quota.is_concurrency() && details.leases.is_empty() && details.overage == 0 {
            self.store.remove(id);
            return;
        }

        if let Some(constraint) = details.constraint {
            // Holders watch this version to notice new constraints without reading every account.
            self.constrained_version = self.constrained_version.max(constraint.version);
        }

        if quota.definition.is_fixed_window() {
            self.fixed_windows.store_mut().set(id, account);
        } else {
            self.update_events(quota, id, &mut account);
            self.mark_followed(id);
            self.store.set(id, account);
        }
    }

    /// Brings an account up to date, if it exists.
    fn refresh(&mut self, id: AccountId) {
        if let Some(quota) = self.quotas.get(id.key.limit)
            && self.has_account(id)
        {
            let account = self.open(quota, id, None);
            self.save(id, account);
        }
    }

    /// Brings the account of a key's current period up to date, if it exists.
    pub(crate) fn refresh_current(&mut self, key: Key) {
        if let Some(period) = self.period_of(key, 0) {
            self.refresh(AccountId { key, period });
        }
    }

    /// # Panics
    /// If an invariant is violated.
    pub(super) fn check_all(&self) {
        self.store.check();
        self.fixed_windows.store.check();
        self.check_pledges();

        assert!(self.calendar.final_until <= self.calendar.minute, "only ended periods are final");
        for holder in self.holders.live() {
            assert_eq!(self.holder_on(holder.node), Some(holder), "a node has one live holder");
            assert!(holder.settled_until >= self.calendar.final_until, "final periods are settled");
        }

        for (id, account) in self.store.after(None).chain(self.fixed_windows.store.after(None)) {
            assert!(self.quotas.get(id.key.limit).is_some(), "an account's quota is kept");
            let details = account.details();
            assert!(details.leases.is_sorted_by(|a, b| a.holder < b.holder), "a holder has one lease");

            let by_model: u128 = details.models.iter().map(|(_, amount)| u128::from(amount)).sum();
            let billed = u128::from(account.used) + u128::from(details.overage);
            assert!(
                by_model <= billed || billed >= u64::MAX.into(),
                "models are part of the bill: {account:?}"
            );
        }
    }
}

impl Record for Accounts {
    type Change = AccountCommand;
    type Outcome = AccountOutcome;

    fn apply(&mut self, command: &AccountCommand, entry: EntryContext) -> AccountOutcome {
        match command {
            AccountCommand::Register(registration) => {
                if let Some(minute) = self.calendar() {
                    self.holders.register(registration, self.version, minute, entry.now);
                    self.book_crashes_in_credit();
                }
            }
            AccountCommand::Report(report) => self.apply_report(report, entry),
            AccountCommand::LocalReport(report) => self.apply_local_report(report, entry.secret),
            AccountCommand::Adjust(adjustment) => return AccountOutcome::Adjusted(self.adjust(adjustment)),
            AccountCommand::MarkNotified(marks) => {
                marks.iter().for_each(|(id, share)| self.mark_notified(*id, *share));
            }
            AccountCommand::MarkDelivered(marks) => marks.iter().for_each(|mark| self.mark_delivered(mark)),
            AccountCommand::Void(quota, id) => return AccountOutcome::Adjusted(self.void(*quota, id)),
            AccountCommand::Recall(id) => self.recall(*id),
            AccountCommand::KeyedReport(report) => {
                self.book_keyed_report(report, entry.secret);
                return AccountOutcome::Reported(IdempotencyStatus::Claimed);
            }
        }
        AccountOutcome::None
    }

    fn digest(&self, into: &mut Digester) {
        if self.version == 0 {
            return;
        }

        into.number(self.version).number(self.constrained_version).number(self.now.0);
        into.number(self.calendar.minute.into()).number(self.calendar.final_until.into());
        into.number(self.last_jump().map_or(0, |jump| jump.at.0)).number(self.sweep.final_until.into());
        into.number(self.store.total()).number(self.store.digest()).number(self.receipts.digest);
        self.quotas.digest(into);
        self.holders.digest(into);

        into.unless_default(&self.has_billing).unless_default(&self.gaps);
        into.unless_default(&self.large_draws_from).unless_default(&self.journals);
        into.unless_default(&self.has_waivers);
        self.fixed_windows.digest(into);
        into.unless_default(&self.secret.is_some()).unless_default(&self.absences);
        self.pledges.digest(into);
        into.unless_default(&self.history_sweep);
        self.replay.digest(into);
        into.unless_default(&self.keeps_grants_after);
        into.unless_default(&*self.plan_names.0);
    }

    fn parts(&self) -> Parts<'_> {
        Box::new(self.snapshot_parts().map(PartV1::Accounts))
    }

    fn restore(&mut self, part: PartV1) -> Option<PartV1> {
        let PartV1::Accounts(part) = part else { return Some(part) };
        self.restore_part(part);
        None
    }
}

/// The outcome of a command in a cluster that has never had a quota with accounts.
fn outcome_without_quotas(command: &AccountCommand) -> AccountOutcome {
    if command.is_adjustment() {
        AccountOutcome::Adjusted(Err(AdjustError::UnknownQuota))
    } else if matches!(command, AccountCommand::KeyedReport(_)) {
        // It names only rate limits.
        AccountOutcome::Reported(IdempotencyStatus::Claimed)
    } else {
        AccountOutcome::None
    }
}

impl State {
    pub fn accounts(&self) -> &Arc<Accounts> {
        &self.records.accounts
    }

    /// Starts the next version of the accounts, and enables the rules of the cluster's current protocol.
    pub(crate) fn accounts_mut(&mut self) -> &mut Accounts {
        let old_rules = self.old_rules();
        let secret = self.secret();
        let protocol = self.protocol();

        let accounts = Arc::make_mut(&mut self.records.accounts);
        accounts.version += 1;
        accounts.follow_protocol(protocol);
        accounts.adopt(old_rules, secret);
        if protocol.supports(Feature::KeptGrants) {
            accounts.keeps_grants_after.get_or_insert(accounts.replay.horizon.latest.serial);
        }
        accounts
    }

    /// Applies the account commands of one log entry, and returns one outcome per command.
    pub(super) fn change_accounts(&mut self, index: u64, change: &AccountsChange) -> Vec<AccountOutcome> {
        let skipped: Vec<_> = change.commands.iter().map(|command| self.screen_command(command)).collect();
        let commands = change.commands.iter().zip(skipped);

        // Version 0 means that no quota has ever needed accounts.
        if self.accounts().version == 0 {
            return commands
                .map(|(command, skipped)| skipped.unwrap_or_else(|| outcome_without_quotas(command)))
                .collect();
        }

        let entry = self.entry_context(index);
        let accounts = self.accounts_mut();
        accounts.now = entry.now;
        let is_new_minute = match change.calendar {
            Some(calendar) => accounts.change_calendar(calendar),
            None => false,
        };

        self.catch_up_before_commands(index, change.calendar, &change.commands);
        self.backfill_key_limits(&change.commands);
        let has_changes_to_undo = self.has_changes_to_undo();
        let accounts = Arc::make_mut(&mut self.records.accounts);
        if !has_changes_to_undo {
            accounts.record_pending_set_back();
        }

        let mut outcomes = Vec::with_capacity(change.commands.len());
        for (command, skipped) in commands {
            outcomes.push(skipped.unwrap_or_else(|| accounts.apply(command, entry)));
        }

        // Reports and a new minute can both settle a period.
        let settled_before = accounts.settled_until();
        accounts.settle_periods();

        // The sweep is what finds newly final bills, so it visits more accounts when there may be some.
        let may_have_final_bills =
            !accounts.old_rules().before_billing() && accounts.settled_until() > settled_before;
        let is_extra_sweep =
            !accounts.old_rules().before_account_history() && *change == AccountsChange::default();
        let is_large = is_new_minute || may_have_final_bills || is_extra_sweep;
        let base_budget = if is_large { SWEEP_LARGE } else { SWEEP_MIN };
        let items: usize = change.commands.iter().map(AccountCommand::items).sum();
        // It waits for an undo, because it would record the terms of a later period in the reopened accounts.
        if !has_changes_to_undo {
            accounts.sweep(2 * items + base_budget);
        }

        if is_new_minute && !accounts.is_expiry_paused() {
            accounts.sweep_receipts(SWEEP_LARGE);
            accounts.sweep_overrides();
            accounts.prune_timelines();
        }

        self.retain_soft_limit_usage(&change.commands);
        outcomes
    }

    /// Checks a command against the rest of the state, and stores its idempotency key. Returns the outcome of
    /// a command that the accounts must skip, because it is a repeat or comes from a removed node.
    fn screen_command(&mut self, command: &AccountCommand) -> Option<AccountOutcome> {
        if command.node().is_some_and(|node| self.members.get(node).is_none()) {
            return Some(AccountOutcome::None);
        }

        let AccountCommand::KeyedReport(report) = command else { return None };
        self.record_report_key(report).map(AccountOutcome::Reported)
    }

    /// Applies a stopped node's report outside the log, after advancing the calendar to `minute`. It settles
    /// no period, because further reports and the usage gap follow.
    pub(crate) fn apply_offline(&mut self, index: u64, minute: Minute, report: &AccountCommand) {
        let entry = self.entry_context(index);
        let accounts = self.accounts_mut();
        accounts.change_calendar(CalendarChange::Advance(minute));
        accounts.apply(report, entry);
    }

    /// Records that the data is about to start a new cluster, and may lack usage.
    pub(super) fn record_usage_gap(&mut self) {
        if !self.accounts().old_rules().before_billing() {
            self.accounts_mut().open_gap();
        }
    }

    /// Marks the holders of the nodes that `is_gone` selects as crashed.
    pub(super) fn end_holders(&mut self, is_gone: impl Fn(RaftId) -> bool) {
        if self.accounts().holders.live().any(|holder| is_gone(holder.node)) {
            let accounts = self.accounts_mut();
            accounts.holders.mark_crashed(is_gone);
            accounts.book_crashes_in_credit();
            accounts.settle_periods();
        }
    }
}
