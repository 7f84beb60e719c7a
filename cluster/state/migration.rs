//! Everything that only old data needs.
//!
//! A node serves clients only from [`PROTOCOL_MIN`](crate::PROTOCOL_MIN) on, but its log can begin with
//! entries of any earlier protocol. Each entry is applied by the rules under which it was written: protocol
//! 10 rejects the 100,001st API key, and today's rules would create a key whose creation had failed. The
//! entry `SetProtocol` then converts the state, at the same log index on every node. A new cluster takes the
//! same way from protocol 1.
//!
//! | module | content |
//! | --- | --- |
//! | `old_rules` | which old rules apply to an entry; the only code that compares an old protocol |
//! | `switch` | the conversions of `SetProtocol` |
//! | `accounts` | which old rules the accounts follow; old thresholds and grants |
//! | `allowances` | what protocols 2 to 8 have in place of draws |
//! | `audit` | the old eviction from the audit trail |
//! | `copied_limits`, `copied_terms` | each tenant's copy of its limits, in the ledger and in the accounts |
//! | `format1` | the digest and the configurations of the first release |
//! | `operators` | operators that are stored as API keys |
//! | `respelling` | gives stored YAML the current names of its keys |
//! | `scheduled_changes` | applies all due changes in one entry |
//! | `snapshot_parts` | reads the parts that only old snapshots have |
//!
//! A rule in the middle of a function stays there as one branch, such as `if old_rules.before_billing()`. The
//! test `old_rules_do_not_spread` counts these branches. New behaviour gets a new command or field wherever
//! it can, so that old entries keep their meaning without another branch.

mod accounts;
pub(crate) mod allowances;
pub(crate) mod audit;
mod copied_limits;
mod copied_terms;
pub(crate) mod format1;
mod old_rules;
mod operators;
mod respelling;
mod scheduled_changes;
mod snapshot_parts;
mod switch;
#[cfg(test)]
mod tests;

pub(crate) use self::old_rules::OldRules;
