//! Parses the clients and the load balancer of a plan.

use config::ids::TenantId;
use config::reader::{ConfigValue, Diagnostics, Expected};
use config::units::Rate;

use super::{replay, time, time_range};
use crate::history::request::{Protocol, Token};
use crate::history::script::Failure;
use crate::revision;
use crate::revision::expressions::is_word;
use crate::setup::client::{
    ADDRESS_MAX, ClientPlan, Input, RETRY_CREDENTIALS, Replay, ResponsePlan, Spread, is_client_name,
};
use crate::setup::{BalancerPlan, Setup};

const CLIENT_FIELDS: [&str; 18] = [
    "route",
    "tenant",
    "client",
    "rate",
    "at_once",
    "spread",
    "method",
    "token",
    "protocol",
    "tenants",
    "response_time",
    "headers_percent",
    "failures",
    "during",
    "address",
    "replay",
    "inputs",
    "retry_credential",
];
/// Clients send at whole milliseconds, several requests at once if necessary.
const PER_S_MAX: u64 = 10_000;
const AT_ONCE_MAX: u64 = 1_000;
const TENANTS_MAX: u64 = 100_000;

pub(super) fn client(
    entry: &ConfigValue<'_>,
    diagnostics: &mut Diagnostics,
    number: usize,
    setup: &Setup,
) -> Option<ClientPlan> {
    let mut fields = entry.fields(diagnostics, &CLIENT_FIELDS)?;
    let tenant = fields.or(diagnostics, "tenant", ClientPlan::tenant(number), |diagnostics, entry| {
        entry.parse(diagnostics, |text| TenantId::parse(text).map(|id| id.to_string()))
    });
    let client = fields.optional("client").and_then(|entry| entry.parse(diagnostics, client_name));
    let address = fields.optional("address").and_then(|entry| entry.integer(diagnostics, 1..=ADDRESS_MAX));

    let (rate, replay) = match fields.optional("replay") {
        Some(entry) => {
            if let Some(rate) = fields.optional("rate") {
                rate.report_key(diagnostics, "`rate`", "no `rate` beside `replay`");
            }
            let replay = replay::read(&entry, diagnostics);
            (replay.as_ref().map(Replay::rate), replay)
        }
        None => (fields.required(diagnostics, "rate").and_then(|entry| entry.parse(diagnostics, rate)), None),
    };

    // Without a configuration, names cannot be checked. A rejected request needs no route.
    let is_rejected = replay.as_ref().is_some_and(|replay| replay.rejection.is_some());
    let route = |text: &str| match setup.gateway.is_empty() || is_rejected {
        true => Ok(text.to_owned()),
        false => revision::known_route(&setup.gateway, text),
    };
    let route = fields.required(diagnostics, "route").and_then(|entry| entry.parse(diagnostics, route));

    let at_once = fields
        .or(diagnostics, "at_once", 1, |diagnostics, entry| entry.integer(diagnostics, 1..=AT_ONCE_MAX));
    let spread = if setup.load_balancer.is_some() { Spread::Balanced } else { Spread::Turns };
    let spread =
        fields.or(diagnostics, "spread", spread, |diagnostics, entry| entry.parse(diagnostics, str::parse));
    let token = fields
        .or(diagnostics, "token", Token::Good, |diagnostics, entry| entry.word(diagnostics, &Token::WORDS));
    let protocol = fields.or(diagnostics, "protocol", Protocol::Http1, |diagnostics, entry| {
        entry.word(diagnostics, &Protocol::WORDS)
    });
    let tenants = fields
        .or(diagnostics, "tenants", 1, |diagnostics, entry| entry.integer(diagnostics, 1..=TENANTS_MAX));

    let time_ms = fields
        .or(diagnostics, "response_time", (0, 0), |diagnostics, entry| entry.parse(diagnostics, time_range));
    let failures = fields.or(diagnostics, "failures", Vec::new(), |diagnostics, entry| {
        let items = entry.items(diagnostics, Failure::WORDS.len());
        Some(items.iter().filter_map(|item| item.word(diagnostics, &Failure::WORDS)).collect())
    });
    let headers_percent =
        fields.optional("headers_percent").and_then(|entry| entry.integer(diagnostics, 0..=100));
    let responses = ResponsePlan { time_ms, headers_percent, failures };
    let during_ms = fields.optional("during").and_then(|entry| entry.parse(diagnostics, interval));
    let inputs = fields.or(diagnostics, "inputs", Vec::new(), |diagnostics, entry| {
        let items = entry.items(diagnostics, Input::PER_CLIENT_MAX);
        Some(items.iter().filter_map(|item| input(item, diagnostics)).collect())
    });
    let renews_credential = fields.or(diagnostics, "retry_credential", false, |diagnostics, entry| {
        entry.word(diagnostics, &RETRY_CREDENTIALS)
    });

    let method = fields.optional("method");
    let route = route?;
    let model = replay.as_ref().and_then(|replay| replay.model.as_ref());
    let first = revision::first_with(&setup.gateway, &route).map(|(revision, _)| revision);
    let reach = |method: Option<&str>| match first.and_then(|it| it.target_with(&route, method, model)) {
        Some(target) if !is_rejected => target.map(|target| target.method),
        _ => Ok(method.unwrap_or("GET").to_owned()),
    };
    let method = match method {
        Some(entry) => entry.parse(diagnostics, |method| reach(Some(method)))?,
        None => match reach(None) {
            Ok(method) => method,
            Err(wanted) => {
                entry.report(diagnostics, wanted.expected);
                return None;
            }
        },
    };
    if setup.gateway.is_empty() {
        return None;
    }

    let rate = rate?;
    Some(ClientPlan {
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
    })
}

fn input(entry: &ConfigValue<'_>, diagnostics: &mut Diagnostics) -> Option<Input> {
    let mut fields = entry.fields(diagnostics, &["name", "values"])?;
    let name = fields.required(diagnostics, "name").and_then(|entry| entry.parse(diagnostics, input_word));

    let list = fields.required(diagnostics, "values")?;
    let items = list.items(diagnostics, Input::VALUES_MAX);
    if items.is_empty() {
        list.report(diagnostics, "at least one value");
        return None;
    }
    let value = |text: &str| if text.is_empty() { Ok(String::new()) } else { input_word(text) };
    let values = items.iter().filter_map(|item| item.parse(diagnostics, value)).collect();
    Some(Input { name: name?, values })
}

fn input_word(text: &str) -> Result<String, Expected> {
    if is_word(text) {
        Ok(text.to_owned())
    } else {
        Err("1 to 32 lower-case letters, digits, `-` and `.`".into())
    }
}

fn interval(text: &str) -> Result<(u64, u64), Expected> {
    let expected = || Expected::from("a start and a later end, such as `8s to 10s`");
    let (from, until) = text.split_once(" to ").ok_or_else(expected)?;
    let from_ms = time(from.trim())?;
    let until_ms = time(until.trim())?;
    if from_ms < until_ms { Ok((from_ms, until_ms)) } else { Err(expected()) }
}

fn client_name(text: &str) -> Result<String, Expected> {
    if is_client_name(text) {
        Ok(text.to_owned())
    } else {
        Err("1 to 128 bytes without control characters".into())
    }
}

fn rate(text: &str) -> Result<Rate, Expected> {
    let wanted =
        || Expected::from(format!("a rate such as 800/s, 5/min or 1/25ms, at most {PER_S_MAX}/s").as_str());
    let rate = Rate::parse(text).map_err(|_| wanted())?;
    let most = u128::from(PER_S_MAX) * u128::from(rate.per_ns);
    if u128::from(rate.tokens) * 1_000_000_000 <= most { Ok(rate) } else { Err(wanted()) }
}

pub(super) fn load_balancer(entry: &ConfigValue<'_>, diagnostics: &mut Diagnostics) -> Option<BalancerPlan> {
    let mut fields = entry.fields(diagnostics, &["checks", "interval", "fall", "rise", "retries"])?;
    let default = BalancerPlan::default();

    let checks = fields.or(diagnostics, "checks", default.checks, |diagnostics, entry| {
        let paths = BalancerPlan::PATHS.map(|path| (path, path));
        let items = entry.items(diagnostics, paths.len());
        items.iter().map(|item| item.word(diagnostics, &paths).map(str::to_owned)).collect()
    });
    let interval_ms = fields.or(diagnostics, "interval", default.interval_ms, |diagnostics, entry| {
        entry.parse(diagnostics, |text| {
            time(text)
                .ok()
                .filter(|ms| BalancerPlan::INTERVALS_MS.contains(ms))
                .ok_or("a time from 100ms to 5m")
        })
    });
    let mut count = |key, least: u64, default: u64| {
        fields.or(diagnostics, key, default, |diagnostics, entry| {
            entry.integer(diagnostics, least..=BalancerPlan::COUNT_MAX)
        })
    };
    Some(BalancerPlan {
        checks,
        interval_ms,
        fall: count("fall", 1, default.fall),
        rise: count("rise", 1, default.rise),
        retries: count("retries", 0, default.retries),
    })
}
