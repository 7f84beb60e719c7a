//! The workload `billing`: tenants that pay in different ways, shortly before an unusual start of a period.
//!
//! ```text
//! acme      exceeds the included amount of a soft limit, and mostly its bound
//! globex    uses up a hard limit, and then its credit
//! hooli     has only credit
//! initech   has a limit that is large enough for draws
//! stark     is busy enough to prefetch a large grant of credit, in half of the plans
//! umbrella  has metered streams that outlast its period
//! wayne     subscribes, changes its plan and cancels, each of which closes its period
//! ```
//! The second revision renames two quotas and two plans, and edits two plans. The third renames one of each
//! again, edits other plans and changes a billing anchor. The last is a rollback.

use jiff::{SignedDuration, Timestamp};

use super::Setup;
use super::client::{ClientPlan, Spread};
use super::targeted;
use crate::history::script::Failure;
use crate::machine::random::Random;
use crate::revision::{Revision, renames};

/// A period, a time zone, a billing anchor, and an instant within the run.
const CALENDARS: [[&str; 4]; 14] = [
    ["month", "UTC", "2025-01-29", "2027-02-28T00:00:00Z"],
    ["month", "Asia/Kolkata", "2025-01-30", "2027-02-28T00:00:00+05:30"],
    ["month", "UTC", "2025-01-31T14:30Z", "2027-02-28T14:30:00Z"],
    ["month", "UTC", "2025-01-31", "2028-02-29T00:00:00Z"],
    ["year", "UTC", "2024-02-29", "2027-02-28T00:00:00Z"],
    // March returns to the anchor's day, after a daylight saving change.
    ["month", "Europe/Berlin", "2025-01-29", "2027-03-29T00:00:00+02:00"],
    ["month", "America/New_York", "2025-01-30", "2028-03-30T00:00:00-04:00"],
    ["month", "Europe/Berlin", "2025-01-31", "2027-03-31T00:00:00+02:00"],
    // No period starts at these two.
    ["month", "UTC", "2025-01-29", "2028-02-28T00:00:00Z"],
    ["month", "UTC", "2025-01-31", "2027-03-28T00:00:00Z"],
    // Daylight saving time starts or ends at these.
    ["month", "Europe/Berlin", "2025-01-29T01:00Z", "2026-03-29T03:00:00+02:00"],
    ["month", "America/Santiago", "2025-01-06", "2026-09-06T01:00:00-03:00"],
    ["month", "America/New_York", "2025-01-01T06:00Z", "2026-11-01T01:00:00-05:00"],
    ["day", "America/Santiago", "2025-01-31", "2026-09-06T01:00:00-03:00"],
];
/// The tenant whose periods are closed.
pub const SUBSCRIBER: &str = "wayne";
/// The tenant that buys enough credit for a prefetch.
pub const PREPAYER: &str = "stark";
const OTHER_ANCHOR: &str = "2025-01-15";

pub fn draw(seed: u64, machines: Setup) -> Setup {
    let mut random = Random::new(seed, "billing");
    let [period, zone, anchor, at] = *random.pick(&CALENDARS);
    let lead = SignedDuration::from_secs(random.within(11..=20).cast_signed());
    let mut setup = Setup { start: at.parse::<Timestamp>().expect("a valid timestamp") - lead, ..machines };
    let pricing = Pricing {
        period_yaml: format!("period: {period}, time_zone: {zone}"),
        anchor,
        has_late_costs: random.one_in(3),
    };
    let mut anchors = [anchor, OTHER_ANCHOR];
    random.shuffle(&mut anchors);
    let first = pricing.revision(("calls", None), ("credit", None), anchors[0], PlanEdit::None);
    setup.gateway = vec![
        first.clone(),
        pricing.revision(
            ("api-calls", Some("calls")),
            ("wallet", Some("credit")),
            anchors[0],
            PlanEdit::LowerStandard,
        ),
        pricing.revision(("api-usage", Some("api-calls")), ("wallet", None), anchors[1], PlanEdit::LowerGold),
        first,
    ];
    renames::follow(&mut setup.gateway);

    for (tenant, route) in
        [("acme", "calls"), ("globex", "bundle"), ("hooli", "prepaid"), ("initech", "calls")]
    {
        let spread = *random.pick(&[Spread::Turns, Spread::Turns, Spread::Skewed, Spread::HopsEachMs(700)]);
        let time_ms = *random.pick(&[(0, 0), (0, 300), (200, 2_000)]);
        let mut client = targeted::client(*random.pick(&[150, 300]), spread, time_ms, &mut random);
        if pricing.has_late_costs {
            client.responses.failures = vec![Failure::Error, Failure::Overrun, Failure::NoUsage];
        }
        let at_once = *random.pick(&[1, 1, 6]);
        setup.clients.push(ClientPlan {
            tenant: tenant.to_owned(),
            route: route.to_owned(),
            at_once,
            ..client
        });
    }

    let boundary_ms = setup.next_minute_ms();
    setup.clients.push(ClientPlan {
        tenant: "umbrella".to_owned(),
        route: "stream".to_owned(),
        during_ms: Some((boundary_ms - 2_000, boundary_ms + 1_000)),
        ..targeted::client(500, Spread::Turns, (7_000, 10_000), &mut random)
    });

    let time_ms = *random.pick(&[(0, 0), (200, 2_000)]);
    setup.clients.push(ClientPlan {
        tenant: SUBSCRIBER.to_owned(),
        route: "calls".to_owned(),
        ..targeted::client(200, Spread::Turns, time_ms, &mut random)
    });

    let mut random = Random::new(seed, "busy credit");
    if random.one_in(2) {
        setup.clients.extend(prepayer_clients(&mut random));
    }
    setup
}

/// One client names the credit, and the other reaches it through a quota. Either may stop early, and leave a
/// prefetch that the other needs.
fn prepayer_clients(random: &mut Random) -> [ClientPlan; 2] {
    ["prepaid", "bundle"].map(|route| {
        let spread = *random.pick(&[Spread::Turns, Spread::Skewed, Spread::HopsEachMs(700)]);
        let time_ms = *random.pick(&[(0, 0), (0, 300)]);
        ClientPlan {
            tenant: PREPAYER.to_owned(),
            route: route.to_owned(),
            during_ms: *random.pick(&[None, None, Some((0, 9_000))]),
            ..targeted::client(*random.pick(&[50, 120]), spread, time_ms, random)
        }
    })
}

/// What all revisions have in common.
struct Pricing {
    period_yaml: String,
    anchor: &'static str,
    has_late_costs: bool,
}

/// How a revision's plans differ from those of the first.
#[derive(Clone, Copy)]
enum PlanEdit {
    None,
    /// It also raises `free`, and renames `standard` and `starter`.
    LowerStandard,
    /// It also raises `starter`, and renames that again.
    LowerGold,
}

/// The name of a quota or a plan, and its `renamed_from`.
type Name = (&'static str, Option<&'static str>);

/// The text to append to its settings. Empty if it keeps its name.
fn renamed_from_yaml(old_name: Option<&str>) -> String {
    match old_name {
        Some(name) => format!(", renamed_from: {name}"),
        None => String::new(),
    }
}

impl Pricing {
    fn revision(
        &self,
        (calls, old_calls): Name,
        (credit, old_credit): Name,
        initech_anchor: &str,
        edit: PlanEdit,
    ) -> Revision {
        let Self { period_yaml, anchor, has_late_costs } = self;
        let calls_renamed = renamed_from_yaml(old_calls);
        let credit_renamed = renamed_from_yaml(old_credit);

        // The limits last for about 10, 25 and 50 requests. A late cost is a random part of its reservation.
        let cost = if *has_late_costs { "{reserve: 10, settle: {header: x-cost}}" } else { "1" };
        let typical_cost = if *has_late_costs { 6 } else { 1 };
        let small = 10 * typical_cost;
        let medium = 25 * typical_cost;
        let large = 50 * typical_cost;

        let both = |limit: &str| format!("{calls}: {limit}, bundle: {limit}");
        let soft = |included: u32, up_to: u32| format!("{{included: {included}, up_to: {up_to}}}");
        let mut free = both(&small.to_string());
        let mut starter = both(&soft(small, medium));
        let mut standard = String::new();
        let mut gold = format!("{calls}: {{included: {large}, up_to: unlimited}}, bundle: {large}");
        match edit {
            PlanEdit::None => {}
            PlanEdit::LowerStandard => {
                standard = format!("{calls}: {}, bundle: {small}", soft(small, large));
                free = both(&medium.to_string());
            }
            PlanEdit::LowerGold => {
                gold = both(&medium.to_string());
                starter = both(&soft(medium, large));
            }
        }

        let [(starter_name, old_starter), (standard_name, old_standard)]: [Name; 2] = match edit {
            PlanEdit::None => [("starter", None), ("standard", None)],
            PlanEdit::LowerStandard => [("growth", Some("starter")), ("basic", Some("standard"))],
            PlanEdit::LowerGold => [("team", Some("growth")), ("basic", None)],
        };
        let starter_renamed = renamed_from_yaml(old_starter);
        let standard_renamed = renamed_from_yaml(old_standard);

        let route = "upstream: api, access: {issuers: [dev]}";
        let text = format!(
            "upstreams:
  api: {{endpoints: [\"http://api.example\"], response_timeout: 4s, body_idle_timeout: 6s, \
      connect_timeout: 1s}}
issuers:
  dev: {{issuer: quorumgate-dev, audiences: [quorumgate], \
      keys: [{{kid: dev, algorithm: HS256, secret: {{file: dev.secret}}}}]}}
quotas:
  {calls}: {{key: tenant, limit: {{included: {medium}, up_to: {large}}}, {period_yaml}{calls_renamed}}}
  bundle: {{key: tenant, limit: {medium}, {period_yaml}, overflow: {credit}, overflow_after: overage}}
  {credit}: {{key: tenant, limit: {small}, period: never{credit_renamed}}}
  output: {{key: tenant, unit: tokens, limit: {{included: 100, up_to: 5000}}, {period_yaml}}}
plans:
  free: {{limits: {{{free}}}}}
  {starter_name}: {{limits: {{{starter}}}{starter_renamed}}}
  {standard_name}: {{limits: {{{standard}}}{standard_renamed}}}
  gold: {{limits: {{{gold}}}}}
tenants:
  acme: {{plan: {standard_name}, billing_anchor: \"{anchor}\"}}
  globex: {{plan: {standard_name}, billing_anchor: \"{anchor}\"}}
  initech: {{limits: {{{calls}: {{included: {medium}, up_to: 50000}}}}, \
      billing_anchor: \"{initech_anchor}\"}}
  umbrella: {{plan: gold, billing_anchor: \"{anchor}\"}}
routes:
  - {{name: stream, match: {{path: /stream}}, {route}, meter: {{pointer: /cost, reserve: 100}}, \
      quotas: [output]}}
  - {{name: prepaid, match: {{path: /prepaid}}, {route}, quotas: [{{quota: {credit}, cost: {cost}}}]}}
  - {{name: calls, match: {{path: /calls}}, {route}, quotas: [{{quota: {calls}, cost: {cost}}}]}}
  - {{name: bundle, match: {{path: /bundle}}, {route}, quotas: [{{quota: bundle, cost: {cost}}}]}}
"
        );

        Revision::parse("generated gateway document", &text)
            .unwrap_or_else(|diagnostics| panic!("{diagnostics}"))
    }
}
