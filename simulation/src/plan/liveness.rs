//! The plan key `liveness`: a time during which a majority of the nodes is healthy and connected, while the
//! other nodes may have any fault.

use std::ops::Range;

use config::reader::{ConfigValue, Diagnostics, Expected};

use super::{FOR_MS_MAX, Plan, duration};
use crate::faults::{self, Fault, FaultKind};
use crate::machine::addresses::{self, HostNumber, NODES_MAX};
use crate::machine::random::Random;

/// The majority must serve this long after it has become healthy.
pub const SERVES_WITHIN_MS: u64 = 12_000;
/// The least time after that in which requests are checked.
const CHECKED_MS: u64 = 3_000;

/// After these faults, the nodes that a plan names may not be a healthy majority.
const PERMANENT: [&str; 9] =
    ["join", "cut-join", "leave", "replace", "wipe", "revert", "scale", "clock-runaway", "upgrade"];

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Liveness {
    /// In ascending order.
    pub majority: Vec<HostNumber>,
    /// From the start of the traffic.
    pub during_ms: Range<u64>,
}

impl Liveness {
    /// Reads `{majority: [node-1, node-2], during: 5s to 20s}` for a cluster of `nodes`.
    pub fn read(entry: &ConfigValue<'_>, diagnostics: &mut Diagnostics, nodes: u8) -> Option<Self> {
        let mut fields = entry.fields(diagnostics, &["majority", "during"])?;
        let listed = fields.required(diagnostics, "majority");
        let during_ms = fields.required(diagnostics, "during").and_then(|it| it.parse(diagnostics, during));
        let listed = listed?;

        let node = |text: &str| {
            let number = addresses::node(text).filter(|number| *number <= nodes);
            number.ok_or_else(|| Expected::from(format!("node-1 to node-{nodes}").as_str()))
        };
        let items = listed.items(diagnostics, NODES_MAX.into());
        let mut majority = Vec::from_iter(items.iter().filter_map(|item| item.parse(diagnostics, node)));
        majority.sort_unstable();
        majority.dedup();
        if majority.len() * 2 <= nodes.into() {
            listed.report(diagnostics, format!("at least {} of the {nodes} nodes", nodes / 2 + 1));
            return None;
        }

        Some(Self { majority, during_ms: during_ms? })
    }

    /// # Errors
    /// If the fault would keep the majority from being healthy and connected.
    pub fn check(&self, fault: &Fault) -> Result<(), Expected> {
        let Range { start, end } = self.during_ms;
        if fault.at_ms >= end {
            return Ok(());
        }
        if PERMANENT.contains(&fault.kind.name()) {
            return Err("no change of members, versions or clock bounds before `liveness` ends".into());
        }

        let is_over = fault.at_ms + fault.for_ms <= start;
        let is_outside = fault.kind.nodes().iter().any(|node| !self.majority.contains(node));
        // The majority would get the revision that this fault applies.
        let changes_configuration = matches!(fault.kind, FaultKind::NoSecret { .. });
        if is_over || (is_outside && !changes_configuration) {
            return Ok(());
        }
        Err(Expected {
            expected: format!("a fault that ends by {}, when `liveness` begins", duration::show(start)),
            help: Some("only a fault that names a node outside the majority may last longer".to_owned()),
        })
    }

    pub fn yaml(&self) -> String {
        let nodes = Vec::from_iter(self.majority.iter().map(|number| format!("node-{number}")));
        let from = duration::show(self.during_ms.start);
        let until = duration::show(self.during_ms.end);
        format!("{{majority: [{}], during: {from} to {until}}}", nodes.join(", "))
    }
}

fn during(text: &str) -> Result<Range<u64>, Expected> {
    let length_ms_min = SERVES_WITHIN_MS + CHECKED_MS;
    let read = || {
        let (from, until) = text.split_once(" to ")?;
        Some(duration::parse(from).ok()?..duration::parse(until).ok()?)
    };
    match read() {
        Some(range) if range.end <= FOR_MS_MAX && range.end.saturating_sub(range.start) >= length_ms_min => {
            Ok(range)
        }
        _ => {
            let length = duration::show(length_ms_min);
            Err(format!("a start and an end at least {length} apart, such as `5s to 20s`").as_str().into())
        }
    }
}

impl Plan {
    /// Inserts a liveness check before the fault-free period, in a sixth of the plans that can have one.
    /// `allowed` are the enabled fault kinds.
    pub(super) fn draw_liveness(&mut self, allowed: &[&str]) {
        let mut random = Random::new(self.seed, "liveness");
        if self.setup.nodes < 3 || !random.one_in(6) {
            return;
        }

        let mut minority = Vec::from_iter(1..=self.setup.nodes);
        // The first node usually leads, and a faulty leader is the harder case.
        let kept = usize::from(random.one_in(2));
        random.shuffle(&mut minority[kept..]);
        let mut majority = minority.split_off((minority.len() - 1) / 2);
        majority.sort_unstable();

        let from_ms = self.for_ms - self.calm_ms;
        let liveness = Liveness { majority, during_ms: from_ms..from_ms + SERVES_WITHIN_MS + CHECKED_MS };
        let mut lasting =
            faults::with_minority(&minority, &liveness.majority, &liveness.during_ms, &mut random);
        lasting.retain(|fault| allowed.contains(&fault.kind.name()));
        if lasting.is_empty() || self.faults.iter().any(|fault| liveness.check(fault).is_err()) {
            return;
        }

        self.faults.extend(lasting);
        self.faults.sort_by_key(|fault| fault.at_ms);
        self.for_ms = liveness.during_ms.end + self.calm_ms;
        self.liveness = Some(liveness);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::setup::Workload;

    fn parse(liveness: &str, fault: &str) -> Result<Plan, String> {
        let text = format!("{{nodes: 3, liveness: {liveness}, faults: [\"{fault}\"]}}");
        Plan::parse(&text).map_err(|error| error.to_string())
    }

    #[test]
    fn only_faults_outside_the_majority_may_last() {
        let liveness = "{majority: [node-2, node-3], during: 5s to 40s}";
        for fault in ["at 1s kill leader for 4s", "at 1s deaf node-1 for 39s", "at 9s reset node-1 node-2"] {
            let plan = parse(liveness, fault).unwrap_or_else(|error| panic!("{error}"));
            assert_eq!(plan.for_ms, 49_000);
        }
        for (fault, error) in [
            ("at 1s kill leader for 5s", "ends by 5s"),
            ("at 9s part node-2 node-3 for 1s", "ends by 5s"),
            ("at 1s leave node-1", "no change of members"),
        ] {
            assert!(parse(liveness, fault).expect_err(fault).contains(error), "{fault}");
        }
    }

    #[test]
    fn a_minority_or_too_short_a_time_is_rejected() {
        for (liveness, error) in [
            ("{majority: [node-2, node-2], during: 5s to 20s}", "at least 2 of the 3 nodes"),
            ("{majority: [node-1, node-2, node-4], during: 5s to 20s}", "node-1 to node-3"),
            ("{majority: [node-1, node-2], during: 5s to 19s}", "at least 15s apart"),
            ("{majority: [node-1, node-2], during: 5s to 40s}, for: 30s", "fault-free period"),
        ] {
            assert!(parse(liveness, "at 1s kill leader for 1s").expect_err(liveness).contains(error));
        }
    }

    #[test]
    fn some_generated_plans_have_a_check_and_round_trip() {
        let plans = (0..40).map(|seed| Plan::generate(seed, Workload::Draws));
        let plans = Vec::from_iter(plans.filter(|plan| plan.liveness.is_some()));
        assert!(!plans.is_empty());
        for plan in plans {
            assert_eq!(Plan::parse(&plan.text()).expect("a valid plan"), plan);
        }
    }
}
