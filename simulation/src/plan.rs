//! The simulation plan: everything that determines a run.
//!
//! A plan file is YAML. Anything that it omits is generated from its seed, so a short list of faults is a
//! valid plan, and so is the complete output of [`Plan::text`]. `simulation/schema/plan.schema.json`
//! describes the format.

pub mod bounds;
pub mod duration;
pub mod expectation;
pub mod fault_targets;
pub mod liveness;
mod read;
#[cfg(test)]
mod schema;
mod traffic;
pub mod yaml;

use std::collections::BTreeSet;
use std::path::Path;

use loader::input::Input;
use read::read;
pub use read::{FOR_MS_MAX, Flags, expectations};
use yaml::{block, list, word};

use crate::error::{FileError, PlanError};
use crate::faults::{self, Fault, FaultKind};
use crate::plan::expectation::Expectation;
use crate::plan::liveness::Liveness;
use crate::setup::client::{self, ClientPlan, Replay};
use crate::setup::{BalancerPlan, DEFAULT_START, DRAIN_DELAY_MS, Setup, Workload};

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Plan {
    /// Also seeds the randomness within the run: delays, lost sectors, scheduling and keys.
    pub seed: u64,
    /// How long clients send requests.
    pub for_ms: u64,
    /// The final, fault-free part of that time.
    pub calm_ms: u64,
    pub setup: Setup,
    /// Sorted by start time.
    pub faults: Vec<Fault>,
    pub liveness: Option<Liveness>,
    pub expect: Vec<Expectation>,
}

/// The default duration of the traffic.
pub const FOR_MS: u64 = 30_000;
/// The default fault-free period, capped at a third of the run.
const CALM_MS: u64 = 9_000;

impl Plan {
    /// Generates the plan of a seed, with all fault kinds.
    pub fn generate(seed: u64, workload: Workload) -> Self {
        let flags = Flags { seed: Some(seed), workload: Some(workload), is_varied: true, ..Flags::default() };
        Self::of(&flags).expect("a generated plan is valid")
    }

    /// Generates a plan of [`Workload::RateLimits`].
    #[cfg(test)]
    pub fn draw(seed: u64, nodes: Option<u8>, for_ms: u64, kinds: &[&'static str]) -> Self {
        let kinds = kinds.to_vec();
        let flags = Flags { seed: Some(seed), nodes, for_ms: Some(for_ms), kinds, ..Flags::default() };
        Self::of(&flags).expect("a generated plan is valid")
    }

    /// Reads a plan file.
    ///
    /// # Errors
    /// If the file is unreadable or invalid.
    pub fn read(file: &Path) -> Result<Self, PlanError> {
        Self::read_with(file, &Flags::default())
    }

    /// Reads a plan file; `flags` take precedence over it.
    ///
    /// # Errors
    /// As [`Plan::read`].
    pub fn read_with(file: &Path, flags: &Flags) -> Result<Self, PlanError> {
        let text = gateway_io::bounded_read::string(file).map_err(FileError::at(file))?;
        let folder = file.parent().unwrap_or(Path::new(""));
        read(&file.display().to_string(), &text, flags, &|name| {
            let input = Input::load(&folder.join(name)).map_err(std::io::Error::other)?;
            gateway_io::print::notice(&input.warnings);
            Ok(input.text)
        })
    }

    /// Builds a plan from flags alone.
    ///
    /// # Errors
    /// If the flags, or the files that they hold, are invalid.
    pub fn of(flags: &Flags) -> Result<Self, PlanError> {
        read("generated plan", "{}", flags, &|_| {
            Err(std::io::Error::other("a generated plan refers to no files"))
        })
    }

    /// Reads the output of [`Plan::text`].
    ///
    /// # Errors
    /// If the plan is invalid.
    pub fn parse(text: &str) -> Result<Self, PlanError> {
        let none = |_: &str| Err(std::io::Error::other("a printed plan refers to no files"));
        read("plan", text, &Flags::default(), &none)
    }

    /// Generates faults of the selected kinds. `revision` needs a second configuration, and identity provider
    /// faults need an issuer with a JWKS. A varied plan also gets its features here, because they bring faults
    /// of their own.
    fn faults(seed: u64, workload: Workload, setup: &mut Setup, until_ms: u64, flags: &Flags) -> Vec<Fault> {
        let possible = |kind: &&'static str| match *kind {
            "revision" => setup.gateway.len() > 1,
            "rollout" => !setup.upstreams_with_sets().is_empty(),
            "provider" | "new-key" => setup.has_published_keys(),
            _ => true,
        };
        let kinds: Vec<&str> = flags.kinds.iter().copied().filter(possible).collect();
        let generate = match workload {
            Workload::NonVoters if flags.is_varied && Workload::of_seed(seed) == workload => {
                faults::with_few_non_voters
            }
            Workload::NonVoters => faults::with_non_voters,
            Workload::HeldSlots => faults::with_held_slots,
            Workload::SlotQueues => faults::with_slot_queues,
            Workload::Snapshots if flags.is_varied => faults::with_varied_snapshots,
            Workload::Snapshots => faults::with_snapshots,
            Workload::Certificates => faults::with_certificates,
            Workload::Rollouts => faults::with_rollouts,
            Workload::QuorumLoss => faults::with_quorum_loss,
            Workload::Outages => faults::with_outages,
            Workload::Machines if flags.is_varied => faults::with_varied_machines,
            Workload::Machines => faults::with_machines,
            Workload::RateShares | Workload::Draws => faults::with_surges,
            Workload::Approvals => faults::with_handovers,
            Workload::Billing if setup.has_accounts() => faults::with_billing,
            _ if setup.has_accounts() => faults::with_accounts,
            Workload::RateLimits if flags.is_varied => faults::with_varied_rate_limits,
            _ => faults::with_rate_limits,
        };
        let mut faults = generate(seed, setup, until_ms, &kinds);

        if flags.is_varied {
            let mut more = setup.add_features(seed);
            more.extend(faults::many_adjustments(seed, setup, until_ms));
            more.retain(|fault| {
                flags.kinds.contains(&fault.kind.name()) && fault.at_ms + fault.for_ms <= until_ms
            });
            faults.extend(more);
            faults.extend(faults::for_any_workload(seed, setup.nodes, until_ms, &kinds));
            faults.sort_by_key(|fault| fault.at_ms);
        }
        faults
    }

    /// When the last fault ends, from the start of the traffic.
    pub fn faults_end_ms(&self) -> u64 {
        self.faults.iter().map(|fault| fault.at_ms + fault.for_ms).max().unwrap_or(0)
    }

    /// Whether nodes start on the previous version.
    pub fn has_upgrades(&self) -> bool {
        self.faults.iter().any(|fault| matches!(fault.kind, FaultKind::Upgrade { .. }))
    }

    /// Whether a node may have to serve without writing to its disk.
    pub(crate) fn has_disk_faults(&self) -> bool {
        let names = ["disk-full", "disk-hang", "disk-error", "slow-disk"];
        self.faults.iter().any(|fault| names.contains(&fault.kind.name()))
    }

    /// The tenants that a `tenant` fault names.
    pub fn changed_tenants(&self) -> BTreeSet<String> {
        let tenant = |fault: &Fault| match &fault.kind {
            FaultKind::Tenant { tenant, .. } => Some(tenant.clone()),
            _ => None,
        };
        self.faults.iter().filter_map(tenant).collect()
    }

    pub fn has_certificates(&self) -> bool {
        self.setup.gateway.iter().any(|revision| revision.acme_hosts().next().is_some())
            || self.faults.iter().any(|fault| matches!(fault.kind, FaultKind::Certificate { .. }))
    }

    pub fn has_non_voters(&self) -> bool {
        self.faults.iter().any(|fault| matches!(fault.kind, FaultKind::Scale { .. }))
    }

    /// The fewest members that the cluster can have, at least 1, if every fault that may remove one does.
    pub fn members_min(&self) -> u64 {
        let takes = |fault: &&Fault| {
            matches!(
                fault.kind,
                FaultKind::Leave { .. }
                    | FaultKind::Replace { .. }
                    | FaultKind::Wipe { .. }
                    | FaultKind::Revert { .. }
            )
        };
        let taken = self.faults.iter().filter(takes).count() as u64;
        u64::from(self.setup.nodes).saturating_sub(taken).max(1)
    }

    /// The complete plan as YAML.
    pub fn text(&self) -> String {
        let Self { seed, for_ms, calm_ms, setup, faults, liveness, expect } = self;
        let mut text = format!(
            "seed: {seed}\nfor: {}\ncalm: {}\nnodes: {}\nnetwork: {{delay: {}}}\ndisk: {{sync: {}}}\n\
             snapshot_after_entries: {}\n",
            duration::show(*for_ms),
            duration::show(*calm_ms),
            setup.nodes,
            range(setup.delay_ms),
            range(setup.sync_ms),
            setup.snapshot_after,
        );

        if !setup.bounds.is_empty() {
            text += &format!("bounds: {}\n", bounds::yaml(&setup.bounds));
        }
        if setup.start != DEFAULT_START {
            text += &format!("start: {}\n", word(&setup.start.to_string()));
        }
        if setup.drain_delay_ms != DRAIN_DELAY_MS {
            text += &format!("drain_delay: {}\n", duration::show(setup.drain_delay_ms));
        }
        if let Some(BalancerPlan { checks, interval_ms, fall, rise, retries }) = &setup.load_balancer {
            text += &format!(
                "load_balancer: {{checks: [{}], interval: {}, fall: {fall}, rise: {rise}, \
                 retries: {retries}}}\n",
                checks.join(", "),
                duration::show(*interval_ms)
            );
        }
        if let Some(liveness) = liveness {
            text += &format!("liveness: {}\n", liveness.yaml());
        }

        list(&mut text, "faults", faults.iter().map(ToString::to_string));
        list(&mut text, "traffic", setup.clients.iter().map(client));
        list(&mut text, "expect", expect.iter().map(Expectation::yaml));
        list(&mut text, "gateway", setup.gateway.iter().map(|revision| block(&revision.text)));
        text
    }
}

fn range((low, high): (u64, u64)) -> String {
    format!("{} to {}", duration::show(low), duration::show(high))
}

fn replay_fields(replay: &Replay) -> String {
    let Replay { every_ms, at_ms, response_times, model, rejection } = replay;
    let at_ms = Vec::from_iter(at_ms.iter().map(u64::to_string)).join(" ");
    let mut text = format!("every: {}, at_ms: \"{at_ms}\"", duration::show(*every_ms));

    if !response_times.is_empty() {
        let times = response_times.iter().map(|time| format!("{}/{}", time.headers_ms, time.total_ms));
        text += &format!(", response_ms: \"{}\"", Vec::from_iter(times).join(" "));
    }
    if let Some(model) = model {
        text += &format!(", model: {}, api: {}", word(&model.name), model.api.as_str());
    }
    if let Some(rejection) = rejection {
        let response = format!("{} {}", rejection.status, rejection.problem);
        text += &format!(", rejected: {}", word(response.trim_end()));
    }
    text
}

fn input(input: &client::Input) -> String {
    let values = Vec::from_iter(input.values.iter().map(|value| word(value)));
    format!("{{name: {}, values: [{}]}}", word(&input.name), values.join(", "))
}

fn client(client: &ClientPlan) -> String {
    let ClientPlan {
        route,
        tenant,
        client,
        rate,
        at_once,
        spread,
        method,
        token,
        protocol,
        tenants,
        responses,
        during_ms,
        address,
        replay,
        inputs,
        renews_credential,
    } = client;
    let times = match replay {
        Some(requests) => format!("replay: {{{}}}", replay_fields(requests)),
        None => format!("rate: {rate}"),
    };

    let mut optional = address.map_or_default(|number| format!(", address: {number}"));
    if *tenants > 1 {
        optional += &format!(", tenants: {tenants}");
    }
    if let Some(during_ms) = during_ms {
        optional += &format!(", during: {}", range(*during_ms));
    }
    if responses.time_ms != (0, 0) {
        optional += &format!(", response_time: {}", range(responses.time_ms));
    }
    if let Some(percent) = responses.headers_percent {
        optional += &format!(", headers_percent: {percent}");
    }
    if !responses.failures.is_empty() {
        let words: Vec<&str> = responses.failures.iter().map(|failure| failure.word()).collect();
        optional += &format!(", failures: [{}]", words.join(", "));
    }
    if !inputs.is_empty() {
        optional += &format!(", inputs: [{}]", Vec::from_iter(inputs.iter().map(input)).join(", "));
    }
    if *renews_credential {
        optional += ", retry_credential: renewed";
    }
    let client = client.as_ref().map_or_default(|client| format!(", client: {}", word(client)));
    format!(
        "{{route: {}, tenant: {}{client}, {times}, at_once: {at_once}, spread: {spread}, method: {}, \
         token: {}, protocol: {}{optional}}}",
        word(route),
        word(tenant),
        word(method),
        token.word(),
        protocol.word()
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::faults::NAMES;
    use crate::revision::Revision;

    fn assert_round_trip(plan: &Plan) {
        let text = plan.text();
        assert_eq!(&Plan::parse(&text).unwrap_or_else(|error| panic!("{error}\n{text}")), plan);
    }

    #[test]
    fn plans_round_trip() {
        for seed in 0..10 {
            assert_round_trip(&Plan::draw(seed, None, 30_000, &NAMES));
        }
    }

    #[test]
    fn plans_with_accounts_round_trip() {
        for seed in 0..10 {
            let plan = Plan::generate(seed, Workload::Accounts);
            assert!(plan.setup.has_accounts());
            assert_round_trip(&plan);
        }
    }

    #[test]
    fn targeted_plans_round_trip_and_are_part_of_a_default_sweep() {
        for workload in Workload::TARGETED.into_iter().chain([
            Workload::RateShares,
            Workload::Draws,
            Workload::Approvals,
            Workload::Billing,
        ]) {
            let seeds: Vec<u64> = (0..150).filter(|seed| Workload::of_seed(*seed) == workload).collect();
            assert!(seeds.len() >= 4, "{workload:?}: {seeds:?}");
            for seed in &seeds[..3] {
                assert_round_trip(&Plan::generate(*seed, workload));
            }
        }
    }

    #[test]
    fn the_disk_of_the_leader_hangs_in_at_least_5_percent_of_the_seeds() {
        let hang = FaultKind::DiskHang { node: faults::WhichNode::Leader };
        let seeds = (0..300).filter(|seed| Workload::of_seed(*seed) == Workload::Machines);
        let plans = seeds.map(|seed| Plan::generate(seed, Workload::Machines));

        let count = plans.filter(|plan| plan.faults.iter().any(|fault| fault.kind == hang)).count();
        assert!(count >= 15, "{count} of 300");
    }

    #[test]
    fn outages_draw_whole_limits_and_hung_disks_but_released_workloads_do_not() {
        let texts = |workload: &str| {
            let plan = |seed| Plan::parse(&format!("{{seed: {seed}, workload: {workload}}}"));
            String::from_iter((0..30).map(|seed: u64| plan(seed).expect("a valid plan").text()))
        };
        let outages = texts("outages");
        let released = texts("quorum-loss");

        for part in ["rate_limits: whole", "period: hour", "disk-hang"] {
            assert!(outages.contains(part) && !released.contains(part), "{part}");
        }
    }

    #[test]
    fn only_their_own_workload_has_non_voters() {
        for seed in 0..10 {
            let plan = Plan::parse(&format!("{{seed: {seed}, workload: non-voters}}")).expect("a valid plan");
            assert!(plan.has_non_voters() && !Plan::draw(seed, None, 30_000, &NAMES).has_non_voters());
            assert_eq!(Plan::parse(&plan.text()).expect("a valid plan"), plan);
        }
    }

    #[test]
    fn a_plan_file_has_no_accounts_unless_it_selects_them() {
        for seed in 0..20 {
            let has_accounts = |rest: &str| {
                let plan = Plan::parse(&format!("{{seed: {seed}{rest}}}")).expect("a valid plan");
                plan.setup.has_accounts()
            };
            assert!(!has_accounts("") && has_accounts(", workload: accounts"));
        }
    }

    #[test]
    fn unusual_names_and_configurations_round_trip() {
        let mut plan = Plan::draw(1, Some(3), 3_000, &[]);
        for (client, tenant) in plan.setup.clients.iter_mut().zip(["7", "no", "a: b", "\"", "#", "{x}"]) {
            client.tenant = tenant.replace(' ', "");
            client.client = Some(format!("{tenant} & sons"));
        }
        let odd = ["# a remark\n\n\n", "  ", "\t", "\r\n"];
        for (revision, before) in plan.setup.gateway.iter_mut().zip(odd) {
            let text =
                revision.text.replacen("issuers:", &format!("{}issuers:", before.trim_matches(' ')), 1);
            *revision = Revision::parse("odd", &text).unwrap_or_else(|_| revision.clone());
        }
        assert_eq!(Plan::parse(&plan.text()).expect("a valid plan"), plan);
    }
}
