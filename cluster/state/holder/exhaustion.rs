//! Rejections that the replica alone decides, so that a client over its quota needs neither a cell nor the
//! holder's lock. What a node has not reported can only lower what an account has left.

use super::remaining::status;
use super::request::{Charge, HolderRejection, RejectionReason};
use crate::accounts::{Accounts, Position, UsageRow};
use crate::ids::Key;

/// Whether the account cannot pay `amount`, and no node has a lease or a draw that could change its figures.
fn is_exhausted(position: &Position<'_>, amount: u64) -> bool {
    let balance = &position.balance;
    !position.is_slots && balance.remaining < position.required(amount) && balance.free == balance.remaining
}

/// The usage of a key that cannot pay `amount`. `None` if only the holder can tell.
pub fn exhausted_usage(accounts: &Accounts, key: Key, amount: u64) -> Option<UsageRow> {
    let position = accounts.position(key).filter(|position| is_exhausted(position, amount))?;
    accounts.usage_after(position.id, std::iter::empty())
}

/// The holder's rejection of a request that exhausted quotas cannot pay. `None` if there is none, or if it
/// may depend on the cells.
///
/// - `positions`: the account of each charge.
pub(super) fn rejection(
    accounts: &Accounts,
    charges: &[Charge],
    positions: &[Position<'_>],
) -> Option<HolderRejection> {
    let mut exhausted = Vec::new();
    for (index, (charge, position)) in charges.iter().zip(positions).enumerate() {
        let is_never_exhausted = charge.is_shadow || position.is_slots;
        if is_never_exhausted || position.balance.free >= position.required(charge.amount) {
            continue;
        }

        if !rejects_without_report(accounts, position, charge.amount) {
            return None;
        }
        if let Some(key) = charge.overflow {
            // While the quota has anything left, it and the credit can pay together.
            let credit = accounts.position(key)?;
            if position.balance.remaining > 0 || !rejects_without_report(accounts, &credit, charge.amount) {
                return None;
            }
        }
        exhausted.push((index, status(position, None)));
    }

    if exhausted.is_empty() {
        return None;
    }
    Some(HolderRejection { reason: RejectionReason::Exhausted, charges: exhausted })
}

/// The holder must report some rejections for the webhooks.
fn rejects_without_report(accounts: &Accounts, position: &Position<'_>, amount: u64) -> bool {
    is_exhausted(position, amount) && !accounts.needs_rejection_report(position, amount)
}
