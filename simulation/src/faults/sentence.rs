//! The syntax of faults, such as `at 31.250s power-cut holder, torn, for 3s`. Parsing and printing
//! round-trip; commas are optional.

use std::fmt;
use std::ops::RangeInclusive;
use std::str::FromStr;

use config::ids::{PlanName, QuotaName, TenantId};
use config::period::BillingAnchor;
use config::reader::{Expected, nearest};
use config::units::{parse_size, show_size};
use state::members::NON_VOTERS_MAX;

use crate::faults::kind::{
    CaFault, Fault, FaultKind, MOMENTARY, NAMES, NonVoterFault, ProviderFault, TenantChange, Unsynced,
    UpstreamFault, WhichNode, current_name,
};
use crate::machine::addresses::{NODES_MAX, node};
use crate::plan::duration;

const UNSYNCED: [(&str, Unsynced); 3] =
    [("lost", Unsynced::Lost), ("kept", Unsynced::Kept), ("torn", Unsynced::Torn)];

const UPSTREAM_FAULTS: [(&str, UpstreamFault); 13] = [
    ("refuses", UpstreamFault::Refuses),
    ("resets", UpstreamFault::Resets),
    ("hangs", UpstreamFault::Hangs),
    ("crawls", UpstreamFault::Crawls),
    ("trickles", UpstreamFault::Trickles),
    ("garbage", UpstreamFault::Garbage),
    ("fails", UpstreamFault::Fails),
    ("wavers", UpstreamFault::Wavers),
    ("closes", UpstreamFault::Closes),
    ("truncates", UpstreamFault::Truncates),
    ("doubles", UpstreamFault::Doubles),
    ("interim", UpstreamFault::Interim),
    ("switches", UpstreamFault::Switches),
];

const PROVIDER_FAULTS: [(&str, ProviderFault); 5] = [
    ("refuses", ProviderFault::Refuses),
    ("hangs", ProviderFault::Hangs),
    ("fails", ProviderFault::Fails),
    ("garbage", ProviderFault::Garbage),
    ("forgets", ProviderFault::Forgets),
];

pub(super) const CA_FAULTS: [(&str, CaFault); 6] = [
    ("fails", CaFault::Fails),
    ("limits", CaFault::Limits),
    ("rejects", CaFault::Rejects),
    ("resets", CaFault::Resets),
    ("crawls", CaFault::Crawls),
    ("deactivates", CaFault::Deactivates),
];

const IS_ADDED: [(&str, bool); 2] = [("added", true), ("removed", false)];

const NON_VOTER_FAULTS: [(&str, NonVoterFault); 4] = [
    ("killed", NonVoterFault::Killed),
    ("lost", NonVoterFault::Lost),
    ("paused", NonVoterFault::Paused),
    ("isolated", NonVoterFault::Isolated),
];

/// A longer trial could outlast the run.
const TRIAL_MS: RangeInclusive<u64> = 1_000..=10_000;

/// In whole units. The largest still fits if the unit is a currency.
const GRANT: RangeInclusive<u64> = 1..=1_000_000_000;

/// A drift of 50% in either direction.
const PPM_MAX: i64 = 500_000;

/// The words between a kind's name and its duration.
pub(super) fn usage(name: &str) -> &'static str {
    match name {
        "power-cut" => "NODE, lost|kept|torn,",
        "cut-commit" => "NODE after COUNT operations, lost|kept|torn,",
        "cut-join" => "after COUNT operations, lost|kept|torn",
        "all-power" => "lost|kept|torn",
        "part" | "black-hole" | "reset" => "node-N node-N",
        "slow" => "node-N node-N by TIME",
        "narrow" => "node-N node-N to SIZE/s",
        "packet-loss" => "node-N node-N of COUNT%",
        "disk-error" => "NODE after COUNT operations",
        "slow-disk" | "slow-snapshot" => "NODE by TIME",
        "clock-rate" | "clock-runaway" => "NODE by +/-COUNTppm",
        "wall-jump" => "NODE by +/-TIME",
        "upstream" => {
            "NAME refuses|resets|hangs|crawls|slow by TIME|trickles|garbage|fails|fails COUNT%|wavers|\
             closes|truncates|doubles|interim|switches"
        }
        "hot-key" | "key-flood" | "hang-ups" | "long-bodies" | "slowloris" | "non-member" | "revoke" => {
            "every TIME"
        }
        "crash-loop" => "NODE COUNT times within TIME, lost|kept|torn,",
        "trial" | "canary" => "of TIME (1s to 10s)",
        "quota-grant" => "QUOTA TENANT COUNT",
        "quota-reset" | "quota-void" => "QUOTA TENANT",
        "tenant" => {
            "TENANT plan PLAN|schedule PLAN|unschedule|limit QUOTA COUNT|anchor DATE|close-period|subscribe PLAN|suspend|resume"
        }
        "scale" => "to COUNT (0 to 25)",
        "non-voters" => "COUNT killed|lost|paused|isolated",
        "ca" => "fails|limits|rejects|resets|crawls|deactivates",
        "certificate" => "NUMBER added|removed",
        "provider" => "refuses|hangs|fails|garbage|forgets",
        "rolling-restart" | "new-key" | "revision" | "rollout" | "join" => "",
        _ => "NODE",
    }
}

/// The syntax of a kind, with placeholders in upper case.
fn pattern(name: &str) -> String {
    let lasts = if MOMENTARY.contains(&name) { "" } else { "for TIME" };
    let parts = ["at TIME", name, usage(name), lasts].into_iter().filter(|part| !part.is_empty());
    parts.collect::<Vec<_>>().join(" ")
}

/// The syntax of all kinds, and the meaning of the placeholders.
pub fn manual() -> String {
    let lines: Vec<String> = NAMES.iter().map(|name| format!("  {}", pattern(name))).collect();
    format!("Faults in a plan:\n{}\n{}", lines.join("\n"), meanings())
}

fn meanings() -> String {
    format!(
        "NODE is leader, follower, holder (the node that admitted a request most recently), or node-1 to node-{NODES_MAX} (replaced by \
         another node if it has left); several may follow each other, as for a zone; TIME is {}",
        duration::RULE
    )
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "at {} {}", duration::show(self.at_ms), self.kind.name())?;
        match &self.kind {
            FaultKind::RollingRestart
            | FaultKind::Rollout
            | FaultKind::NewKey
            | FaultKind::Revision
            | FaultKind::Join => {}
            FaultKind::Trial { within_ms } | FaultKind::Canary { within_ms } => {
                write!(f, " of {}", duration::show(*within_ms))?;
            }
            FaultKind::Ca { fault } => write!(f, " {}", word(&CA_FAULTS, *fault))?,
            FaultKind::Certificate { number, is_added } => {
                write!(f, " {number} {}", word(&IS_ADDED, *is_added))?
            }
            FaultKind::Provider { fault } => write!(f, " {}", word(&PROVIDER_FAULTS, *fault))?,
            FaultKind::QuotaGrant { quota, tenant, amount } => write!(f, " {quota} {tenant} {amount}")?,
            FaultKind::QuotaReset { quota, tenant } | FaultKind::QuotaVoid { quota, tenant } => {
                write!(f, " {quota} {tenant}")?
            }
            FaultKind::Tenant { tenant, change } => write!(f, " {tenant} {change}")?,
            FaultKind::Scale { count } => write!(f, " to {count}")?,
            FaultKind::NonVoters { count, fault } => {
                write!(f, " {count} {}", word(&NON_VOTER_FAULTS, *fault))?
            }
            FaultKind::Kill { node }
            | FaultKind::Stop { node }
            | FaultKind::Pause { node }
            | FaultKind::Isolate { node }
            | FaultKind::Deaf { node }
            | FaultKind::Mute { node }
            | FaultKind::ClientsCutOff { node }
            | FaultKind::DiskFull { node }
            | FaultKind::DiskHang { node }
            | FaultKind::NoSecret { node }
            | FaultKind::Leave { node }
            | FaultKind::Replace { node }
            | FaultKind::Upgrade { node }
            | FaultKind::AccountPanic { node }
            | FaultKind::Revert { node }
            | FaultKind::Clone { node }
            | FaultKind::EmptyClone { node }
            | FaultKind::WrongAddress { node }
            | FaultKind::Wipe { node } => write!(f, " {node}")?,
            FaultKind::PowerCut { node, unsynced } => write!(f, " {node}, {},", word(&UNSYNCED, *unsynced))?,
            FaultKind::CutCommit { node, after_ops, unsynced } => {
                write!(f, " {node} after {after_ops} operations, {},", word(&UNSYNCED, *unsynced))?;
            }
            FaultKind::CutJoin { after_ops, unsynced } => {
                write!(f, " after {after_ops} operations, {}", word(&UNSYNCED, *unsynced))?;
            }
            FaultKind::AllPower { unsynced } => write!(f, ", {},", word(&UNSYNCED, *unsynced))?,
            FaultKind::Part { one, other }
            | FaultKind::BlackHole { one, other }
            | FaultKind::Reset { one, other } => {
                write!(f, " node-{one} node-{other}")?;
            }
            FaultKind::Slow { one, other, by_ms } => {
                write!(f, " node-{one} node-{other} by {}", duration::show(*by_ms))?;
            }
            FaultKind::PacketLoss { one, other, percent } => {
                write!(f, " node-{one} node-{other} of {percent}%")?;
            }
            FaultKind::Narrow { one, other, bytes_per_s } => {
                write!(f, " node-{one} node-{other} to {}/s", show_size(*bytes_per_s))?;
            }
            FaultKind::DiskError { node, after_ops } => write!(f, " {node} after {after_ops} operations")?,
            FaultKind::SlowDisk { node, by_ms } | FaultKind::SlowSnapshot { node, by_ms } => {
                write!(f, " {node} by {}", duration::show(*by_ms))?
            }
            FaultKind::ClockRate { node, ppm } | FaultKind::ClockRunaway { node, ppm } => {
                write!(f, " {node} by {ppm:+}ppm")?
            }
            FaultKind::WallJump { node, by_ms } => {
                let sign = if *by_ms < 0 { '-' } else { '+' };
                write!(f, " {node} by {sign}{}", duration::show(by_ms.unsigned_abs()))?;
            }
            FaultKind::Upstream { name, endpoint, fault } => {
                let endpoint = endpoint.map(|number| format!("/{number}")).unwrap_or_default();
                write!(f, " {name}{endpoint} {fault}")?;
            }
            FaultKind::CrashLoop { node, times, within_ms, unsynced } => {
                let within = duration::show(*within_ms);
                let unsynced = word(&UNSYNCED, *unsynced);
                write!(f, " {node} {times} times within {within}, {unsynced},")?;
            }
            FaultKind::HotKey { every_ms }
            | FaultKind::KeyFlood { every_ms }
            | FaultKind::HangUps { every_ms }
            | FaultKind::LongBodies { every_ms }
            | FaultKind::Slowloris { every_ms }
            | FaultKind::Revoke { every_ms }
            | FaultKind::NonMember { every_ms } => {
                write!(f, " every {}", duration::show(*every_ms))?;
            }
        }
        if self.kind.is_momentary() { Ok(()) } else { write!(f, " for {}", duration::show(self.for_ms)) }
    }
}

impl fmt::Display for WhichNode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Node(number) => write!(f, "node-{number}"),
            Self::Leader => f.write_str("leader"),
            Self::Holder => f.write_str("holder"),
            Self::Follower => f.write_str("follower"),
        }
    }
}

impl fmt::Display for UpstreamFault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match *self {
            Self::Slow { by_ms } => write!(f, "slow by {}", duration::show(by_ms)),
            Self::FailsSome { percent } => write!(f, "fails {percent}%"),
            other => f.write_str(word(&UPSTREAM_FAULTS, other)),
        }
    }
}

impl fmt::Display for TenantChange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Plan(plan) => write!(f, "plan {plan}"),
            Self::Schedule(plan) => write!(f, "schedule {plan}"),
            Self::ClosePeriod(None) => f.write_str("close-period"),
            Self::ClosePeriod(Some(plan)) => write!(f, "subscribe {plan}"),
            Self::Unschedule => f.write_str("unschedule"),
            Self::Limit(quota, amount) => write!(f, "limit {quota} {amount}"),
            Self::Anchor(anchor) => write!(f, "anchor {anchor}"),
            Self::Suspend => f.write_str("suspend"),
            Self::Resume => f.write_str("resume"),
        }
    }
}

impl FromStr for Fault {
    type Err = Expected;

    fn from_str(text: &str) -> Result<Self, Expected> {
        let mut words = Words(text.split([' ', '\t', '\n', ',']).filter(|word| !word.is_empty()).collect());
        words.0.reverse();
        let at_ms = words.after("at", Words::time).ok_or_else(|| Expected {
            expected: "`at TIME KIND …`, such as `at 10s isolate leader for 5s`".to_owned(),
            help: Some(format!("KIND is one of {}; TIME is {}", NAMES.join(", "), duration::RULE)),
        })?;
        let name = current_name(words.next().unwrap_or_default());
        if !NAMES.contains(&name) {
            return Err(Expected {
                expected: format!("after `at TIME` one of {}", NAMES.join(", ")),
                help: nearest(name, NAMES),
            });
        }
        let mut read = || {
            let kind = words.kind(name)?;
            let for_ms = if kind.is_momentary() { 0 } else { words.after("for", Words::time)? };
            words.0.is_empty().then_some(Self { at_ms, for_ms, kind })
        };
        read().ok_or_else(|| Expected { expected: format!("`{}`", pattern(name)), help: Some(meanings()) })
    }
}

/// The remaining words, in reverse order.
struct Words<'a>(Vec<&'a str>);

impl<'a> Words<'a> {
    fn next(&mut self) -> Option<&'a str> {
        self.0.pop()
    }

    /// Consumes the keyword `before`, and then calls `read`.
    fn after<T>(&mut self, before: &str, read: impl FnOnce(&mut Self) -> Option<T>) -> Option<T> {
        if self.next()? == before { read(self) } else { None }
    }

    fn time(&mut self) -> Option<u64> {
        duration::parse(self.next()?).ok()
    }

    fn which_node(&mut self) -> Option<WhichNode> {
        Some(match self.next()? {
            "leader" => WhichNode::Leader,
            "holder" => WhichNode::Holder,
            "follower" => WhichNode::Follower,
            other => WhichNode::Node(node(other)?),
        })
    }

    fn node(&mut self) -> Option<u8> {
        node(self.next()?)
    }

    fn operations(&mut self) -> Option<u64> {
        let count = self.after("after", |words| words.next()?.parse().ok())?;
        (self.next()? == "operations").then_some(count)
    }

    fn ppm(&mut self) -> Option<i64> {
        let ppm = self.after("by", Self::next)?.strip_suffix("ppm")?.parse().ok()?;
        (-PPM_MAX..=PPM_MAX).contains(&ppm).then_some(ppm)
    }

    fn trial(&mut self) -> Option<u64> {
        self.after("of", Self::time).filter(|ms| TRIAL_MS.contains(ms))
    }

    fn non_voters(&mut self) -> Option<u8> {
        self.next()?.parse().ok().filter(|count| usize::from(*count) <= NON_VOTERS_MAX)
    }

    fn tenant(&mut self) -> Option<String> {
        TenantId::parse(self.next()?).ok().map(|id| id.to_string())
    }

    fn tenant_change(&mut self) -> Option<TenantChange> {
        Some(match self.next()? {
            "plan" => TenantChange::Plan(PlanName::parse(self.next()?).ok()?),
            "schedule" => TenantChange::Schedule(PlanName::parse(self.next()?).ok()?),
            "close-period" => TenantChange::ClosePeriod(None),
            "subscribe" => TenantChange::ClosePeriod(Some(PlanName::parse(self.next()?).ok()?)),
            "unschedule" => TenantChange::Unschedule,
            "limit" => TenantChange::Limit(
                QuotaName::parse(self.next()?).ok()?,
                self.next()?.parse().ok().filter(|amount| amount <= GRANT.end())?,
            ),
            "anchor" => TenantChange::Anchor(BillingAnchor::parse(self.next()?).ok()?),
            "suspend" => TenantChange::Suspend,
            "resume" => TenantChange::Resume,
            _ => return None,
        })
    }

    fn upstream_fault(&mut self) -> Option<UpstreamFault> {
        if self.0.pop_if(|word| *word == "slow").is_some() {
            let by_ms = self.after("by", Self::time)?;
            return (by_ms > 0).then_some(UpstreamFault::Slow { by_ms });
        }

        let fault = self.one_of(&UPSTREAM_FAULTS)?;
        let Some(share) = self.0.pop_if(|word| word.ends_with('%')) else { return Some(fault) };
        let percent: u8 = share.strip_suffix('%')?.parse().ok()?;
        let is_valid = fault == UpstreamFault::Fails && (1..=100).contains(&percent);
        is_valid.then_some(UpstreamFault::FailsSome { percent })
    }

    fn one_of<T: Copy>(&mut self, all: &[(&str, T)]) -> Option<T> {
        let found = self.next()?;
        all.iter().find(|(word, _)| *word == found).map(|(_, value)| *value)
    }

    fn kind(&mut self, name: &str) -> Option<FaultKind> {
        Some(match name {
            "kill" => FaultKind::Kill { node: self.which_node()? },
            "power-cut" => {
                FaultKind::PowerCut { node: self.which_node()?, unsynced: self.one_of(&UNSYNCED)? }
            }
            "cut-commit" => FaultKind::CutCommit {
                node: self.which_node()?,
                after_ops: self.operations()?,
                unsynced: self.one_of(&UNSYNCED)?,
            },
            "all-power" => FaultKind::AllPower { unsynced: self.one_of(&UNSYNCED)? },
            "stop" => FaultKind::Stop { node: self.which_node()? },
            "pause" => FaultKind::Pause { node: self.which_node()? },
            "isolate" => FaultKind::Isolate { node: self.which_node()? },
            "deaf" => FaultKind::Deaf { node: self.which_node()? },
            "mute" => FaultKind::Mute { node: self.which_node()? },
            "part" => FaultKind::Part { one: self.node()?, other: self.node()? },
            "black-hole" => FaultKind::BlackHole { one: self.node()?, other: self.node()? },
            "slow" => FaultKind::Slow {
                one: self.node()?,
                other: self.node()?,
                by_ms: self.after("by", Self::time)?,
            },
            "narrow" => {
                let one = self.node()?;
                let other = self.node()?;
                let per_s = self.after("to", Self::next)?.strip_suffix("/s")?;
                let bytes_per_s = parse_size(per_s).ok().filter(|bytes| *bytes > 0)?;
                FaultKind::Narrow { one, other, bytes_per_s }
            }
            "packet-loss" => {
                let one = self.node()?;
                let other = self.node()?;
                let percent = self.after("of", Self::next)?.strip_suffix('%')?.parse().ok();
                FaultKind::PacketLoss { one, other, percent: percent.filter(|it| (1..100).contains(it))? }
            }
            "reset" => FaultKind::Reset { one: self.node()?, other: self.node()? },
            "clients-cut-off" => FaultKind::ClientsCutOff { node: self.which_node()? },
            "disk-full" => FaultKind::DiskFull { node: self.which_node()? },
            "disk-hang" => FaultKind::DiskHang { node: self.which_node()? },
            "disk-error" => FaultKind::DiskError { node: self.which_node()?, after_ops: self.operations()? },
            "slow-snapshot" => {
                FaultKind::SlowSnapshot { node: self.which_node()?, by_ms: self.after("by", Self::time)? }
            }
            "slow-disk" => {
                FaultKind::SlowDisk { node: self.which_node()?, by_ms: self.after("by", Self::time)? }
            }
            "clock-rate" => {
                let node = self.which_node()?;
                FaultKind::ClockRate { node, ppm: self.ppm()? }
            }
            "clock-runaway" => {
                let node = self.which_node()?;
                FaultKind::ClockRunaway { node, ppm: self.ppm()? }
            }
            "crash-loop" => {
                let node = self.which_node()?;
                let times = self.next()?.parse().ok()?;
                let within_ms = self.after("times", |words| words.after("within", Self::time))?;
                let unsynced = self.one_of(&UNSYNCED)?;
                FaultKind::CrashLoop { node, times, within_ms: within_ms.max(1), unsynced }
            }
            "wall-jump" => {
                let node = self.which_node()?;
                let by = self.after("by", Self::next)?;
                let (sign, time) = by.strip_prefix('-').map_or((1, by), |time| (-1, time));
                let ms = duration::parse(time.strip_prefix('+').unwrap_or(time)).ok()?;
                FaultKind::WallJump { node, by_ms: i64::try_from(ms).ok()? * sign }
            }
            "rolling-restart" => FaultKind::RollingRestart,
            "upgrade" => FaultKind::Upgrade { node: self.which_node()? },
            "upstream" => {
                let name = self.next()?;
                let (name, endpoint) = match name.split_once('/') {
                    Some((name, number)) => (name, Some(number.parse().ok().filter(|it| *it > 0)?)),
                    None => (name, None),
                };
                FaultKind::Upstream { name: name.to_owned(), endpoint, fault: self.upstream_fault()? }
            }
            "provider" => FaultKind::Provider { fault: self.one_of(&PROVIDER_FAULTS)? },
            "ca" => FaultKind::Ca { fault: self.one_of(&CA_FAULTS)? },
            "certificate" => FaultKind::Certificate {
                number: self.next()?.parse().ok()?,
                is_added: self.one_of(&IS_ADDED)?,
            },
            "rollout" => FaultKind::Rollout,
            "new-key" => FaultKind::NewKey,
            "revision" => FaultKind::Revision,
            "trial" => FaultKind::Trial { within_ms: self.trial()? },
            "canary" => FaultKind::Canary { within_ms: self.trial()? },
            "no-secret" => FaultKind::NoSecret { node: self.which_node()? },
            "join" => FaultKind::Join,
            "cut-join" => {
                FaultKind::CutJoin { after_ops: self.operations()?, unsynced: self.one_of(&UNSYNCED)? }
            }
            "leave" => FaultKind::Leave { node: self.which_node()? },
            "replace" => FaultKind::Replace { node: self.which_node()? },
            "revert" => FaultKind::Revert { node: self.which_node()? },
            "clone" => FaultKind::Clone { node: self.which_node()? },
            "empty-clone" => FaultKind::EmptyClone { node: self.which_node()? },
            "wrong-address" => FaultKind::WrongAddress { node: self.which_node()? },
            "wipe" => FaultKind::Wipe { node: self.which_node()? },
            "hot-key" => FaultKind::HotKey { every_ms: self.after("every", Self::time)? },
            "key-flood" => FaultKind::KeyFlood { every_ms: self.after("every", Self::time)? },
            "hang-ups" => FaultKind::HangUps { every_ms: self.after("every", Self::time)? },
            "long-bodies" => FaultKind::LongBodies { every_ms: self.after("every", Self::time)? },
            "slowloris" => FaultKind::Slowloris { every_ms: self.after("every", Self::time)? },
            "revoke" => FaultKind::Revoke { every_ms: self.after("every", Self::time)? },
            "non-member" => FaultKind::NonMember { every_ms: self.after("every", Self::time)? },
            "quota-grant" => FaultKind::QuotaGrant {
                quota: self.next()?.to_owned(),
                tenant: self.tenant()?,
                amount: self.next()?.parse().ok().filter(|amount| GRANT.contains(amount))?,
            },
            "quota-reset" => FaultKind::QuotaReset { quota: self.next()?.to_owned(), tenant: self.tenant()? },
            "quota-void" => FaultKind::QuotaVoid { quota: self.next()?.to_owned(), tenant: self.tenant()? },
            "tenant" => FaultKind::Tenant { tenant: self.tenant()?, change: self.tenant_change()? },
            "account-panic" => FaultKind::AccountPanic { node: self.which_node()? },
            "scale" => FaultKind::Scale { count: self.after("to", Self::non_voters)? },
            "non-voters" => {
                FaultKind::NonVoters { count: self.non_voters()?, fault: self.one_of(&NON_VOTER_FAULTS)? }
            }
            _ => return None,
        })
    }
}

fn word<'w, T: PartialEq>(words: &[(&'w str, T)], value: T) -> &'w str {
    words.iter().find(|(_, held)| *held == value).map(|(word, _)| *word).expect("every value has a word")
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::super::draw::draw;
    use super::*;

    fn error(text: &str) -> (String, String) {
        let Expected { expected: wanted, help } = text.parse::<Fault>().expect_err(text);
        (wanted, help.unwrap_or_default())
    }

    #[test]
    fn faults_round_trip() {
        let mut kinds = BTreeSet::new();
        for seed in 0..800 {
            let names = ["first".to_owned(), "second".to_owned()];
            for fault in draw(seed, 7, 60_000, &NAMES, &names) {
                assert_eq!(fault.to_string().parse(), Ok(fault.clone()), "{fault}");
                kinds.insert(fault.kind.name());
            }
        }
        kinds.extend(super::super::kind::OF_ACCOUNTS);
        kinds.extend(super::super::kind::OF_ONE_WORKLOAD);
        assert_eq!(kinds, BTreeSet::from(NAMES));
    }

    #[test]
    fn documented_syntax_round_trips() {
        for text in [
            "at 10s isolate leader for 5s",
            "at 20s pause node-2 for 8s",
            "at 31.250s power-cut holder, torn, for 3s",
            "at 40s slow node-1 node-3 by 500ms for 10s",
            "at 1s all-power, lost, for 72ms",
            "at 0s cut-commit follower after 12 operations, kept, for 2s",
            "at 5s narrow node-1 node-2 to 16KiB/s for 1s",
            "at 5s packet-loss node-1 node-2 of 20% for 1s",
            "at 5s clock-rate node-1 by -300ppm",
            "at 5s wall-jump leader by -3600.001s",
            "at 5s upstream orders-db hangs for 4s",
            "at 5s upstream shop slow by 2.500s for 4s",
            "at 5s upstream shop/2 fails 30% for 4s",
            "at 5s provider forgets for 4s",
            "at 5s new-key",
            "at 5s disk-hang node-2 for 20s",
            "at 5s ca limits for 4s",
            "at 5s certificate 2 removed",
            "at 5s rollout",
            "at 5s quota-grant monthly acme 25",
            "at 5s quota-reset monthly acme",
            "at 5s quota-void monthly acme",
            "at 5s tenant acme schedule free",
            "at 5s tenant acme limit monthly 0",
            "at 5s tenant acme anchor 2026-01-31T14:30Z",
            "at 5s account-panic holder",
            "at 5s scale to 25",
            "at 5s non-voters 3 isolated for 22s",
            "at 5s rolling-restart for 9s",
            "at 5s upgrade follower",
            "at 5s revision",
            "at 5s trial of 2.500s",
            "at 5s canary of 10s",
            "at 5s cut-join after 12 operations, torn",
            "at 5s clock-runaway follower by +50000ppm",
            "at 5s crash-loop node-2 3 times within 400ms, torn, for 6s",
        ] {
            assert_eq!(text.parse::<Fault>().map(|fault| fault.to_string()), Ok(text.to_owned()));
        }
        let loose = "at 2m  power-cut leader kept for 1h".parse::<Fault>().map(|it| it.to_string());
        assert_eq!(loose, Ok("at 120s power-cut leader, kept, for 3600s".to_owned()));
    }

    #[test]
    fn aliases_parse_like_the_current_names() {
        let arguments = ["", "every 1s for 2s", "leader for 2s", "every 1s for 2s"];
        for ((alias, current), arguments) in super::super::ALIASES.into_iter().zip(arguments) {
            let parse = |name: &str| format!("at 1s {name} {arguments}").parse::<Fault>().expect(name);
            assert_eq!(parse(alias), parse(current));
        }
    }

    #[test]
    fn a_syntax_error_shows_the_expected_form() {
        assert_eq!(error("at 1s isolat leader for 1s").1, "did you mean `isolate`?");
        assert!(error("isolate leader").0.starts_with("`at TIME KIND …`"));
        assert_eq!(error("at 1s isolate leader").0, "`at TIME isolate NODE for TIME`");
        assert_eq!(error("at 1s isolate node-9 for 1s").0, "`at TIME isolate NODE for TIME`");
        assert_eq!(error("at 1s revision for 1s").0, "`at TIME revision`");
        assert_eq!(error("at 1s trial of 1m").0, "`at TIME trial of TIME (1s to 10s)`");
        assert_eq!(
            error("at 1s slow node-1 node-2 by 5 for 1s").0,
            "`at TIME slow node-N node-N by TIME for TIME`"
        );
        for mode in ["fails 0%", "fails 101%", "hangs 5%", "slow", "slow by 0s"] {
            assert!(error(&format!("at 1s upstream shop {mode} for 1s")).0.contains("fails COUNT%"));
        }
        assert!(error("at 1s kill leader for 1s for 2s").1.contains("node-1 to node-7"));
    }
}
