//! The faults of `--fault`, and the standard set of outages.

use config::reader::Expected;

use super::SimulateError;
use crate::faults::{self, Fault, FaultKind};
use crate::history::endpoint_sets::endpoints_of;
use crate::history::observations::Service;
use crate::invariant::expectations::Outcome;
use crate::plan::{FOR_MS_MAX, duration, fault_targets};
use crate::run::tally::Tally;
use crate::setup::Setup;
use crate::simulated_cluster::DRAIN_TIMEOUT_MS;
use crate::text;

/// Nodes have their leases and shares by then.
const START: &str = "at 10s";
/// The traffic continues for this long after the last fault.
pub const AFTERMATH_MS: u64 = 10_000;
/// A node has exited and is ready again this long after its drain delay.
const RESTART_MS: u64 = 3_000;

/// Faults that are injected into the same run.
pub struct Outage {
    pub title: String,
    /// Sorted by start time.
    pub faults: Vec<Fault>,
}

impl Outage {
    /// # Errors
    /// If a sentence is malformed, or names something that the setup lacks.
    pub fn parse(title: String, sentences: &[String], setup: &Setup) -> Result<Self, SimulateError> {
        let mut faults: Vec<Fault> = Vec::new();
        for sentence in sentences {
            let parsed = parse_sentence(sentence.trim(), &faults, setup);
            faults.extend(parsed.map_err(|why| SimulateError::Fault { sentence: sentence.clone(), why })?);
        }
        faults.sort_by_key(|fault| fault.at_ms);
        Ok(Self { title, faults })
    }

    pub fn end_ms(&self) -> u64 {
        self.faults.iter().map(|fault| fault.at_ms + fault.for_ms).max().unwrap_or(0)
    }
}

fn parse_sentence(sentence: &str, earlier: &[Fault], setup: &Setup) -> Result<Vec<Fault>, Expected> {
    let faults = if sentence.starts_with("at ") {
        faults::parse_all(sentence, setup.nodes)?
    } else {
        let without_time = |why: Expected| Expected {
            expected: why.expected.replace("after `at TIME` ", "").replace("at TIME ", ""),
            ..why
        };
        faults::parse_all(&format!("{START} {sentence}"), setup.nodes).map_err(without_time)?
    };

    let nodes = fault_targets::nodes_max(setup, earlier.iter().chain(&faults));
    for fault in &faults {
        if matches!(fault.kind, FaultKind::Revision | FaultKind::NoSecret { .. } | FaultKind::Upgrade { .. })
        {
            let help = Some("write a plan with --plan, and add this fault there".to_owned());
            return Err(Expected {
                expected: "a fault that keeps the configuration and the version".to_owned(),
                help,
            });
        }
        if fault.at_ms.saturating_add(fault.for_ms) > FOR_MS_MAX - AFTERMATH_MS {
            return Err("a fault that ends within a day".into());
        }
        fault_targets::check(&fault.kind, setup, nodes)?;
        check_effect(&fault.kind, setup)?;
    }
    Ok(faults)
}

/// Fails each fault that no request met, because it would pass for a harmless outage.
///
/// The gateway may keep all requests away from a faulty endpoint. So those that reached it at the same time
/// of the `baseline` count too.
pub fn without_requests(faults: &[Fault], run: &Tally, baseline: &Tally) -> Vec<Outcome> {
    let mut outcomes = Vec::new();
    for (fault, tally) in faults.iter().zip(&run.faults) {
        let is_used = |is_faulty: &dyn Fn(&Service) -> bool| {
            let uses = run.uses_ms.iter().chain(&baseline.uses_ms).filter(|(service, _)| is_faulty(service));
            uses.flat_map(|(_, times)| times).any(|ms| fault.window_ms().contains(ms))
        };
        let is_met = match &fault.kind {
            FaultKind::Upstream { name: faulty, endpoint: only, .. } => is_used(&|service| match service {
                Service::Upstream { name, endpoint } => {
                    name == faulty && only.is_none_or(|it| it == *endpoint)
                }
                Service::IdentityProvider | Service::Ca => false,
            }),
            FaultKind::Provider { .. } => is_used(&|service| *service == Service::IdentityProvider),
            FaultKind::Ca { .. } => is_used(&|service| *service == Service::Ca),
            _ => tally.requests > 0,
        };

        if !is_met {
            let found = "none, so it was not tested. Try another time, a longer fault, or other --traffic";
            outcomes.push(Outcome::unmet(&format!("a request meets \"{fault}\""), &found));
        }
    }
    outcomes
}

/// A plan may have faults of something that does not exist, but here that is an error.
fn check_effect(fault: &FaultKind, setup: &Setup) -> Result<(), Expected> {
    let revision = &setup.gateway[0];
    if matches!(fault, FaultKind::Ca { .. }) && revision.acme_hosts().next().is_none() {
        return Err("a configuration with `acme`".into());
    }
    let FaultKind::Upstream { name, endpoint, .. } = fault else { return Ok(()) };

    let listed =
        revision.document.upstreams.iter().find(|it| it.name.as_str() == name && it.endpoint_set.is_none());
    let count = listed.map_or(endpoints_of(0).len(), |upstream| upstream.endpoints.len());
    if endpoint.is_some_and(|number| usize::from(number) > count) {
        return Err(format!("an existing endpoint; {name} has {}", text::count(count, "endpoint"))
            .as_str()
            .into());
    }
    Ok(())
}

/// A single node has no peers to lose, so it gets three of the five.
pub fn standard(setup: &Setup) -> Result<Vec<Outage>, SimulateError> {
    let half = Vec::from_iter((1..=setup.nodes.div_ceil(2)).map(|number| format!("node-{number}"))).join(" ");
    let check_ms = setup.load_balancer.as_ref().map_or(0, |balancer| balancer.interval_ms);
    // An operator waits for each node, which first finishes its responses.
    let responses_s = setup.longest_logged_response_ms().min(DRAIN_TIMEOUT_MS) / 1_000;
    let drain_ms = setup.drain_delay_ms + responses_s * 1_000;
    let restart = duration::show(u64::from(setup.nodes) * (drain_ms + RESTART_MS + check_ms));

    let mut outages = vec![("The leader dies", "kill leader for 10s".to_owned())];
    if setup.nodes > 1 {
        outages.push(("A node is cut off", "isolate follower for 20s".to_owned()));
        outages.push(("The quorum is lost", format!("kill {half} for 20s")));
    }
    outages.push(("A disk is slow", "slow-disk leader by 500ms for 20s".to_owned()));
    outages.push(("A rolling restart", format!("rolling-restart for {restart}")));
    outages
        .into_iter()
        .map(|(name, sentence)| Outage::parse(format!("{name}: {sentence}"), &[sentence], setup))
        .collect()
}
