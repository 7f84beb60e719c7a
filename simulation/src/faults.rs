//! Faults: what fails in a run, when, and for how long. They are generated from the seed or read from a plan.

mod accounts;
mod billing;
mod draw;
mod failed_syncs;
mod isolations;
mod kind;
mod minority;
mod non_voters;
pub mod panic_points;
mod sentence;
mod several_nodes;
mod targeted;

pub use accounts::{many_adjustments, with_accounts};
pub use billing::with_billing;
pub use draw::{for_any_workload, with_rate_limits, with_varied_rate_limits};
pub use kind::{
    CaFault, Fault, FaultKind, LostPages, NAMES, NonVoterFault, ProviderFault, TenantChange, Unsynced,
    UpstreamFault, WhichNode,
};
pub use minority::with_minority;
pub use non_voters::{with_few_non_voters, with_non_voters};
pub use panic_points::{PanicEffect, PanicPoint};
pub use sentence::manual;
pub use several_nodes::parse_all;
pub use targeted::{
    with_certificates, with_handovers, with_held_slots, with_machines, with_outages, with_quorum_loss,
    with_rollouts, with_slot_queues, with_snapshots, with_surges, with_varied_machines,
    with_varied_snapshots,
};
