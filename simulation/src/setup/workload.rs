//! The kinds of plans that a seed can generate.

use super::{Setup, accounts, approvals, billing, draws, non_voters, quorum_loss, rate_shares, targeted};
use crate::machine::random::Random;

/// The kind of gateway configuration, clients and faults that a seed generates.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum Workload {
    /// Token buckets, authentication and routing.
    RateLimits,
    /// Tenants get rate shares and then exceed their limit, while a node with shares fails or the limit is
    /// lowered.
    RateShares,
    /// Tenants use up limits per minute or hour, while a node with unreported draws fails or the limit is
    /// lowered.
    Draws,
    /// Tenants live on the last tokens of a small limit, while leaders fail or the limit changes.
    Approvals,
    /// Calendar quotas, budgets, concurrency limits and late costs.
    Accounts,
    /// Soft limits, credit, voids, renames, billing anchors, scheduled plans and suspensions.
    Billing,
    /// Like `Accounts`, always with a language model that has outages and fallbacks.
    Fallbacks,
    /// Slots that are in use while their node is cut off, paused or removed, or their limit is lowered.
    HeldSlots,
    /// Several nodes queue for few slots, or for a budget that open reservations hold.
    SlotQueues,
    /// Requests cost more than their reservations while their budgets run out.
    Overruns,
    /// A node builds a snapshot while it installs one from the leader.
    Snapshots,
    /// Machines are cloned, reverted, given wrong addresses or all stopped, or a disk hangs.
    Machines,
    /// ACME orders and added certificates, while leaders and the CA fail.
    Certificates,
    /// Endpoint sets and listeners change while nodes fail.
    Rollouts,
    /// With `quorum_loss`, a node is cut off or most nodes are down, and that node restarts meanwhile.
    QuorumLoss,
    /// Like `QuorumLoss`, mostly with `rate_limits: whole`, and with disks that fill or hang together.
    Outages,
    /// Up to 25 non-voters that come and go, or up to 5 in a seed that has this workload by default.
    NonVoters,
}

impl Workload {
    /// The names in plan files.
    pub const WORDS: [(&str, Self); 17] = [
        ("rate-limits", Self::RateLimits),
        ("rate-shares", Self::RateShares),
        ("draws", Self::Draws),
        ("approvals", Self::Approvals),
        ("accounts", Self::Accounts),
        ("billing", Self::Billing),
        ("fallbacks", Self::Fallbacks),
        ("held-slots", Self::HeldSlots),
        ("slot-queues", Self::SlotQueues),
        ("overruns", Self::Overruns),
        ("snapshots", Self::Snapshots),
        ("machines", Self::Machines),
        ("non-voters", Self::NonVoters),
        ("certificates", Self::Certificates),
        ("rollouts", Self::Rollouts),
        ("quorum-loss", Self::QuorumLoss),
        ("outages", Self::Outages),
    ];

    /// Each aims at one situation that the other workloads rarely reach.
    pub const TARGETED: [Self; 5] =
        [Self::HeldSlots, Self::SlotQueues, Self::Overruns, Self::Snapshots, Self::Machines];

    /// The workload of a seed whose plan is generated entirely.
    pub fn of_seed(seed: u64) -> Self {
        // Each of these decisions has its own stream, so that a new one leaves the others as they are.
        if Random::new(seed, "non-voter workload").one_in(40) {
            return Self::NonVoters;
        }
        if Random::new(seed, "certificate workload").one_in(25) {
            return Self::Certificates;
        }
        if Random::new(seed, "rollout workload").one_in(30) {
            return Self::Rollouts;
        }
        if Random::new(seed, "billing workload").one_in(8) {
            return Self::Billing;
        }
        // These two are also in `TARGETED`, but each has several situations that a sweep must cover.
        if Random::new(seed, "machine workload").one_in(9) {
            return Self::Machines;
        }
        if Random::new(seed, "held slot workload").one_in(25) {
            return Self::HeldSlots;
        }
        if Random::new(seed, "draw workload").one_in(7) {
            return Self::Draws;
        }
        if Random::new(seed, "quorum loss workload").one_in(8) {
            return Self::QuorumLoss;
        }

        if Random::new(seed, "approval workload").one_in(7) {
            return Self::Approvals;
        }

        let mut random = Random::new(seed, "workload");
        let has_accounts = random.one_in(3);
        if random.one_in(3) {
            return *random.pick(&Self::TARGETED);
        }
        if has_accounts {
            let has_fallbacks = Random::new(seed, "fallback workload").one_in(4);
            return if has_fallbacks { Self::Fallbacks } else { Self::Accounts };
        }

        if Random::new(seed, "outage workload").one_in(4) {
            Self::Outages
        } else if Random::new(seed, "rate share workload").one_in(3) {
            Self::RateShares
        } else {
            Self::RateLimits
        }
    }

    /// Generates the setup of a seed, including the number of nodes if `nodes` is `None`.
    pub fn setup(self, seed: u64, nodes: Option<u8>) -> Setup {
        let machines = Setup::machines(nodes, &mut Random::new(seed, "scene"));
        // These situations need a majority without the affected node.
        let three_or_more = || Setup { nodes: nodes.unwrap_or(machines.nodes.max(3)), ..machines.clone() };
        match self {
            Self::RateLimits => Setup::draw(seed, nodes),
            Self::RateShares => rate_shares::draw(seed, three_or_more()),
            Self::Draws => draws::draw(seed, three_or_more()),
            Self::Approvals => approvals::draw(seed, three_or_more()),
            Self::Accounts => accounts::draw(seed, machines),
            Self::Billing => billing::draw(seed, three_or_more()),
            Self::Fallbacks => accounts::draw_with_fallbacks(seed, machines),
            Self::HeldSlots => targeted::held_slots(seed, three_or_more()),
            Self::SlotQueues => targeted::slot_queues(seed, three_or_more()),
            Self::Overruns => targeted::overruns(seed, machines),
            Self::Snapshots => targeted::snapshots(seed, three_or_more()),
            Self::Machines => targeted::steady(seed, three_or_more()),
            Self::Certificates => targeted::certificates(seed, machines),
            Self::Rollouts => targeted::rollouts(seed, machines),
            Self::QuorumLoss => quorum_loss::draw(seed, three_or_more()),
            Self::Outages => quorum_loss::draw_for_outages(seed, three_or_more()),
            Self::NonVoters => non_voters::draw(seed, machines),
        }
    }
}
