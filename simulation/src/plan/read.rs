//! Parses plan files. All errors are reported together, each with its position.

mod clients;
mod replay;

use std::io;
use std::ops::{Range, RangeInclusive};

use config::diagnostic::conclude;
use config::reader::{ConfigValue, Diagnostics, Expected, Fields};
use config::yaml::{self, Value};
use jiff::Timestamp;

use crate::error::{InvalidFile, PlanError};
use crate::faults::{self, Fault, NAMES};
use crate::machine::addresses::{NODES_MAX, UPSTREAMS_MAX};
use crate::plan::CALM_MS;
use crate::plan::duration;
use crate::plan::expectation::Expectation;
use crate::plan::liveness::Liveness;
use crate::plan::{FOR_MS, Plan};
use crate::plan::{bounds, fault_targets, traffic};
use crate::revision;
use crate::revision::Revision;
use crate::setup::client::Spread;
use crate::setup::{API_KEYS_MAX, CLIENTS_MAX, Setup, UPGRADE_FROM, Workload};
use crate::text;

/// Options of the command line, which take precedence over the plan file.
#[derive(Clone, Debug)]
pub struct Flags {
    pub seed: Option<u64>,
    pub nodes: Option<u8>,
    pub for_ms: Option<u64>,
    pub workload: Option<Workload>,
    /// Whether the workload gets [features](Setup::add_features) and shrunk [`bounds`]. A file relies on the
    /// configuration of its workload, so it gets none.
    pub is_varied: bool,
    /// Only these fault kinds are generated, or taken from the file.
    pub kinds: Vec<&'static str>,
    /// Overrides the file's revisions, unless empty.
    pub gateway: Vec<Revision>,
    /// The name and contents of an expectations file that overrides the plan's expectations.
    pub expect: Option<(String, String)>,
}

impl Default for Flags {
    fn default() -> Self {
        Self {
            seed: None,
            nodes: None,
            for_ms: None,
            workload: None,
            is_varied: false,
            kinds: NAMES.to_vec(),
            gateway: Vec::new(),
            expect: None,
        }
    }
}

const FIELDS: [&str; 18] = [
    "seed",
    "workload",
    "start",
    "for",
    "calm",
    "nodes",
    "network",
    "disk",
    "snapshot_after_entries",
    "bounds",
    "upgrade_from",
    "drain_delay",
    "load_balancer",
    "gateway",
    "traffic",
    "faults",
    "liveness",
    "expect",
];
/// Longer runs would take hours.
pub const FOR_MS_MAX: u64 = 86_400_000;
/// Long enough for a silent non-voter to be removed.
const NON_VOTERS_FOR_MS: u64 = 45_000;
const DRAIN_DELAY_MS_MAX: u64 = 3_600_000;
const DELAY_MS_MAX: u64 = 10_000;
const FAULTS_MAX: usize = 10_000;
const REVISIONS_MAX: usize = 100;
/// From 2020 until 2100, in seconds since the Unix epoch.
const START_UNIX_S: Range<i64> = 1_577_836_800..4_102_444_800;

/// Parses a plan, and generates what it omits from the seed.
///
/// - `name`: the file's name in error messages.
/// - `open`: reads a file that the plan names.
///
/// # Errors
/// If the plan or a file that it refers to is invalid.
pub fn read(
    name: &str,
    text: &str,
    flags: &Flags,
    open: &dyn Fn(&str) -> io::Result<String>,
) -> Result<Plan, PlanError> {
    if let Some(nodes) = flags.nodes.filter(|nodes| !(1..=NODES_MAX).contains(nodes)) {
        return Err(PlanError::NodeCount { nodes });
    }
    if let Some(for_ms) = flags.for_ms.filter(|for_ms| *for_ms > FOR_MS_MAX) {
        return Err(PlanError::TooLong { for_ms });
    }

    let tree = yaml::read(text).map_err(|diagnostic| InvalidFile::new(name, text, vec![diagnostic]))?;
    let mut reader = Reader { name, open, diagnostics: Diagnostics::default(), invalid_files: Vec::new() };
    let plan = reader.plan(&ConfigValue::root(&tree), flags);

    let Reader { diagnostics, mut invalid_files, .. } = reader;
    match conclude(diagnostics.list, plan) {
        Ok(checked) if invalid_files.is_empty() => return Ok(checked.value),
        Ok(_) => {}
        Err(diagnostics) => invalid_files.insert(0, InvalidFile::new(name, text, diagnostics)),
    }
    Err(PlanError::Invalid(invalid_files))
}

/// A fault of a plan file, with its position.
type ListedFault<'s> = (Fault, ConfigValue<'s>);

struct Reader<'r> {
    name: &'r str,
    open: &'r dyn Fn(&str) -> io::Result<String>,
    diagnostics: Diagnostics,
    /// Files other than the plan itself.
    invalid_files: Vec<InvalidFile>,
}

impl Reader<'_> {
    fn plan(&mut self, root: &ConfigValue<'_>, flags: &Flags) -> Option<Plan> {
        let mut fields = root.fields(&mut self.diagnostics, &FIELDS)?;
        let seed = self.integer(&mut fields, "seed", 0..=u64::MAX);
        let seed = flags.seed.or(seed).unwrap_or(0);
        let nodes = self.integer(&mut fields, "nodes", 1..=u64::from(NODES_MAX));
        let nodes = flags.nodes.or(nodes.and_then(|nodes| u8::try_from(nodes).ok()));
        let workload =
            fields.optional("workload").and_then(|entry| entry.word(&mut self.diagnostics, &Workload::WORDS));
        let workload = flags.workload.or(workload).unwrap_or(Workload::RateLimits);

        let mut setup = workload.setup(seed, nodes);
        self.machines(&mut fields, &mut setup);
        self.check_upgrade_from(&mut fields);

        let own = fields.optional("gateway").map(|entry| self.gateway(&entry));
        let own = if flags.gateway.is_empty() { own } else { Some(flags.gateway.clone()) };
        let is_own = own.is_some();
        if let Some(own) = own {
            // Do not fall back to a generated configuration if this one is invalid: every route name would be
            // reported as unknown.
            setup.gateway = own;
            revision::renames::follow(&mut setup.gateway);
        }
        self.count_upstreams(&setup, root);
        self.traffic(root, &mut fields, &mut setup, is_own.then_some(seed))?;

        let for_ms = fields.optional("for").and_then(|entry| entry.parse(&mut self.diagnostics, time));
        let calm = fields.optional("calm");
        let calm_ms = calm.as_ref().and_then(|entry| entry.parse(&mut self.diagnostics, time));
        let listed = fields.optional("faults").map(|entry| self.faults(&entry, &setup, flags));
        let liveness = self.liveness(&mut fields, &setup, listed.as_deref());
        let checked_ms = liveness.as_ref().map_or(0, |(liveness, _)| liveness.during_ms.end);
        let default_for_ms = || default_for_ms(workload, listed.as_deref(), checked_ms, calm_ms);
        let for_ms = flags.for_ms.or(for_ms).unwrap_or_else(default_for_ms);
        let mut calm_ms = calm_ms.unwrap_or(default_calm_ms(for_ms));
        if let Some(entry) = calm
            && calm_ms > for_ms
        {
            entry.report(&mut self.diagnostics, format!("no more than `for`, {}", duration::show(for_ms)));
            calm_ms = default_calm_ms(for_ms);
        }

        if let Some((_, entry)) = &liveness
            && checked_ms > for_ms - calm_ms
        {
            let until = duration::show(for_ms - calm_ms);
            entry.report(
                &mut self.diagnostics,
                format!("an end by {until}, when the fault-free period starts"),
            );
        }

        let faults = match listed {
            Some(listed) => self.schedule(listed, for_ms, calm_ms),
            None => Plan::faults(seed, workload, &mut setup, for_ms - calm_ms, flags),
        };

        if let Some(entry) = fields.optional("bounds") {
            setup.bounds = bounds::read(&entry, &mut self.diagnostics);
        } else if flags.is_varied {
            setup.bounds = bounds::draw(seed, &setup, &faults);
        }

        let expect = self.expectations(&mut fields, flags, &setup, for_ms);
        let liveness = liveness.map(|(liveness, _)| liveness);
        let mut plan = Plan { seed, for_ms, calm_ms, setup, faults, liveness, expect };
        // The check makes the run longer.
        if flags.is_varied && flags.for_ms.is_none() {
            plan.draw_liveness(&flags.kinds);
        }
        Some(plan)
    }

    /// The liveness check with its position. Reports the faults that contradict it.
    fn liveness<'s>(
        &mut self,
        fields: &mut Fields<'s>,
        setup: &Setup,
        faults: Option<&[ListedFault<'_>]>,
    ) -> Option<(Liveness, ConfigValue<'s>)> {
        let entry = fields.optional("liveness")?;
        let liveness = Liveness::read(&entry, &mut self.diagnostics, setup.nodes)?;
        let Some(faults) = faults else {
            entry.report_key(
                &mut self.diagnostics,
                "`liveness` without `faults`",
                "a plan that lists its faults",
            );
            return None;
        };

        for (fault, entry) in faults {
            if let Err(Expected { expected, help }) = liveness.check(fault) {
                entry.report(&mut self.diagnostics, expected).help = help;
            }
        }
        Some((liveness, entry))
    }

    fn integer(&mut self, fields: &mut Fields<'_>, key: &str, range: RangeInclusive<u64>) -> Option<u64> {
        fields.optional(key)?.integer(&mut self.diagnostics, range)
    }

    /// Overrides the generated settings of nodes, network and disks with those of the file.
    fn machines(&mut self, fields: &mut Fields<'_>, setup: &mut Setup) {
        if let Some(start) =
            fields.optional("start").and_then(|entry| entry.parse(&mut self.diagnostics, start))
        {
            setup.start = start;
        }

        // The bounds of the node file.
        if let Some(entries) = self.integer(fields, "snapshot_after_entries", 8..=1_000_000) {
            setup.snapshot_after = entries;
        }

        if let Some(range) = self.range(fields, "network", "delay") {
            setup.delay_ms = range;
        }
        if let Some(range) = self.range(fields, "disk", "sync") {
            setup.sync_ms = range;
        }
        if let Some(ms) =
            fields.optional("drain_delay").and_then(|entry| entry.parse(&mut self.diagnostics, drain_delay))
        {
            setup.drain_delay_ms = ms;
        }
    }

    /// Reports a plan that was written for an upgrade from another protocol.
    fn check_upgrade_from(&mut self, fields: &mut Fields<'_>) {
        let Some(entry) = fields.optional("upgrade_from") else { return };
        let Some(protocol) = entry.integer(&mut self.diagnostics, 0..=u64::from(u16::MAX)) else { return };
        if protocol != UPGRADE_FROM {
            let expected = format!("{UPGRADE_FROM}, the protocol of the previous release");
            entry.report(&mut self.diagnostics, expected).help =
                Some("a rolling upgrade works only from that release; remove `upgrade_from`".to_owned());
        }
    }

    /// Sorts the file's faults by start time, and reports those that last into the fault-free period.
    fn schedule(&mut self, faults: Vec<ListedFault<'_>>, for_ms: u64, calm_ms: u64) -> Vec<Fault> {
        let faults_end_ms = for_ms - calm_ms;
        for (fault, entry) in &faults {
            if fault.at_ms + fault.for_ms > faults_end_ms {
                let until = duration::show(faults_end_ms);
                let wanted = format!("a fault that ends by {until}, when the fault-free period starts");
                entry.report(&mut self.diagnostics, wanted).help = Some(format!(
                    "`for` is {}, of which the last {} are `calm`",
                    duration::show(for_ms),
                    duration::show(calm_ms)
                ));
            }
        }

        let mut faults: Vec<Fault> = faults.into_iter().map(|(fault, _)| fault).collect();
        faults.sort_by_key(|fault| fault.at_ms);
        faults
    }

    /// The expectations of the file in `flags`, or else the plan's own.
    fn expectations(
        &mut self,
        fields: &mut Fields<'_>,
        flags: &Flags,
        setup: &Setup,
        for_ms: u64,
    ) -> Vec<Expectation> {
        if let Some((name, text)) = &flags.expect {
            return expectations(name, text, setup, for_ms).unwrap_or_else(|invalid| {
                self.invalid_files.push(invalid);
                Vec::new()
            });
        }

        let Some(entry) = fields.optional("expect") else { return Vec::new() };
        Expectation::list(&entry, &mut self.diagnostics, setup, for_ms)
    }

    /// Sets the clients and the load balancer. With a `seed`, a plan without `traffic` gets clients for its
    /// own configuration.
    fn traffic(
        &mut self,
        root: &ConfigValue<'_>,
        fields: &mut Fields<'_>,
        setup: &mut Setup,
        seed: Option<u64>,
    ) -> Option<()> {
        let diagnostics = &mut self.diagnostics;
        let balancer = fields.optional("load_balancer");
        if let Some(entry) = &balancer {
            setup.load_balancer = clients::load_balancer(entry, diagnostics);
        }

        if let Some(entry) = fields.optional("traffic") {
            let items = entry.items(diagnostics, CLIENTS_MAX);
            let read = items
                .iter()
                .enumerate()
                .filter_map(|(number, entry)| clients::client(entry, diagnostics, number, setup));
            setup.clients = read.collect();
        } else {
            if let Some(seed) = seed {
                let first = setup.gateway.first()?;
                setup.clients = traffic::draw(seed, setup.nodes, first);
                if setup.clients.is_empty() {
                    let unreachable = first.unreachable_routes();
                    let found = if unreachable.is_empty() {
                        "no routes".to_owned()
                    } else {
                        text::some_of(unreachable)
                    };
                    root.report_key(
                        diagnostics,
                        found,
                        "a gateway configuration with a route that clients can reach",
                    );
                }
            }
            if balancer.is_some() {
                setup.clients.iter_mut().for_each(|client| client.spread = Spread::Balanced);
            }
        }

        if setup.clients.iter().any(|client| client.spread == Spread::Balanced) {
            setup.load_balancer.get_or_insert_default();
        }
        if setup.api_keys().len() > API_KEYS_MAX {
            root.report_key(diagnostics, "too many clients with API keys", format!("at most {API_KEYS_MAX}"));
        }
        Some(())
    }

    /// `{delay: 1ms to 4ms}`.
    fn range(&mut self, fields: &mut Fields<'_>, section: &str, key: &'static str) -> Option<(u64, u64)> {
        let mut inner = fields.optional(section)?.fields(&mut self.diagnostics, &[key])?;
        inner.optional(key)?.parse(&mut self.diagnostics, time_range)
    }

    fn gateway(&mut self, entry: &ConfigValue<'_>) -> Vec<Revision> {
        let items = entry.items(&mut self.diagnostics, REVISIONS_MAX);
        if items.is_empty() && matches!(entry.value(), Value::List(_)) {
            entry.report(&mut self.diagnostics, "at least one gateway configuration").help =
                Some("omit `gateway` to generate configurations from the seed".to_owned());
        }
        let read: Vec<Option<Revision>> = items.iter().map(|item| self.revision(item)).collect();
        read.into_iter().flatten().collect()
    }

    /// An inline configuration, or `{file: gateway.yaml}`.
    fn revision(&mut self, entry: &ConfigValue<'_>) -> Option<Revision> {
        let parsed = match entry.value() {
            Value::Text(text) => Revision::parse(&format!("{}: {}", self.name, entry.path), text),
            Value::Map(_) => {
                let file = entry
                    .fields(&mut self.diagnostics, &["file"])?
                    .required(&mut self.diagnostics, "file")?;
                let name = file.parse(&mut self.diagnostics, |text| Ok::<_, Expected>(text.to_owned()))?;
                match (self.open)(&name) {
                    Ok(text) => Revision::parse(&name, &text),
                    Err(error) => {
                        file.report(&mut self.diagnostics, "a file that can be read").help =
                            Some(error.to_string());
                        return None;
                    }
                }
            }
            _ => {
                entry.report(
                    &mut self.diagnostics,
                    "a gateway configuration as a string, or `{file: gateway.yaml}`",
                );
                return None;
            }
        };

        parsed.map_err(|invalid| self.invalid_files.push(invalid)).ok()
    }

    fn count_upstreams(&mut self, setup: &Setup, root: &ConfigValue<'_>) {
        let count = setup.upstreams().len();
        if count > UPSTREAMS_MAX {
            root.report_key(
                &mut self.diagnostics,
                format!("{count} upstreams in all revisions"),
                format!("at most {UPSTREAMS_MAX}"),
            )
            .help = Some("let several routes share an upstream".to_owned());
        }
    }

    /// The file's faults of the selected kinds, each with its position.
    fn faults<'s>(&mut self, entry: &ConfigValue<'s>, setup: &Setup, flags: &Flags) -> Vec<ListedFault<'s>> {
        let mut faults: Vec<ListedFault<'s>> = Vec::new();
        for entry in entry.items(&mut self.diagnostics, FAULTS_MAX) {
            let read = entry.parse(&mut self.diagnostics, |text| faults::parse_all(text, setup.nodes));
            let selected =
                read.into_iter().flatten().filter(|fault| flags.kinds.contains(&fault.kind.name()));
            faults.extend(selected.map(|fault| (fault, entry.clone())));
        }

        let nodes = fault_targets::nodes_max(setup, faults.iter().map(|(fault, _)| fault));
        for (fault, entry) in &faults {
            if let Err(Expected { expected, help }) = fault_targets::check(&fault.kind, setup, nodes) {
                entry.report(&mut self.diagnostics, expected).help = help;
            }
        }
        faults
    }
}

/// The duration of a plan without `for`. It covers the file's faults, a liveness check that ends at
/// `checked_ms`, and a fault-free period.
fn default_for_ms(
    workload: Workload,
    listed: Option<&[ListedFault<'_>]>,
    checked_ms: u64,
    calm_ms: Option<u64>,
) -> u64 {
    let Some(listed) = listed else {
        return if workload == Workload::NonVoters { NON_VOTERS_FOR_MS } else { FOR_MS };
    };

    let faults_end_ms = listed.iter().map(|(fault, _)| fault.at_ms + fault.for_ms).max().unwrap_or(0);
    FOR_MS.max(faults_end_ms.max(checked_ms) + calm_ms.unwrap_or(default_calm_ms(FOR_MS)))
}

fn default_calm_ms(for_ms: u64) -> u64 {
    CALM_MS.min(for_ms / 3)
}

/// Reads a file that only has expectations, for a run of `for_ms`.
///
/// # Errors
/// If it is malformed, or names something that the setup lacks.
pub fn expectations(
    name: &str,
    text: &str,
    setup: &Setup,
    for_ms: u64,
) -> Result<Vec<Expectation>, InvalidFile> {
    let invalid = |diagnostics| InvalidFile::new(name, text, diagnostics);
    let tree = yaml::read(text).map_err(|diagnostic| invalid(vec![diagnostic]))?;

    let mut diagnostics = Diagnostics::default();
    let list = ConfigValue::root(&tree)
        .fields(&mut diagnostics, &["expect"])
        .and_then(|mut fields| fields.required(&mut diagnostics, "expect"))
        .map(|entry| Expectation::list(&entry, &mut diagnostics, setup, for_ms));
    conclude(diagnostics.list, list).map(|checked| checked.value).map_err(invalid)
}

fn drain_delay(text: &str) -> Result<u64, &'static str> {
    duration::parse(text).ok().filter(|ms| *ms <= DRAIN_DELAY_MS_MAX).ok_or("a time up to 1h, such as 5s")
}

fn time(text: &str) -> Result<u64, Expected> {
    let time = duration::parse(text).ok().filter(|ms| *ms <= FOR_MS_MAX);
    time.ok_or_else(|| format!("{}, at most a day", duration::RULE).as_str().into())
}

fn time_range(text: &str) -> Result<(u64, u64), Expected> {
    let (low, high) = text.split_once(" to ").unwrap_or((text, text));
    let both = duration::parse(low.trim()).ok().zip(duration::parse(high.trim()).ok());
    both.filter(|(low, high)| low <= high && *high <= DELAY_MS_MAX)
        .ok_or(Expected::from("the shortest and the longest time, up to 10s, such as `1ms to 4ms`"))
}

fn start(text: &str) -> Result<Timestamp, Expected> {
    let is_valid =
        |start: &Timestamp| START_UNIX_S.contains(&start.as_second()) && start.subsec_nanosecond() == 0;
    let start = text.parse().ok().filter(is_valid);
    start.ok_or_else(|| "a time from 2020 to 2099 in whole seconds, such as 2026-03-31T23:59:45+02:00".into())
}

#[cfg(test)]
mod tests {
    use super::*;

    const GATEWAY: &str = "upstreams: {db: {endpoints: [\"http://10.0.0.1:80\"]}}\n\
         quotas: {all: {key: all, limit: 5/s}}\n\
         routes: [{name: orders, match: {path: /orders, methods: [GET]}, upstream: db, \
             access: public, quotas: [all]}]\n";

    fn read_as(text: &str, flags: &Flags) -> Result<Plan, String> {
        let open = |name: &str| match name {
            "gateway.yaml" => Ok(GATEWAY.to_owned()),
            "broken.yaml" => Ok(GATEWAY.replace("db,", "bd,")),
            other => Err(io::Error::other(format!("{other} is not there"))),
        };
        read("plan.yaml", text, flags, &open).map_err(|error| error.to_string())
    }

    fn plan(text: &str) -> Plan {
        read_as(text, &Flags::default()).unwrap_or_else(|diagnostics| panic!("{diagnostics}"))
    }

    #[test]
    fn omitted_values_come_from_the_seed_and_flags_override_the_file() {
        assert_eq!(plan("seed: 7"), Plan::draw(7, None, 30_000, &NAMES));
        let flags = Flags { seed: Some(7), nodes: Some(5), for_ms: Some(9_000), ..Flags::default() };
        let read = read_as("{seed: 1, nodes: 1, for: 1m}", &flags);
        assert_eq!(read, Ok(Plan::draw(7, Some(5), 9_000, &NAMES)));
        let faults = "faults: [at 20s kill leader for 1s, at 5s join]";
        let flags = Flags { kinds: vec!["join"], ..Flags::default() };
        let both = plan(faults);
        assert_eq!(both.faults.iter().map(|it| it.at_ms).collect::<Vec<_>>(), [5_000, 20_000]);
        assert_eq!(read_as(faults, &flags).map(|plan| plan.faults.len()), Ok(1));
        assert_eq!(plan("faults: [at 40s kill leader for 10s]").for_ms, 59_000, "and 9 s of calm");
    }

    #[test]
    fn a_gateway_configuration_determines_routes_and_clients() {
        let drawn = plan("{nodes: 3, gateway: [{file: gateway.yaml}], faults: []}");
        assert!(!drawn.setup.clients.is_empty());
        assert!(drawn.setup.clients.iter().all(|client| client.route == "orders"));
        assert_eq!(
            Plan::parse(&drawn.text()).expect("a valid plan"),
            drawn,
            "it is part of the plan from then on"
        );
        let own = "gateway: [{file: gateway.yaml}]\ntraffic: [{route: orders, rate: 800/s, spread: skewed}]";
        let clients = plan(own).setup.clients;
        assert_eq!((clients.len(), clients[0].method.as_str()), (1, "GET"));
        assert_eq!((clients[0].tenant.as_str(), clients[0].at_once), ("tenant-0", 1));
    }

    #[test]
    fn an_upgrade_starts_only_from_the_previous_release() {
        assert_eq!(plan(&format!("upgrade_from: {UPGRADE_FROM}")), plan("{}"));

        for protocol in [UPGRADE_FROM - 1, UPGRADE_FROM + 1] {
            let text = format!("upgrade_from: {protocol}");
            let error = read_as(&text, &Flags::default()).expect_err("no node starts on that protocol");
            let expected = format!("expected {UPGRADE_FROM}, the protocol of the previous release");
            assert!(error.contains(&expected), "{error}");
        }
    }

    #[test]
    fn a_client_stops_later_than_it_starts() {
        let text = |during: &str| format!("traffic: [{{route: orders, rate: 5/s, during: {during}}}]");
        assert_eq!(plan(&text("8s to 12.500s")).setup.clients[0].during_ms, Some((8_000, 12_500)));
        for during in ["8s", "8s to 8s", "9s to 8s", "8s to never"] {
            assert!(read_as(&text(during), &Flags::default()).is_err(), "{during}");
        }
    }

    #[test]
    fn all_errors_are_reported_with_their_positions() {
        let text = "\
seed: -1
calm: 40s
for: 30s
nodes: 3
netwrk: {delay: 1ms}
disk: {sync: 4ms to 1ms}
gateway:
  - {file: gateway.yaml}
  - {file: broken.yaml}
  - {file: missing.yaml}
traffic:
  - {route: ordres, tenant: acme, rate: 800/s}
  - {route: orders, rate: 20000/s, spread: to node-8, method: POST, token: stale}
faults:
  - at 10s isolat leader for 5s
  - at 10s pause node-4 for 8s
  - at 1s upstream dd hangs for 1s
";

        let found = read_as(text, &Flags::default()).expect_err("it is full of errors");

        let expected = [
            "plan.yaml:1:7: error: seed: found -1, expected an integer from 0 to",
            "plan.yaml:2:7: error: calm: found \"40s\", expected no more than `for`, 30s",
            "plan.yaml:5:1: error: netwrk: found the unknown key \"netwrk\"",
            "  help: did you mean `network`?",
            "plan.yaml:6:14: error: disk.sync: found \"4ms to 1ms\", \
             expected the shortest and the longest time",
            "plan.yaml:10:12: error: gateway[2].file: found \"missing.yaml\", \
             expected a file that can be read",
            "  help: missing.yaml is not there",
            "plan.yaml:12:13: error: traffic[0].route: found \"ordres\", \
             expected the name of a route: orders",
            "  help: did you mean `orders`?",
            "plan.yaml:13:27: error: traffic[1].rate: found \"20000/s\", expected a rate such as",
            "plan.yaml:13:44: error: traffic[1].spread: found \"to node-8\", expected `in turn`",
            "plan.yaml:13:63: error: traffic[1].method: found \"POST\", \
             expected a method of route orders: GET",
            "plan.yaml:13:76: error: traffic[1].token: found \"stale\", \
             expected one of good, none, forged, expired",
            "plan.yaml:15:5: error: faults[0]: found \"at 10s isolat leader for 5s\", \
             expected after `at TIME` one of",
            "  help: did you mean `isolate`?",
            "plan.yaml:16:5: error: faults[1]: found \"at 10s pause node-4 for 8s\", \
             expected an existing node: node-1 to node-3",
            "plan.yaml:17:5: error: faults[2]: found \"at 1s upstream dd hangs for 1s\", \
             expected one of the upstreams db",
            "broken.yaml:3:75: error: routes[0].upstream: found \"bd\", expected the name of an upstream",
        ];
        for line in expected {
            assert!(found.contains(line), "no {line:?} in\n{found}");
        }
    }

    #[test]
    fn expectations_are_read_from_the_plan_or_from_a_file_of_their_own() {
        let own =
            plan("{nodes: 3, expect: [{admitted: at least 5%, tenant: tenant-1}, {refused: 0, after: 2s}]}");
        assert_eq!(own.expect.len(), 2);
        assert_eq!(Plan::parse(&own.text()).expect("a valid plan"), own);

        let file = |text: &str| {
            let flags =
                Flags { expect: Some(("expect.yaml".to_owned(), text.to_owned())), ..Flags::default() };
            read_as("{nodes: 3, expect: [{recovery: at most 5s}]}", &flags)
        };
        let other = file(
            "expect: [{utilisation: at least 98%, quota: lobby}, {latency: at most 1s, percentile: 50}]",
        );
        assert_eq!(other.map(|plan| plan.expect.len()), Ok(2));

        let found = file(
            "expect:\n\
             - {admited: 5}\n\
             - {admitted: 5, refused: 3}\n\
             - {admitted: 5s}\n\
             - {recovery: at most 5s, tenant: tenant-1}\n\
             - {served: 100%, tenant: tenant-one, route: ordres, before: 31s}\n\
             - {utilisation: at least 98%}\n\
             - {refused: 0, after: 9s, before: 8s}\n\
             - {utilisation: 5%, quota: per-tenant}\n\
             - {served: 5, tenant: tenant-1, route: orders}\n",
        )
        .expect_err("it is full of errors");

        let expected = [
            "expect.yaml:2:4: error: expect[0].admited: found the unknown key \"admited\"",
            "expect.yaml:3:3: error: expect[1]: found a map, expected one of admitted, served",
            "expect.yaml:4:14: error: expect[2].admitted: found \"5s\", expected requests, or a percentage",
            "expect.yaml:5:26: error: expect[3].tenant: found `tenant`, \
             expected no `tenant` beside `recovery`",
            "expect.yaml:6:26: error: expect[4].tenant: found \"tenant-one\", \
             expected the tenant of a client",
            "expect.yaml:6:45: error: expect[4].route: found \"ordres\", expected the name of a route",
            "expect.yaml:6:61: error: expect[4].before: found \"31s\", \
             expected a time from 1ms to 30s, the end of the run",
            "expect.yaml:7:3: error: expect[5].quota: found nothing, expected a value for `quota`",
            "expect.yaml:8:35: error: expect[6].before: found \"8s\", \
             expected a time from 9.001s to 30s, the end of the run",
            "expect.yaml:9:3: error: expect[7]: found a map, expected a `tenant`: the quota counts by tenant",
            "expect.yaml:10:3: error: expect[8]: found a map, \
             expected tenant, client and route of one client in `traffic`",
        ];
        for line in expected {
            assert!(found.contains(line), "no {line:?} in\n{found}");
        }
    }

    #[test]
    fn overlong_faults_and_missing_revisions_are_rejected() {
        let found = read_as("{for: 20s, faults: [at 10s kill leader for 5s]}", &Flags::default());
        let found = found.expect_err("the calm begins at 13.334s");
        assert!(
            found.contains("expected a fault that ends by 13.334s, when the fault-free period starts"),
            "{found}"
        );
        let found = read_as("{gateway: [{file: gateway.yaml}], faults: [at 1s revision]}", &Flags::default());
        assert!(found.expect_err("there is one alone").contains("a second gateway configuration"));
    }
}
