//! Usage metrics for the resources that all tenants share. No label identifies a tenant.

use world::capacity::Usage;

use super::catalog::{self, Metric};
use super::registry::Scrape;

/// The usage of one shared resource.
#[derive(Clone, Debug)]
pub struct Capacity {
    /// The value of the `resource` label.
    pub resource: &'static str,
    /// False for a resource that evicts entries instead.
    pub rejects_when_full: bool,
    pub usage: Usage,
}

pub(super) fn collect(scrape: &mut Scrape, capacities: &[Capacity]) {
    let mut add = |metric: &'static Metric, select: fn(u64, u64) -> u64| {
        let family = scrape.family(metric);
        for Capacity { resource, rejects_when_full, usage } in capacities {
            let when_full = if *rejects_when_full { "reject" } else { "evict" };
            family.add(&[resource, "total", when_full], select(usage.used, usage.limit));
            if let Some(top) = &usage.top {
                family.add(&[resource, "top_share", when_full], select(top.used, top.limit));
            }
        }
    };
    add(&catalog::CAPACITY_USED, |used, _| used);
    add(&catalog::CAPACITY_LIMIT, |_, limit| limit);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn usage_and_limit_are_exported_with_the_behaviour_when_full() {
        let capacities = [
            Capacity { resource: "api_keys", rejects_when_full: true, usage: Usage::undivided(3, 10) },
            Capacity { resource: "cached_tokens", rejects_when_full: false, usage: Usage::undivided(7, 7) },
        ];
        let mut scrape = Scrape::default();
        collect(&mut scrape, &capacities);
        let text = scrape.encode();
        assert_eq!(
            text.lines().filter(|line| !line.starts_with('#')).collect::<Vec<_>>(),
            [
                r#"quorumgate_capacity_used{resource="api_keys",scope="total",when_full="reject"} 3"#,
                r#"quorumgate_capacity_used{resource="cached_tokens",scope="total",when_full="evict"} 7"#,
                r#"quorumgate_capacity_limit{resource="api_keys",scope="total",when_full="reject"} 10"#,
                r#"quorumgate_capacity_limit{resource="cached_tokens",scope="total",when_full="evict"} 7"#,
            ]
        );
    }
}
