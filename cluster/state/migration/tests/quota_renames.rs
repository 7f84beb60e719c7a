use proptest::prelude::*;

use crate::PROTOCOL_MAX;
use crate::accounts::CalendarChange;
use crate::quota_renames::tests::{TENANTS, change_calendar, document, seen, tenant, with_own_limits};
use crate::tenants::{TenantRecord, TenantUpdate, TenantsChange};
use crate::tests::fixture::{Cluster, limit};

#[derive(Clone, Debug)]
enum Step {
    Rename([&'static str; 3]),
    /// Changes or removes a tenant's limit in the first rate limit.
    Update(usize, Option<u64>),
    CatchUp,
}

fn step() -> impl Strategy<Value = Step> {
    let names = vec![["a", "b", "c"], ["x", "b", "c"], ["y", "b", "z"], ["x", "y", "c"], ["y", "x", "z"]];
    prop_oneof![
        proptest::sample::select(names).prop_map(Step::Rename),
        (0..TENANTS, proptest::option::of(40..43_u64))
            .prop_map(|(tenant, burst)| Step::Update(tenant, burst)),
        Just(Step::CatchUp),
    ]
}

fn take(cluster: &mut Cluster, step: &Step) {
    match *step {
        Step::Rename(names) => drop(cluster.document(0, &document(names)).expect("a valid configuration")),
        Step::Update(number, burst) => {
            let quotas = &cluster.state.configuration().expect("it is configured").quotas;
            let quota = quotas.iter().find(|quota| quota.original_name().as_str() == "a").expect("it exists");
            let limits = burst.map(|burst| (quota.name.clone(), limit(burst, burst)));
            let update = TenantUpdate {
                set: TenantRecord::new(tenant(number), None, limits.into_iter().collect()),
                removes_plan: false,
                removes_billing_anchor: false,
                removed_limits: vec![quota.name.clone()],
                expected: None,
            };
            cluster.tenants(0, TenantsChange::Merge(vec![update])).expect("a valid update");
        }
        Step::CatchUp if cluster.state.has_rename_backlog() => {
            change_calendar(cluster, CalendarChange::CatchUp)
        }
        Step::CatchUp => {}
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(24))]

    #[test]
    fn renames_in_parts_give_the_same_settings_as_renames_at_once(steps in proptest::collection::vec(step(), 1..8)) {
        let mut at_once = with_own_limits(10);
        let mut in_parts = with_own_limits(PROTOCOL_MAX);

        for step in &steps {
            take(&mut at_once, step);
            take(&mut in_parts, step);
            prop_assert!(seen(&in_parts.state) == seen(&at_once.state), "after {:?}", step);
        }
    }
}
