//! Which old rules apply to a log entry.
//!
//! A *gate* is a protocol from which some entries have another meaning. Tests lift one gate at a time, to
//! show that a log depends on its old rule.

use crate::State;
use crate::keyring::KeyCapacity;
use crate::records::EntryContext;
use crate::tenants::TenantCapacity;

/// The rules of the protocol under which an entry was written, where they differ from today's.
#[derive(Clone, Copy, Debug)]
pub(crate) struct OldRules {
    protocol: u16,
}

macro_rules! gates {
    ($($(#[$doc:meta])* $gate:ident: $since:literal => $before:ident,)*) => {
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub(super) enum Gate {
            $($gate,)*
        }

        #[cfg(test)]
        impl Gate {
            pub const ALL: &[Self] = &[$(Self::$gate,)*];
        }

        impl OldRules {$(
            $(#[$doc])*
            #[inline]
            pub fn $before(self) -> bool {
                self.protocol < $since && !is_lifted(Gate::$gate)
            }
        )*}
    };
}

// Each comment describes the rule before the gate.
gates! {
    /// The ledger has the whole of each limit.
    Allowances: 2 => before_allowances,
    /// A changed rate limit keeps the level of a bucket, instead of its spent tokens.
    LimitChangesKeepSpent: 4 => before_limit_changes_keep_spent,
    /// One tenant can take all API keys, and all kinds of revocation share one capacity.
    TenantBounds: 4 => before_tenant_bounds,
    /// A full audit trail evicts its oldest entry, whichever operator has the most.
    FairAuditTrail: 4 => before_fair_audit_trail,
    /// Operators are stored as API keys.
    OperatorRecords: 4 => before_operator_records,
    /// JWKS refreshes count towards the length of the revision history.
    SeparateKeyRefreshes: 4 => before_separate_key_refreshes,
    /// Applying the JSON of a revision of format 1 again creates no revision.
    EndOfMigration: 4 => before_end_of_migration,
    /// A client's bucket has no predecessor, because its key includes no origin.
    ClientOrigins: 4 => before_client_origins,
    /// A report is applied even if the preceding report is missing.
    Pipelining: 5 => before_pipelining,
    /// Accounts record no plans, every settled account is final, and holders classify overage.
    Billing: 6 => before_billing,
    /// Nodes have allowances instead of draws.
    Draws: 9 => before_draws,
    /// Accounts of short periods have small draws.
    LargeDraws: 9 => before_large_draws,
    /// Reports waive no losses.
    Waivers: 9 => before_waivers,
    /// A place in a queue keeps a bill open, and a late first report ignores its API key's earlier limit.
    #[expect(dead_code, reason = "only the accounts have these rules, and follow their own flags")]
    Subscriptions: 9 => before_subscriptions,
    /// Prepaid credit backs no reservations, and deducts crashes by default.
    CreditPledges: 10 => before_credit_pledges,
    /// The hash of a revoked secret is deleted with its API key.
    KeyLifecycle: 11 => before_key_lifecycle,
    /// Final accounts are not packed, and every account counts against the bound of its table.
    AccountHistory: 11 => before_account_history,
    /// A waiting request recalls no prefetched credit.
    CreditPrefetch: 11 => before_credit_prefetch,
    /// Each tenant has a copy of the limits of its plan, and a rename rewrites all records at once.
    PlanReferences: 11 => before_plan_references,
    /// One entry applies all scheduled changes that are due.
    ScheduledChangesInParts: 11 => before_scheduled_changes_in_parts,
    /// There is room for fewer tenants and API keys, and one entry revokes all keys of a tenant.
    MillionTenants: 11 => before_million_tenants,
}

impl OldRules {
    /// Today's rules.
    pub const NONE: Self = Self { protocol: crate::PROTOCOL_MIN };

    pub fn key_capacity(self) -> KeyCapacity {
        if self.before_million_tenants() { KeyCapacity(100_000) } else { KeyCapacity::MAX }
    }

    pub fn tenant_capacity(self) -> TenantCapacity {
        if self.before_million_tenants() { TenantCapacity(250_000) } else { TenantCapacity::MAX }
    }
}

impl State {
    pub(crate) fn old_rules(&self) -> OldRules {
        OldRules { protocol: self.protocol() }
    }
}

impl EntryContext {
    pub(crate) fn old_rules(self) -> OldRules {
        OldRules { protocol: self.protocol }
    }
}

#[cfg(not(test))]
#[inline(always)]
pub(super) const fn is_lifted(_gate: Gate) -> bool {
    false
}

#[cfg(test)]
thread_local! {
    /// The gate whose old rule this thread does not apply.
    pub(super) static LIFTED: std::cell::Cell<Option<Gate>> = const { std::cell::Cell::new(None) };
}

#[cfg(test)]
pub(super) fn is_lifted(gate: Gate) -> bool {
    LIFTED.get() == Some(gate)
}
