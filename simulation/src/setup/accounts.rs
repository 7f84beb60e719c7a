//! The workload with accounts. A seed selects a few of its parts, each with its own routes and clients.
//!
//! ```text
//! small, large   a calendar quota that a client exhausts; only the large one has base draws and spare leases
//! short          a quota per minute or hour with large draws, and a fixed window by address
//! infrequent     many tenants with a few requests each
//! hierarchy      the clients of a tenant have their own budgets within the tenant's
//! shadow         a calendar quota, a concurrency limit and a rate limit in shadow mode
//! slots          a concurrency limit with slow responses
//! late           a budget and a token bucket that a response header settles
//! deadlines      a fixed and a late cost, for clients whose own deadlines often expire
//! strangers      a rate limit that all customers share, and a flood without valid tokens
//! metered        a money budget, tokens per minute and a concurrency limit in front of a language model
//! ```

use std::fmt::Write as _;

use config::meter::Api;
use jiff::{SignedDuration, Timestamp};

use super::Setup;
use super::client::{ClientPlan, ResponsePlan, Spread, every};
use crate::history::request::{Protocol, Token};
use crate::history::script::Failure;
use crate::machine::random::Random;
use crate::revision::Revision;

const REVISIONS: usize = 4;
const PARTS_MIN: u64 = 3;
const PARTS_MAX: u64 = 4;

/// An instant at which a period starts.
struct Boundary {
    period: &'static str,
    time_zone: Option<&'static str>,
    billing_anchor: Option<&'static str>,
    at: &'static str,
}

const fn in_utc(period: &'static str, at: &'static str) -> Boundary {
    Boundary { period, time_zone: None, billing_anchor: None, at }
}

const fn in_zone(period: &'static str, time_zone: &'static str, at: &'static str) -> Boundary {
    Boundary { time_zone: Some(time_zone), ..in_utc(period, at) }
}

const BOUNDARIES: [Boundary; 14] = [
    in_utc("minute", "2026-01-01T00:01:00Z"),
    in_utc("minute", "2026-10-25T01:00:00Z"),
    in_utc("hour", "2026-03-29T01:00:00Z"),
    in_utc("month", "2027-01-01T00:00:00Z"),
    // Prepaid credit does not start over.
    in_utc("never", "2027-01-01T00:00:00Z"),
    // The ends of a day of 23 hours, of one of 25 hours, and of a week and a month with such a day.
    in_zone("day", "Europe/Berlin", "2026-03-30T00:00:00+02:00"),
    in_zone("day", "America/New_York", "2026-11-02T00:00:00-05:00"),
    in_zone("week", "Australia/Lord_Howe", "2026-10-05T00:00:00+11:00"),
    in_zone("month", "Europe/Berlin", "2026-04-01T00:00:00+02:00"),
    // This day has no midnight, and the other one has two.
    in_zone("day", "America/Santiago", "2026-09-06T01:00:00-03:00"),
    in_zone("day", "America/Havana", "2027-11-07T00:00:00-04:00"),
    // No period starts at the second midnight.
    in_zone("day", "America/Havana", "2027-11-07T00:00:00-05:00"),
    Boundary { billing_anchor: Some("2026-01-31"), ..in_utc("month", "2026-02-28T00:00:00Z") },
    Boundary {
        billing_anchor: Some("2025-12-30"),
        ..in_zone("month", "Europe/Berlin", "2026-03-30T00:00:00+02:00")
    },
];

/// Adds gateway configurations, clients and a start time to the machines of a seed.
pub fn draw(seed: u64, machines: Setup) -> Setup {
    generate(seed, machines, false)
}

/// Like [`draw`], always with the part `metered`, whose model has fallbacks.
pub fn draw_with_fallbacks(seed: u64, machines: Setup) -> Setup {
    generate(seed, machines, true)
}

fn generate(seed: u64, machines: Setup, has_fallbacks: bool) -> Setup {
    let mut random = Random::new(seed, "accounts");
    let boundary = random.pick(&BOUNDARIES);
    let zone = boundary.time_zone.map_or_default(|zone| format!(", time_zone: {zone}"));
    let lead = SignedDuration::from_secs(i64::try_from(random.within(7..=24)).expect("a small number"));
    let start = boundary.at.parse::<Timestamp>().expect("a valid timestamp") - lead;

    let mut parts: [fn(&mut Generator); 8] = [
        Generator::small,
        Generator::large,
        Generator::infrequent,
        Generator::hierarchy,
        Generator::shadow,
        Generator::slots,
        Generator::late,
        Generator::metered,
    ];
    if has_fallbacks {
        // `metered` comes first, so that it is always selected.
        parts.rotate_right(1);
        random.shuffle(&mut parts[1..]);
    } else {
        random.shuffle(&mut parts);
    }
    let count = usize::try_from(random.within(PARTS_MIN..=PARTS_MAX)).expect("a small number");

    let period = format!("period: {}{zone}", boundary.period);
    let mut generator = Generator {
        random,
        nodes: machines.nodes,
        period,
        document: Document { has_fallbacks, ..Document::default() },
    };
    for add_part in &parts[..count] {
        add_part(&mut generator);
    }
    if Random::new(seed, "short periods").one_in(3) {
        generator.short();
    }
    if Random::new(seed, "deadlines").one_in(3) {
        generator.deadlines();
    }
    if Random::new(seed, "strangers").one_in(4) {
        generator.strangers();
    }

    let Generator { document, mut random, .. } = generator;
    let gateway = (0..REVISIONS).map(|_| document.revision(boundary.billing_anchor, &mut random)).collect();
    Setup { start, gateway, clients: document.clients, ..machines }
}

/// The tenant of most clients. Its plan changes from revision to revision.
const TENANT: &str = "acme";

/// The plan `free` does not include `premium`. The last fallback is served by the route's upstream.
const FALLBACKS: &str = "
  main-*: {upstream: first, provider_model: real-*, fallbacks: [premium, small], max_input_tokens: 8000, \
      max_output_tokens: 1000,
    per_million: {input: 50, output: 200}}
  premium: {upstream: second, max_input_tokens: 8000, max_output_tokens: 1000, \
      per_million: {input: 300, output: 1100}}";

#[derive(Default)]
struct Document {
    has_fallbacks: bool,
    quotas: String,
    /// The limits that the plans `free` and `gold` override.
    plans: [Vec<String>; 2],
    /// Each route's name and upstream, and its other settings.
    routes: Vec<(&'static str, &'static str, String)>,
    clients: Vec<ClientPlan>,
}

impl Document {
    fn revision(&self, billing_anchor: Option<&str>, random: &mut Random) -> Revision {
        let [free, gold] = self.plans.each_ref().map(|limits| limits.join(", "));
        let plan = *random.pick(&["free", "standard", "standard", "gold"]);
        let anchor = billing_anchor.map_or_default(|date| format!(", billing_anchor: \"{date}\""));

        let (models, listed) =
            if self.has_fallbacks { (FALLBACKS, ", models: [main-*, small]") } else { ("", "") };
        let sections = format!(
            "quotas:\n{}plans:
  free: {{limits: {{{free}}}{listed}}}
  standard: {{limits: {{}}}}
  gold: {{limits: {{{gold}}}}}
tenants:
  {TENANT}: {{plan: {plan}{anchor}}}
models:{models}
  small: {{max_input_tokens: 8000, max_output_tokens: 1000, \
      per_million: {{input: 150, cache_read: 75, output: 600}}}}
",
            self.quotas
        );

        let timeouts = "response_timeout: 4s, body_idle_timeout: 4s, connect_timeout: 1s";
        let mut text = format!(
            "upstreams:
  first: {{endpoints: [\"http://first.example\", \"http://another.example\"], {timeouts}}}
  second: {{endpoints: [\"http://second.example\"], protocol: http2, {timeouts}}}
  third: {{endpoints: [\"http://third.example\"], {timeouts}}}
issuers:
  dev: {{issuer: quorumgate-dev, audiences: [quorumgate], \
      keys: [{{kid: dev, algorithm: HS256, secret: {{file: dev.secret}}}}]}}
{sections}routes:
"
        );

        for (name, upstream, settings) in &self.routes {
            let access = "access: {issuers: [dev]}";
            writeln!(
                text,
                "  - {{name: {name}, match: {{path: /{name}}}, upstream: {upstream}, {access}, {settings}}}"
            )
            .expect("into a String");
        }

        Revision::parse("generated gateway document", &text)
            .unwrap_or_else(|diagnostics| panic!("{diagnostics}"))
    }
}

struct Generator {
    random: Random,
    nodes: u8,
    /// The settings of every calendar quota's period.
    period: String,
    document: Document,
}

impl Generator {
    fn small(&mut self) {
        let limit = *self.random.pick(&[0, 1, 7, 50, 90]);
        self.tenant_budget("small", "requests", limit);
        self.document.routes.push(("small", "first", "quotas: [small]".to_owned()));
        self.client("small", &[80, 160, 400]);
    }

    /// A limit of 100 for each node is the smallest that has base draws.
    fn large(&mut self) {
        let limit = 100 * (u64::from(self.nodes) + *self.random.pick(&[0, 1, 3]));
        self.tenant_budget("large", "requests", limit);
        let refund_on = *self.random.pick(&["", ", refund_on: []"]);
        self.document.routes.push(("large", "first", format!("quotas: [large]{refund_on}")));
        self.client("large", &[15, 25]).at_once = *self.random.pick(&[1, 6, 20]);
    }

    fn short(&mut self) {
        let period = *self.random.pick(&["minute", "hour"]);
        let limit = *self.random.pick(&[20, 60, 100]);
        self.quota("short", &format!("key: tenant, limit: {limit}, period: {period}"));
        // One unit less has a smaller draw.
        self.document.plans[0].push(format!("short: {}", limit - 1));
        self.document.routes.push(("short", "first", "quotas: [short]".to_owned()));
        self.client("short", &[100, 300]).at_once = *self.random.pick(&[1, 6]);

        let limit = *self.random.pick(&[10, 60]);
        self.quota("window", &format!("key: address, limit: {limit}, period: {period}"));
        self.document.routes.push(("window", "first", "quotas: [window]".to_owned()));
        self.client("window", &[150, 400]);
    }

    fn infrequent(&mut self) {
        let limit = *self.random.pick(&["3", "1000", "10000", "unlimited"]);
        self.calendar_quota("calls", &format!("key: tenant, limit: {limit}"));
        self.document.routes.push(("calls", "first", "quotas: [calls]".to_owned()));
        let client = self.client("calls", &[40, 80]);
        client.tenant = "customer".to_owned();
        client.tenants = 61;
    }

    fn hierarchy(&mut self) {
        self.tenant_budget("organisation", "requests", 120);
        self.calendar_quota("team", "key: [tenant, client], limit: 75");
        self.quota("burst", "key: tenant, limit: 10/s");
        let quotas = "quotas: [organisation, team, burst]";
        self.document.routes.push(("teams", "first", quotas.to_owned()));
        for team in ["team-1", "team-2"] {
            self.client("teams", &[100, 200]).client = Some(team.to_owned());
        }
    }

    fn shadow(&mut self) {
        self.calendar_quota("soft", "key: tenant, limit: 40, mode: shadow");
        self.quota("soft-slots", "key: tenant, concurrent: 2, mode: shadow");
        self.quota("soft-rate", "key: tenant, limit: 3/s, mode: shadow");
        self.document.routes.push(("shadow", "first", "quotas: [soft, soft-slots, soft-rate]".to_owned()));
        self.client("shadow", &[100, 200]).responses.time_ms = (0, 1_000);
    }

    fn slots(&mut self) {
        let slots = *self.random.pick(&[1, 3, 6]);
        self.quota("parallel", &format!("key: tenant, concurrent: {slots}"));
        let upstream = *self.random.pick(&["second", "third"]);
        self.document.routes.push(("slow", upstream, "quotas: [parallel]".to_owned()));
        let time_ms = *self.random.pick(&[(0, 200), (200, 2_000), (2_000, 9_000)]);
        let failures = vec![Failure::Disconnect, Failure::Disconnect, Failure::Truncated];
        self.failing_client("slow", ResponsePlan { headers_percent: None, time_ms, failures });
    }

    fn late(&mut self) {
        let limit = *self.random.pick(&[2_000, 6_000, 1_000_000]);
        self.tenant_budget("credits", "requests", limit);
        self.quota("credit-rate", "key: tenant, limit: {rate: 250/s, burst: 800}");
        let charge =
            |quota| format!("{{quota: {quota}, cost: {{reserve: 100, settle: {{header: x-cost}}}}}}");
        let [credits, rate] = ["credits", "credit-rate"].map(charge);
        let quotas = self.random.pick(&[format!("{credits}, {rate}"), credits, rate]).clone();
        self.late_route("export", format!("quotas: [{quotas}]"));
    }

    fn deadlines(&mut self) {
        let limit = *self.random.pick(&[10, 60, 1_000]);
        self.tenant_budget("messages", "requests", limit);
        self.tenant_budget("rows", "requests", 100 * limit);

        let late = "{quota: rows, cost: {reserve: 100, settle: {header: x-cost}}}";
        for (route, charge) in [("sms", "messages"), ("report", late)] {
            let upstream = *self.random.pick(&["first", "second", "third"]);
            let on_disconnect = *self.random.pick(&["finish", "finish", "cancel"]);
            let settings = format!("quotas: [{charge}], on_disconnect: {on_disconnect}");
            self.document.routes.push((route, upstream, settings));

            let time_ms = *self.random.pick(&[(20, 200), (300, 2_000)]);
            let failures = [vec![Failure::Deadline; 5], vec![Failure::Disconnect]].concat();
            self.client(route, &[200, 700]).responses =
                ResponsePlan { headers_percent: Some(100), time_ms, failures };
        }
    }

    fn strangers(&mut self) {
        let key = *self.random.pick(&["all", "route"]);
        self.quota("common", &format!("key: {key}, limit: 10/s"));
        self.quota("flood", "key: address, limit: 15/s");
        self.document.routes.push(("common", "first", "quotas: [flood, common]".to_owned()));
        self.client("common", &[400, 1_000]);

        let token = *self.random.pick(&[Token::None, Token::Forged]);
        let stranger = self.client("common", &[50]);
        stranger.tenant = "stranger".to_owned();
        stranger.token = token;
    }

    fn metered(&mut self) {
        let limit = *self.random.pick(&[10, 40, 2_000]);
        self.tenant_budget("spend", "USD", limit);
        self.quota("tpm", "key: tenant, unit: tokens, limit: {rate: 3000/s, burst: 15000}");
        self.quota("streams", "key: tenant, concurrent: 8");
        let quotas = *self.random.pick(&["spend", "spend, tpm", "spend, tpm, streams"]);
        let (api, _) = *self.random.pick(&Api::WORDS);
        self.late_route("llm", format!("meter: {{api: {api}}}, quotas: [{quotas}]"));
    }

    /// A route whose responses are slow and fail in every way, and its client.
    fn late_route(&mut self, name: &'static str, settings: String) {
        let on_disconnect = *self.random.pick(&["finish", "finish", "cancel"]);
        let upstream = *self.random.pick(&["second", "third"]);
        self.document.routes.push((name, upstream, format!("{settings}, on_disconnect: {on_disconnect}")));
        let time_ms = *self.random.pick(&[(0, 300), (200, 2_000), (1_000, 6_000)]);
        let failures = Failure::WORDS.map(|(_, failure)| failure).to_vec();
        self.failing_client(name, ResponsePlan { headers_percent: None, time_ms, failures });
    }

    fn quota(&mut self, name: &str, settings: &str) {
        writeln!(self.document.quotas, "  {name}: {{{settings}}}").expect("into a String");
    }

    fn calendar_quota(&mut self, name: &str, settings: &str) {
        self.quota(name, &format!("{settings}, {}", self.period));
    }

    /// A calendar quota whose limit depends on the tenant's plan.
    fn tenant_budget(&mut self, name: &str, unit: &str, limit: u64) {
        let on_crash = if self.random.one_in(8) { "forgive" } else { "deduct" };
        self.calendar_quota(
            name,
            &format!("key: tenant, unit: {unit}, limit: {limit}, on_crash: {on_crash}"),
        );
        let gold =
            if self.random.one_in(4) { "unlimited".to_owned() } else { (limit * 3 / 2 + 1).to_string() };
        self.document.plans[0].push(format!("{name}: {}", limit / 2));
        self.document.plans[1].push(format!("{name}: {gold}"));
    }

    fn client(&mut self, route: &str, every_ms: &[u64]) -> &mut ClientPlan {
        let node = u8::try_from(self.random.within(1..=u64::from(self.nodes))).expect("a node's number");
        let spreads =
            [Spread::Turns, Spread::Turns, Spread::Skewed, Spread::HopsEachMs(700), Spread::One(node)];
        self.document.clients.push(ClientPlan {
            route: route.to_owned(),
            tenant: TENANT.to_owned(),
            client: None,
            rate: every(*self.random.pick(every_ms)),
            at_once: 1,
            spread: *self.random.pick(&spreads),
            method: "GET".to_owned(),
            token: Token::Good,
            protocol: *self.random.pick(&[Protocol::Http1, Protocol::Http2]),
            tenants: 1,
            responses: ResponsePlan::default(),
            during_ms: None,
            address: None,
            replay: None,
            inputs: Vec::new(),
            renews_credential: false,
        });
        self.document.clients.last_mut().expect("it was pushed just now")
    }

    fn failing_client(&mut self, route: &str, responses: ResponsePlan) {
        let at_once = *self.random.pick(&[1, 1, 10]);
        let client = self.client(route, &[100, 200, 400]);
        client.method = "POST".to_owned();
        client.at_once = at_once;
        client.responses = responses;
    }
}
