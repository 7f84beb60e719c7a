//! Property test: no report, however wrong, breaks an invariant of the ledger or makes its replicas diverge.

use config::gateway::GatewayConfiguration;
use config::ids::TenantId;
use proptest::prelude::*;

use super::LIMIT;
use super::rig::Rig;
use crate::draws::{DrawReport, DrawVersion};
use crate::ids::{Revision, Tokens};
use crate::tenants::TenantsChange;
use crate::tests::fixture::{MS, S, document, item, key_of, limit, set, through_snapshot};

#[derive(Clone, Debug)]
enum Step {
    WaitMs(u64),
    /// Without `synced`, the node's replica is current.
    Report {
        node: usize,
        tokens: Tokens,
        synced: Option<DrawVersion>,
        is_last: bool,
    },
    Constrain,
    Lease(Tokens),
    /// The default burst. `None` removes the quota.
    Configure(Option<u64>),
    /// The burst in the tenant's record.
    Record(Option<u64>),
    Sweep,
}

fn step() -> impl Strategy<Value = Step> {
    let number = || prop_oneof![9 => 0..12_u64, 1 => Just(u64::MAX)];
    let burst = || proptest::option::weighted(0.7, 1..200_u64);
    let version = (number(), number())
        .prop_map(|(constraint, table)| DrawVersion { constraint, table: Revision(table) });
    let report = (0..3_usize, number(), proptest::option::of(version), proptest::bool::weighted(0.1));
    prop_oneof![
        6 => (0..3_000_u64).prop_map(Step::WaitMs),
        6 => report.prop_map(
            |(node, tokens, synced, is_last)| Step::Report { node, tokens, synced, is_last }
        ),
        2 => Just(Step::Constrain),
        2 => number().prop_map(Step::Lease),
        1 => burst().prop_map(Step::Configure),
        3 => burst().prop_map(Step::Record),
        1 => Just(Step::Sweep),
    ]
}

fn apply(rig: &mut Rig, step: &Step, tenant: &str) {
    let key = key_of(tenant);
    match *step {
        Step::WaitMs(ms) => {
            rig.now += ms * MS;
            rig.renew(&[]);
        }
        Step::Report { node, tokens, synced, is_last } => {
            let report = rig.next_report(node, &[(key, tokens)]);
            rig.commit(vec![DrawReport { synced: synced.unwrap_or(report.synced), is_last, ..report }]);
        }
        Step::Constrain => rig.constrain(key),
        Step::Lease(tokens) => {
            let session = rig.cluster.session(1);
            rig.cluster.one(rig.now, session, item(key, None, 0, 0, tokens, 3 * S));
        }
        Step::Configure(Some(burst)) => rig.configure(&document(limit(1, burst), &[])),
        Step::Configure(None) => rig.configure(&GatewayConfiguration::default()),
        Step::Record(burst) => {
            let remove = || TenantsChange::Remove(vec![TenantId::parse(tenant).expect("a tenant")]);
            let change = burst.map_or_else(remove, |burst| set(tenant, limit(2, burst)));
            rig.cluster.tenants(rig.now, change).expect("a valid change");
        }
        Step::Sweep => rig.cluster.sweep(rig.now, 1),
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(32))]

    #[test]
    fn a_state_that_is_restored_after_every_step_keeps_the_digest_of_the_original(
        steps in proptest::collection::vec((step(), proptest::sample::select(vec!["a", "b", "c"])), 1..50),
    ) {
        let mut original = Rig::new(LIMIT);
        let mut restored = original.clone();
        for (step, tenant) in steps {
            apply(&mut original, &step, tenant);
            apply(&mut restored, &step, tenant);
            restored.cluster.state = through_snapshot(&restored.cluster.state);
            prop_assert_eq!(restored.cluster.state.digest(), original.cluster.state.digest());
        }
    }
}
