//! Estimates the memory of the replicated state, now and once all kept periods have filled. Pure.
//!
//! Usage history grows for months, and on all nodes alike, so all of them would reach their memory limit
//! together. The alert `memory` and `plan` therefore look ahead, by this one estimate. It multiplies counts,
//! and visits no tenant, key or account. `docs/operate/capacity.md` lists the same sizes.

use std::collections::BTreeMap;

use api::config::MemoryPlan;
use api::monitoring::{NodeMemory, show_mebibytes};
use config::gateway::GatewayConfiguration;
use config::node::MemoryLimit;
use config::period::PeriodKind;
use config::quota::{KeyPart, Quota};
use state::accounts::{Accounts, Minute};
use state::ids::LimitId;
use state::key::limit_id;
use state::view::View;

/// The process, its request records and the Raft log. A memory limit below 1 GiB lowers it.
const PROCESS_BYTES: u32 = 130_000_000;
/// A route with a quota and its own upstream, while the configuration changes often.
const ROUTE_BYTES: u64 = 35_000;
const TENANT_BYTES: u64 = 500;
const API_KEY_BYTES: u64 = 500;
/// A usage row that can still change, or a fixed window.
const OPEN_ROW_BYTES: u64 = 300;
/// A usage row of a final period.
const FINAL_ROW_BYTES: u64 = 30;
const BUCKET_BYTES: u64 = 150;
const GRANT_BYTES: u64 = 200;

/// `plan` warns only about a change that adds this much of the limit, so that a cluster which is short of
/// memory can still make its ordinary changes with `--deny-warnings`.
const WARNED_GROWTH_PERCENT: u64 = 1;

/// What an operator can do about a state that does not fit.
pub const REMEDY: &str = "Raise the memory limit of every node, lower `keep_periods`, count by fewer key \
    parts, or delete unused tenants and API keys";

/// The estimated memory of the replicated state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StateSize {
    pub current_bytes: u64,
    /// Once every calendar quota has a row for each of today's keys in each kept period.
    pub projected_bytes: u64,
}

impl StateSize {
    /// The size under `configuration`, which need not be the active one.
    pub fn estimate(
        view: &View,
        accounts: &Accounts,
        configuration: &GatewayConfiguration,
        active_keys: &ActiveKeys,
    ) -> Self {
        let tenants = (view.tenants.count() + configuration.tenants.len()) as u64;
        let api_keys = view.keyring.key_count() as u64;
        let without_usage = configuration.route_names().count() as u64 * ROUTE_BYTES
            + tenants * TENANT_BYTES
            + api_keys * API_KEY_BYTES
            + view.buckets * BUCKET_BYTES
            + view.idempotency_usage.used
            + accounts.adjustment_capacity().used * GRANT_BYTES
            + accounts.fixed_window_capacity().used * OPEN_ROW_BYTES;

        // The rows of keys that were used in few periods are larger, because each key's label is stored once.
        let final_rows = accounts.final_row_bytes().max(accounts.final_row_count() * FINAL_ROW_BYTES);
        let stored_usage = accounts.open_row_count() * OPEN_ROW_BYTES + final_rows;

        // A tenant of API keys needs no record.
        let customers = Customers { tenants: tenants.max(view.keyring.tenant_count() as u64), api_keys };
        let mut projected_usage = 0;
        for quota in configuration.quotas.iter().filter(|quota| quota.records_usage()) {
            let keys = customers.keys_in(quota).max(active_keys.with_parts(&quota.key));
            projected_usage += keys * history_bytes(quota, accounts.kept_periods_under(configuration, quota));
        }

        Self { current_bytes: without_usage + stored_usage, projected_bytes: without_usage + projected_usage }
    }

    /// This state on a node that may use `limit_bytes`, and has recently used at least `resident_bytes`.
    pub fn on_node(self, limit_bytes: u64, resident_bytes: u64) -> NodeMemory {
        // A node that has just started will fill its stores.
        let usual_bytes = MemoryLimit { bytes: Some(limit_bytes) }.scale(PROCESS_BYTES);
        NodeMemory {
            limit_bytes,
            other_bytes: resident_bytes.saturating_sub(self.current_bytes).max(usual_bytes.into()),
            state_bytes: self.current_bytes,
            projected_state_bytes: self.projected_bytes,
        }
    }
}

/// The tenants and API keys that the cluster knows.
#[derive(Clone, Copy)]
struct Customers {
    tenants: u64,
    api_keys: u64,
}

impl Customers {
    /// The keys of a quota, if each customer has one.
    fn keys_in(self, quota: &Quota) -> u64 {
        let keys_of_part = |part: &KeyPart| match part {
            KeyPart::Tenant => self.tenants,
            KeyPart::Client => self.api_keys,
            _ => 1,
        };
        quota.key.iter().map(keys_of_part).max().unwrap_or(1)
    }
}

/// The rows of one key that is used in every period.
fn history_bytes(quota: &Quota, kept_periods: u32) -> u64 {
    if quota.period == Some(PeriodKind::Never) {
        return OPEN_ROW_BYTES;
    }
    OPEN_ROW_BYTES + u64::from(kept_periods) * FINAL_ROW_BYTES
}

/// How many keys have usage in each calendar quota. This finds the keys that have no record, such as the
/// tenants of tokens and the combinations of several key parts.
#[derive(Debug, Default)]
pub struct ActiveKeys(BTreeMap<LimitId, KeyCount>);

#[derive(Debug)]
struct KeyCount {
    parts: Vec<KeyPart>,
    period_start: Option<Minute>,
    current: u64,
    /// The last count of the period before, because a period starts without keys.
    previous: u64,
}

impl ActiveKeys {
    /// Takes the number of keys that each active quota has at `minute`.
    pub fn sample<'a>(&mut self, counts: impl Iterator<Item = (&'a Quota, u64)>, minute: Minute) {
        let before = std::mem::take(&mut self.0);
        for (quota, current) in counts {
            let id = limit_id(quota);
            let period_start = quota.period_at(minute, None).map(|period| period.start);
            let previous = match before.get(&id) {
                Some(count) if count.period_start == period_start => count.previous,
                Some(count) => count.current,
                None => 0,
            };
            self.0.insert(id, KeyCount { parts: quota.key.clone(), period_start, current, previous });
        }
    }

    /// The most keys in any quota with these key parts. It also applies to a quota that is about to be added.
    fn with_parts(&self, parts: &[KeyPart]) -> u64 {
        let alike = self.0.values().filter(|count| count.parts == parts);
        alike.map(|count| count.current.max(count.previous)).max().unwrap_or(0)
    }
}

/// What a change of the configuration means for the node with the smallest memory limit.
#[derive(Debug)]
pub struct Forecast {
    pub plan: MemoryPlan,
    /// Set if the change adds to a state that will not fit.
    pub warning: Option<String>,
}

impl Forecast {
    /// `smallest` is `None` if no node knows its limit.
    pub fn new(before: StateSize, after: StateSize, smallest: Option<(String, NodeMemory)>) -> Self {
        let mut plan = MemoryPlan {
            state_bytes: before.current_bytes,
            projected_state_bytes: after.projected_bytes,
            ..MemoryPlan::default()
        };
        let Some((node, memory)) = smallest else { return Self { plan, warning: None } };

        let needed = memory.needed_for(after.projected_bytes);
        let growth = after.projected_bytes.saturating_sub(before.projected_bytes);
        let is_significant = growth >= memory.limit_bytes / 100 * WARNED_GROWTH_PERCENT;
        let mut warning = None;
        if needed > memory.limit_bytes && is_significant {
            warning = Some(format!(
                "Once all kept periods have filled, a node needs about {} of memory to receive a snapshot, \
                 but {node} has {}. {REMEDY}.",
                show_mebibytes(needed),
                show_mebibytes(memory.limit_bytes)
            ));
        }

        plan.needed_bytes = Some(needed);
        plan.limit_bytes = Some(memory.limit_bytes);
        plan.node = Some(node);
        Self { plan, warning }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::TestCluster;

    const MIB: u64 = 1 << 20;

    fn parse(text: &str) -> GatewayConfiguration {
        config::gateway::parse(&format!("routes: []\n{text}")).expect("a valid configuration").value
    }

    /// The projected memory of usage, with three tenants.
    fn projected(quota: &str, active_keys: &ActiveKeys) -> u64 {
        let configuration = parse(&format!("quotas: {{q: {quota}}}\ntenants: {{a: {{}}, b: {{}}, c: {{}}}}"));
        let size = StateSize::estimate(&View::default(), &Accounts::default(), &configuration, active_keys);
        size.projected_bytes - size.current_bytes
    }

    #[test]
    fn each_known_tenant_gets_a_row_in_each_kept_period() {
        let year = OPEN_ROW_BYTES + 12 * FINAL_ROW_BYTES;
        for (quota, expected) in [
            ("{key: tenant, limit: 9, period: month, keep_periods: 12}", 3 * year),
            ("{key: [tenant, route], limit: 9, period: month, keep_periods: 12}", 3 * year),
            ("{key: all, limit: 9, period: month, keep_periods: 12}", year),
            ("{key: all, unit: EUR, limit: 9, period: month}", year + FINAL_ROW_BYTES),
            ("{key: tenant, limit: 9, period: never}", 3 * OPEN_ROW_BYTES),
            ("{key: address, limit: 9, period: day}", 0),
            ("{key: tenant, limit: 9/s}", 0),
        ] {
            assert_eq!(projected(quota, &ActiveKeys::default()), expected, "{quota}");
        }
    }

    #[test]
    fn keys_without_a_record_count_until_a_whole_period_has_passed_without_them() {
        let daily = parse("quotas: {daily: {key: tenant, limit: 9, period: day}}").quotas.remove(0);
        let mut active_keys = ActiveKeys::default();

        for (day, sampled, expected) in [(1, 50, 50), (1, 80, 80), (2, 0, 80), (2, 20, 80), (3, 5, 20)] {
            active_keys.sample([(&daily, sampled)].into_iter(), day * 24 * 60);

            let of_new_quota = projected("{key: tenant, limit: 9, period: never}", &active_keys);
            assert_eq!(of_new_quota, expected * OPEN_ROW_BYTES, "day {day}, {sampled} keys");
        }
    }

    #[test]
    fn stored_rows_are_part_of_the_current_size() {
        let mut cluster = TestCluster::new("quotas: {q: {key: tenant, limit: 9, period: month}}");
        cluster.spend("acme", 1, 0);
        cluster.spend("globex", 1, 0);

        let size = StateSize::estimate(&cluster.view, cluster.accounts(), &parse(""), &ActiveKeys::default());

        assert_eq!(size, StateSize { current_bytes: 2 * OPEN_ROW_BYTES, projected_bytes: 0 });
    }

    #[test]
    fn a_change_gets_a_warning_only_if_it_adds_to_a_state_that_does_not_fit_twice() {
        let size = |mebibytes: u64| StateSize { current_bytes: 0, projected_bytes: mebibytes * MIB };
        for (limit, before, after, is_warned) in [
            (1_024, 0, 400, false),
            (1_024, 0, 500, true),
            (1_024, 500, 600, true),
            (1_024, 500, 501, false),
            (1_024, 900, 600, false),
            (64, 0, 10, false),
        ] {
            let node = ("a".to_owned(), size(before).on_node(limit * MIB, 30 * MIB));

            let forecast = Forecast::new(size(before), size(after), Some(node));

            assert_eq!(forecast.warning.is_some(), is_warned, "{forecast:?}");
        }
        assert_eq!(Forecast::new(size(0), size(9_000), None).warning, None);
    }
}
