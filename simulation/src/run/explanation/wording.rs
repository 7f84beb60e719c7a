//! Events and requests as sentences.

use std::collections::BTreeSet;

use api::usage::UsageRow;

use super::key_requests::RequestTrace;
use crate::history::event::{Adjustment, Charge, Event, RequestEnd};
use crate::history::script::{Script, Usage};
use crate::machine::clock::{MS_NS, TrueNs};
use crate::revision::bucket::Bucket;

pub fn time(at: TrueNs) -> String {
    format!("{:.3} s", at as f64 / 1e9)
}

/// `None` for an event that does not affect every key.
pub fn of_cluster(event: &Event) -> Option<String> {
    Some(match event {
        Event::TrafficBegan => "the traffic began; the times of faults count from here".to_owned(),
        Event::FaultBegan(sentence) => format!("fault: {sentence}"),
        Event::Calm => "all faults ended".to_owned(),
        Event::ProcessStarted { host, process: 2.. } => format!("node-{host} restarted"),
        Event::ProcessEnded { host, why, .. } => format!("node-{host} exited: {why}"),
        Event::ProcessKilled { host } => format!("node-{host} was killed or lost power"),
        Event::ProcessPaused { host, paused: true } => format!("node-{host} was paused"),
        Event::ProcessPaused { host, paused: false } => format!("node-{host} resumed"),
        Event::Panicked { host, point, .. } => format!("node-{host} panicked in `{}`", point.name),
        Event::DiskFailed { host } => format!("a disk operation of node-{host} failed"),
        Event::DiskOutage { is_active: true } => "too few disks work for a commit".to_owned(),
        Event::DiskOutage { is_active: false } => "enough disks work for a commit".to_owned(),
        Event::Majority { host, reached: false } => format!("node-{host} reaches no majority"),
        Event::Majority { host, reached: true } => format!("node-{host} reaches a majority"),
        Event::Leads { host, term } => format!("node-{host} leads term {term}"),
        Event::SnapshotInstalled { host, index } => {
            format!("node-{host} installed a snapshot at index {index}")
        }
        Event::RevisionSent { revision } => format!("the operator sent configuration {revision}"),
        Event::RevisionActivated { revision, .. } => format!("configuration {revision} is active"),
        Event::TrialSent { trial, .. } => format!("the operator sent trial {trial}"),
        Event::TrialActivated { trial } => format!("trial {trial} is active"),
        Event::Converged { .. } => "every node is ready".to_owned(),
        _ => return None,
    })
}

/// What the operator did to these keys, or read about them. `None` for any other event.
pub fn of_keys(event: &Event, keys: &BTreeSet<Bucket>) -> Option<String> {
    let has_tenant = |tenant: &str| keys.iter().any(|key| key.tenant() == Some(tenant));
    let has_key = |quota: &str, tenant: Option<&str>| {
        keys.iter().any(|key| key.quota == quota && key.tenant() == tenant)
    };

    Some(match event {
        Event::AdjustmentSent(Adjustment { quota, tenant, grant, .. }) if has_key(quota, Some(tenant)) => {
            match grant {
                Some(amount) => format!("the operator granted {tenant} {amount} of {quota}"),
                None => format!("the operator reset {quota} of {tenant}"),
            }
        }
        Event::TenantChangeSent { tenant, change, .. } if has_tenant(tenant) => {
            format!("the operator changed {tenant}: {change}")
        }
        Event::Revoked { tenant, .. } if has_tenant(tenant) => format!("{tenant} is revoked"),
        Event::UsageRead(row) if has_key(&row.quota, row.key.tenant.as_deref()) => of_row(row),
        _ => return None,
    })
}

fn of_row(row: &UsageRow) -> String {
    let UsageRow { quota, limit, granted, used, overage, lost, .. } = row;
    let start = row.period_start.as_deref().unwrap_or("the start");
    let state = if row.is_final { "final" } else { "not final" };
    format!(
        "usage of {quota} since {start}: used {used} of {limit}, granted {granted}, overage {overage}, \
         lost {lost}, {state}"
    )
}

pub fn outcome(trace: &RequestTrace<'_>) -> String {
    let response = match trace.end.map(|(_, end)| end) {
        Some(RequestEnd::Responded { status, why, .. }) => format!("{status} {why}").trim_end().to_owned(),
        Some(RequestEnd::ConnectionFailed { .. }) => "a failed connection".to_owned(),
        Some(RequestEnd::TimedOut) => "a timeout".to_owned(),
        None => "no response yet".to_owned(),
    };
    format!("{response} from node-{}", trace.request.node)
}

pub fn of_request(trace: &RequestTrace<'_>) -> String {
    let request = trace.request;
    let mut line =
        format!("request {} of {} on route {}", request.number, request.tenant, request.route.route);
    line += &format!(" got {}", outcome(trace));
    if let Some((ended, _)) = trace.end {
        line += &format!(" after {} ms", (ended - trace.sent) / MS_NS);
    }

    let mut parts = vec![line];
    parts.extend(trace.charges.iter().map(of_charge));
    parts.extend(trace.script.into_iter().flat_map(of_script));
    parts.join("; ")
}

fn of_charge(charge: &Charge) -> String {
    let source = if charge.shared {
        "a local share"
    } else if charge.allowed {
        "a draw or a rate share"
    } else {
        "a lease"
    };
    format!("paid {} of {} from {source}", charge.cost, charge.quota)
}

/// The true costs of a request, and how it was meant to fail.
fn of_script(script: &Script) -> Vec<String> {
    let mut parts = Vec::from_iter(script.cost_headers.iter().map(|(name, cost)| format!("{name}: {cost}")));
    match &script.usage {
        Some(Usage::AtPointer { cost, .. }) => parts.push(format!("costs {cost}")),
        Some(Usage::Model(call)) => parts.push(format!(
            "{} input and {} output tokens of {}",
            call.input_tokens, call.output_tokens, call.model
        )),
        None => {}
    }
    parts.extend(script.failure.map(|failure| format!("planned failure: {}", failure.word())));
    parts
}
