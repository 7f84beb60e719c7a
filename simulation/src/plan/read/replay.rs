//! Parses the `replay` of a client.

use config::meter::Api;
use config::reader::{ConfigValue, Diagnostics, Expected};

use super::{FOR_MS_MAX, time};
use crate::history::request::RequestedModel;
use crate::setup::client::{KnownRejection, Replay, ResponseTime};

const FIELDS: [&str; 6] = ["every", "at_ms", "response_ms", "model", "api", "rejected"];

pub(super) fn read(entry: &ConfigValue<'_>, diagnostics: &mut Diagnostics) -> Option<Replay> {
    let mut fields = entry.fields(diagnostics, &FIELDS)?;
    let every_ms = fields.required(diagnostics, "every")?.parse(diagnostics, time)?;

    // Strings, because lists would exceed the limits of a YAML file.
    let at_ms = fields.required(diagnostics, "at_ms")?.parse(diagnostics, |text| arrivals(text, every_ms))?;
    let response_times = fields.or(diagnostics, "response_ms", Vec::new(), |diagnostics, entry| {
        entry.parse(diagnostics, |text| response_times(text, at_ms.len()))
    });

    let model = match (fields.optional("model"), fields.optional("api")) {
        (Some(name), Some(api)) => Some(RequestedModel {
            name: name.parse(diagnostics, |text| Ok::<_, Expected>(text.to_owned()))?,
            api: api.word(diagnostics, &Api::WORDS)?,
        }),
        (None, None) => None,
        _ => {
            entry.report(diagnostics, "both `model` and `api`, or neither");
            return None;
        }
    };
    let rejection = fields.optional("rejected").and_then(|entry| entry.parse(diagnostics, rejection));
    Some(Replay { every_ms, at_ms, response_times, model, rejection })
}

fn arrivals(text: &str, every_ms: u64) -> Result<Vec<u64>, &'static str> {
    let times: Option<Vec<u64>> = text.split_whitespace().map(|ms| ms.parse().ok()).collect();
    times
        .filter(|times| times.is_sorted() && times.last().is_some_and(|last| *last < every_ms))
        .ok_or("rising milliseconds below `every`, such as \"0 20 950\"")
}

fn response_times(text: &str, count: usize) -> Result<Vec<ResponseTime>, &'static str> {
    let parse = |pair: &str| {
        let (headers, total) = pair.split_once('/')?;
        let time = ResponseTime { headers_ms: headers.parse().ok()?, total_ms: total.parse().ok()? };
        (time.headers_ms..=FOR_MS_MAX).contains(&time.total_ms).then_some(time)
    };
    let times: Option<Vec<ResponseTime>> = text.split_whitespace().map(parse).collect();
    times
        .filter(|times| times.len() == count)
        .ok_or("for each request, the milliseconds until the headers and the end, such as \"5/5 80/900\"")
}

fn rejection(text: &str) -> Result<KnownRejection, &'static str> {
    let (status, problem) = text.split_once(' ').unwrap_or((text, ""));
    match status.parse::<u16>() {
        Ok(status @ 400..=599) => Ok(KnownRejection { status, problem: problem.to_owned() }),
        _ => Err("an error status and its problem type, such as \"403 address-denied\""),
    }
}
