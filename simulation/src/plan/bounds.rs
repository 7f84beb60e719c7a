//! Chooses which of the product's [bounds](world::bounds) a generated plan shrinks, and to what size.
//!
//! No invariant makes allowances for a shrunk bound. So each range is small enough for bursts and faults to
//! fill it, but large enough for the plan's steady traffic.

use std::ops::RangeInclusive;

use config::reader::{ConfigValue, Diagnostics};
use world::bounds::{ShrunkSizes, SizeBound};

use crate::faults::{Fault, FaultKind};
use crate::history::request::Token;
use crate::machine::random::Random;
use crate::setup::Setup;
use crate::setup::client::ClientPlan;

/// The largest real size of any bound.
pub const SIZE_MAX: usize = 1 << 20;
/// A client with more tenants is a heavy load.
const LIGHT_TENANTS_MAX: u64 = 50;

pub struct ShrinkableBound {
    pub bound: SizeBound,
    /// Its key in a plan file.
    pub name: &'static str,
    /// The smallest size with which the product makes progress.
    pub size_min: usize,
    /// The sizes for a plan with few keys and nodes.
    light: RangeInclusive<u64>,
    /// The sizes for other plans. A key flood brings up to 50 new keys during a slow commit of 100 ms.
    heavy: RangeInclusive<u64>,
}

pub static ALL: [ShrinkableBound; 16] = [
    ShrinkableBound {
        bound: SizeBound::DrawReportKeys,
        name: "draw_report_keys",
        size_min: 1,
        light: 1..=2,
        heavy: 64..=128,
    },
    ShrinkableBound {
        bound: SizeBound::DrawnKeys,
        name: "drawn_keys",
        size_min: 1,
        light: 4..=16,
        heavy: 16..=128,
    },
    ShrinkableBound {
        bound: SizeBound::LeaseBatchItems,
        name: "lease_batch_items",
        size_min: 2,
        light: 4..=12,
        heavy: 64..=128,
    },
    ShrinkableBound {
        bound: SizeBound::AccountReportItems,
        name: "account_report_items",
        size_min: 4,
        light: 4..=12,
        heavy: 64..=128,
    },
    ShrinkableBound {
        bound: SizeBound::JournalReportItems,
        name: "journal_report_items",
        size_min: 1,
        light: 1..=3,
        heavy: 32..=64,
    },
    ShrinkableBound {
        bound: SizeBound::LastReportItems,
        name: "last_report_items",
        size_min: 1,
        light: 1..=4,
        heavy: 32..=64,
    },
    ShrinkableBound {
        bound: SizeBound::QueuedBatches,
        name: "queued_batches",
        size_min: 2,
        light: 6..=12,
        heavy: 32..=48,
    },
    ShrinkableBound {
        bound: SizeBound::EntryDraws,
        name: "entry_draws",
        size_min: 1,
        light: 1..=4,
        heavy: 32..=128,
    },
    ShrinkableBound {
        bound: SizeBound::EntryLeaseItems,
        name: "entry_lease_items",
        size_min: 1,
        light: 4..=12,
        heavy: 64..=128,
    },
    ShrinkableBound {
        bound: SizeBound::EntryAccountItems,
        name: "entry_account_items",
        size_min: 1,
        light: 2..=8,
        heavy: 64..=128,
    },
    ShrinkableBound {
        bound: SizeBound::ScheduledChanges,
        name: "scheduled_changes",
        size_min: 1,
        light: 1..=1,
        heavy: 1..=2,
    },
    ShrinkableBound {
        bound: SizeBound::MessagesInFlight,
        name: "messages_in_flight",
        size_min: 1,
        light: 2..=6,
        heavy: 4..=8,
    },
    ShrinkableBound {
        bound: SizeBound::AppendBytes,
        name: "append_bytes",
        size_min: 1,
        light: 2_048..=8_192,
        heavy: 16_384..=65_536,
    },
    ShrinkableBound {
        bound: SizeBound::SnapshotChunkBytes,
        name: "snapshot_chunk_bytes",
        size_min: 1,
        light: 1_024..=8_192,
        heavy: 16_384..=65_536,
    },
    ShrinkableBound {
        bound: SizeBound::SnapshotPartItems,
        name: "snapshot_part_items",
        size_min: 1,
        light: 1..=4,
        heavy: 8..=64,
    },
    ShrinkableBound {
        bound: SizeBound::Accounts,
        name: "accounts",
        size_min: 1,
        light: 4..=16,
        heavy: 4..=32,
    },
];

impl ShrinkableBound {
    /// The event count that is 1 in a run that shrinks this bound.
    pub fn shrunk_event(&self) -> String {
        format!("bound shrunk: {}", self.name)
    }

    /// The event count of how often the shrunk bound was reached.
    pub fn reached_event(&self) -> String {
        format!("bound reached: {}", self.name)
    }
}

/// A quarter of the seeds keep all real sizes. The others shrink about half of the bounds.
pub fn draw(seed: u64, setup: &Setup, faults: &[Fault]) -> ShrunkSizes {
    let mut sizes = ShrunkSizes::new();
    if Random::new(seed, "bounds").one_in(4) {
        return sizes;
    }

    let is_heavy = has_heavy_load(setup, faults);
    for shrinkable in &ALL {
        // With a stream for each bound, adding a bound does not change the others.
        let mut random = Random::new(seed, shrinkable.name);
        if random.one_in(2) && (shrinkable.bound != SizeBound::Accounts || can_spare_accounts(setup)) {
            let range = if is_heavy { &shrinkable.heavy } else { &shrinkable.light };
            let size = usize::try_from(random.within(range.clone())).expect("a small size");
            sizes.insert(shrinkable.bound, size);
        }
    }
    sizes
}

/// Whether a full table of accounts rejects only a crowd of unknown tenants. The other clients are there to
/// test something else, so the configuration must list their tenants.
fn can_spare_accounts(setup: &Setup) -> bool {
    let mut revisions = setup.gateway.iter().filter(|revision| revision.has_accounts());
    revisions.all(|revision| {
        let is_spared = |client: &ClientPlan| {
            client.tenants > LIGHT_TENANTS_MAX
                || client.token != Token::Good
                || revision.tenant(&client.tenant).is_some()
        };
        setup.clients.iter().all(is_spared)
    })
}

fn has_heavy_load(setup: &Setup, faults: &[Fault]) -> bool {
    setup.clients.iter().any(|client| client.tenants > LIGHT_TENANTS_MAX)
        || faults
            .iter()
            .any(|fault| matches!(fault.kind, FaultKind::KeyFlood { .. } | FaultKind::Scale { .. }))
}

/// Reads a map such as `{draw_report_keys: 1}`.
pub fn read(entry: &ConfigValue<'_>, diagnostics: &mut Diagnostics) -> ShrunkSizes {
    let mut sizes = ShrunkSizes::new();
    let names = ALL.each_ref().map(|shrinkable| shrinkable.name);
    let Some(mut fields) = entry.fields(diagnostics, &names) else { return sizes };

    for shrinkable in &ALL {
        if let Some(value) = fields.optional(shrinkable.name)
            && let Some(size) = value.integer(diagnostics, shrinkable.size_min..=SIZE_MAX)
        {
            sizes.insert(shrinkable.bound, size);
        }
    }
    sizes
}

/// The map that [`read`] reads.
pub fn yaml(sizes: &ShrunkSizes) -> String {
    let fields = ALL.iter().filter_map(|it| sizes.get(&it.bound).map(|size| format!("{}: {size}", it.name)));
    format!("{{{}}}", Vec::from_iter(fields).join(", "))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::plan::Plan;
    use crate::setup::Workload;
    use crate::simulation::Simulation;

    #[test]
    fn every_bound_is_shrunk_by_some_seeds_and_some_seeds_shrink_none() {
        let setup = Workload::Draws.setup(0, None);
        let drawn = Vec::from_iter((0..60).map(|seed| draw(seed, &setup, &[])));

        assert!(drawn.iter().any(ShrunkSizes::is_empty));
        for ShrinkableBound { bound, name, size_min, light, heavy } in &ALL {
            assert!(drawn.iter().any(|sizes| sizes.contains_key(bound)), "{name}");
            assert!(*size_min as u64 <= *light.start() && light.start() <= heavy.start(), "{name}");
        }
    }

    #[test]
    fn a_seed_shrinks_nothing_for_a_users_own_files() {
        let shrinks = |simulation: Simulation| {
            let source = simulation.load().expect("valid files");
            (0..8).any(|seed| !source.plan(Some(seed)).expect("a valid plan").setup.bounds.is_empty())
        };
        let gateway = concat!(env!("CARGO_MANIFEST_DIR"), "/examples/gateway.yaml");
        let plan = concat!(env!("CARGO_MANIFEST_DIR"), "/seeds/a-late-leave-is-not-calm.yaml");

        assert!(shrinks(Simulation::default()));
        assert!(!shrinks(Simulation::default().gateway(gateway)));
        assert!(!shrinks(Simulation::default().faults(plan)));
    }

    #[test]
    fn sizes_round_trip_and_invalid_ones_are_rejected() {
        let plan = Plan::parse("bounds: {draw_report_keys: 1}").expect("a valid plan");
        assert_eq!(plan.setup.bounds, ShrunkSizes::from([(SizeBound::DrawReportKeys, 1)]));
        assert_eq!(Plan::parse(&plan.text()).expect("a valid plan"), plan);

        for invalid in ["{draw_report_keys: 0}", "{lease_batch_items: 1}", "{keys: 5}", "5"] {
            assert!(Plan::parse(&format!("bounds: {invalid}")).is_err(), "{invalid}");
        }
    }
}
