//! Credit and usage of the current period that requests would no longer reach.

use std::collections::{BTreeMap, BTreeSet};

use config::gateway::GatewayConfiguration;
use config::period::PeriodKind;
use config::quota::Quota;
use state::accounts::UsageRow;
use state::ids::LimitId;
use state::key::limit_id;

use super::key_names::KeyNames;
use super::{Affected, Comparison, Losses};
use crate::revisions::renames::is_compatible;

pub(super) fn check(change: &Comparison<'_>, losses: &mut Losses) {
    check_removed_quotas(change, losses);
    check_removed_key_values(change, losses);
    check_unreachable_credit(change, losses);
}

/// An amount in the ledger's unit, and who has it.
#[derive(Default)]
struct Total {
    amount: u64,
    of: Affected,
}

impl Total {
    fn add(&mut self, row: &UsageRow, amount: u64) {
        if amount > 0 {
            self.amount = self.amount.saturating_add(amount);
            self.of.add_row(row);
        }
    }

    /// A sentence with a leading space, or nothing for an amount of 0.
    fn describe(&self, what: &str, quota: &Quota) -> String {
        match self.amount {
            0 => String::new(),
            amount => format!(" {what}: {} {} of {}.", quota.unit.unscale(amount), quota.unit, self.of),
        }
    }
}

#[derive(Default)]
struct Balances {
    credit: Total,
    usage: Total,
}

impl Balances {
    /// The sums of the current accounts that `is_affected` selects, for each of `quotas` that has such
    /// accounts.
    fn of(
        change: &Comparison<'_>,
        quotas: &BTreeSet<LimitId>,
        is_affected: impl Fn(&UsageRow) -> bool,
    ) -> BTreeMap<LimitId, Self> {
        let mut all = BTreeMap::<LimitId, Self>::new();
        if quotas.is_empty() {
            return all;
        }
        let Some(minute) = change.accounts.calendar() else { return all };

        let rows = change.accounts.open_usage_where(None, |id| quotas.contains(&id.key.limit));
        for row in rows.filter(|row| !row.bounds.has_ended_by(minute) && is_affected(row)) {
            let balances = all.entry(row.id.key.limit).or_default();
            balances.credit.add(&row, row.unspent_grants());
            balances.usage.add(&row, row.used.saturating_add(row.overage));
        }
        all
    }

    /// `is_restarted`: whether the same requests go on counting in new accounts.
    fn report(&self, is_restarted: bool, description: String, losses: &mut Losses) {
        if is_restarted && self.usage.amount > 0 && self.credit.amount == 0 {
            losses.restarts.push(description);
        } else {
            losses.add(self.credit.amount > 0, description);
        }
    }

    fn describe(&self, quota: &Quota) -> String {
        self.credit.describe("Unspent credit that is lost", quota)
            + &self.usage.describe("Usage that no longer counts", quota)
    }
}

/// The active calendar quotas that `is_wanted` selects.
fn calendar_quotas(
    change: &Comparison<'_>,
    is_wanted: impl Fn(&LimitId, &Quota) -> bool,
) -> BTreeSet<LimitId> {
    let quotas = change.old_quotas.iter().filter(|(id, quota)| quota.records_usage() && is_wanted(id, quota));
    quotas.map(|(id, _)| *id).collect()
}

/// Warns even without usage, because nodes may not have reported it yet.
fn check_removed_quotas(change: &Comparison<'_>, losses: &mut Losses) {
    let removed = calendar_quotas(change, |id, _| !change.new_quotas.contains_key(id));
    let mut balances = Balances::of(change, &removed, |_| true);

    for id in &removed {
        let old = change.old_quotas[id];
        let balances = balances.remove(id).unwrap_or_default();
        let successor = successor(change, old);
        let description = describe_removal(old, successor, &balances.describe(old));
        balances.report(successor.is_some(), description, losses);
    }
}

/// The quota that takes the place of `old`, without its accounts. It has the same name, or is an added
/// calendar quota that counts alike or on the same routes.
fn successor<'a>(change: &Comparison<'a>, old: &Quota) -> Option<&'a Quota> {
    if let Some(namesake) = change.after.quota(old.name.as_str()) {
        return Some(namesake);
    }

    let routes_of = |configuration: &GatewayConfiguration, quota: &Quota| {
        let routes = configuration.all_routes();
        let charging = routes.filter(|route| route.charges.iter().any(|charge| charge.quota == quota.name));
        BTreeSet::from_iter(charging.map(|route| route.name.clone()))
    };
    let old_routes = routes_of(change.before, old);
    let added = change.new_quotas.iter().filter(|(id, _)| !change.old_quotas.contains_key(id));
    let added = Vec::from_iter(added.map(|(_, new)| *new).filter(|new| new.period.is_some()));
    let on_same_routes = || added.iter().find(|new| !routes_of(change.after, new).is_disjoint(&old_routes));
    added.iter().find(|new| is_compatible(old, new)).or_else(on_same_routes).copied()
}

/// What happens to the accounts of `old`, and how to keep them. `lost` describes their balances.
fn describe_removal(old: &Quota, successor: Option<&Quota>, lost: &str) -> String {
    let name = &old.name;
    match successor {
        Some(new) if new.name == *name && is_compatible(old, new) => {
            format!(
                "Quota \"{name}\" switches to the accounts of \"{}\".{lost} Its own usage rows are kept, so \
                 a key can have two rows for one period. Both are billed, each against the full limit: \
                 check them before you invoice.",
                new.original_name()
            )
        }
        Some(new) if new.name == *name => format!(
            "Quota \"{name}\" changes its key, period or unit. Its usage starts at 0, and its grants do not \
             carry over.{lost}"
        ),
        Some(new) if is_compatible(old, new) => format!(
            "Quota \"{name}\" is removed.{lost} If \"{}\" is its new name, add `renamed_from: {name}` to keep \
             everything.",
            new.name
        ),
        Some(new) => format!(
            "Quota \"{name}\" is replaced by \"{}\", which has another key, period or unit, and starts at \
             0.{lost} To keep its accounts, leave it in `quotas`.",
            new.name
        ),
        None => format!(
            "Quota \"{name}\" is removed.{lost} To keep its accounts, leave it in `quotas` and remove it only \
             from the routes."
        ),
    }
}

fn check_removed_key_values(change: &Comparison<'_>, losses: &mut Losses) {
    let removed = KeyNames::removed(change);
    let quotas =
        calendar_quotas(change, |id, quota| change.new_quotas.contains_key(id) && removed.affects(quota));

    let renamed = quotas.iter().map(|id| (*id, KeyNames::renamed(change, change.new_quotas[id])));
    let mut renamed = BTreeMap::from_iter(renamed);
    renamed.retain(|id, names| names.affects(change.new_quotas[id]));
    let has_new_name = |row: &UsageRow| renamed[&row.id.key.limit].is_in_key_of(row);
    let restarted = Balances::of(change, &renamed.keys().copied().collect(), has_new_name);

    for (id, balances) in Balances::of(change, &quotas, |row| removed.is_in_key_of(row)) {
        let quota = change.new_quotas[&id];
        let description = format!(
            "Quota \"{}\" counts by the name of a model, a route or an issuer that is removed or renamed.{} \
             Keep that name to keep its accounts.",
            quota.name,
            balances.describe(quota)
        );
        balances.report(restarted.get(&id).is_some_and(|it| it.usage.amount > 0), description, losses);
    }
}

/// Credit that stays in the configuration, but no longer pays for a quota or for any route.
fn check_unreachable_credit(change: &Comparison<'_>, losses: &mut Losses) {
    let mut causes = BTreeMap::new();
    for (id, old) in &change.old_quotas {
        let new = change.new_quotas.get(id);
        if let Some(credit) = credit_of(change.before, old)
            && new.is_some_and(|new| credit_of(change.after, new) != Some(credit))
        {
            causes.insert(credit, format!("is no longer the `overflow` of \"{}\"", old.name));
        }
    }
    for credit in &charged_credit(change.before) - &charged_credit(change.after) {
        causes.entry(credit).or_insert_with(|| "is no longer charged by any route".to_owned());
    }
    causes.retain(|credit, _| change.new_quotas.contains_key(credit));
    let mut balances = Balances::of(change, &causes.keys().copied().collect(), |_| true);
    for (id, cause) in causes {
        let quota = change.new_quotas[&id];
        let credit = balances.remove(&id).unwrap_or_default().credit;
        let kept = credit.describe("Credit that is kept, but no longer pays for those requests", quota);
        losses.others.push(format!("Quota \"{}\" {cause}.{kept}", quota.name));
    }
}

fn credit_of(configuration: &GatewayConfiguration, quota: &Quota) -> Option<LimitId> {
    configuration.quota(quota.overflow.as_ref()?.as_str()).map(limit_id)
}

/// The quotas with `period: never` that a route charges, directly or through `overflow`.
fn charged_credit(configuration: &GatewayConfiguration) -> BTreeSet<LimitId> {
    let charges = configuration.routes.iter().flat_map(|route| &route.charges);
    let of_tcp_routes = configuration.tcp_routes.iter().flat_map(|route| &route.quotas);
    let names: BTreeSet<_> = charges.map(|charge| &charge.quota).chain(of_tcp_routes).collect();
    let charged = || configuration.quotas.iter().filter(|quota| names.contains(&quota.name));
    let direct = charged().filter(|quota| quota.period == Some(PeriodKind::Never)).map(limit_id);
    direct.chain(charged().filter_map(|quota| credit_of(configuration, quota))).collect()
}
