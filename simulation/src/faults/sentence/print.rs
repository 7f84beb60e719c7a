//! Prints a fault as it is written in a plan.

use std::fmt;

use config::units::show_size;

use super::{CA_FAULTS, IS_ADDED, LOST_PAGES, NON_VOTER_FAULTS, PROVIDER_FAULTS, UNSYNCED, UPSTREAM_FAULTS};
use crate::faults::kind::{Fault, FaultKind, TenantChange, UpstreamFault, WhichNode};
use crate::plan::duration;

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
            | FaultKind::DamageSnapshot { node }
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
            FaultKind::DiskError { node, after_ops, lost_pages } => {
                write!(f, " {node} after {after_ops} operations")?;
                if let Some(pages) = lost_pages {
                    write!(f, ", pages {},", word(&LOST_PAGES, *pages))?;
                }
            }
            FaultKind::Panic { node, point } => write!(f, " {node} in {}", point.name)?,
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
                let endpoint = endpoint.map_or_default(|number| format!("/{number}"));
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

fn word<'w, T: PartialEq>(words: &[(&'w str, T)], value: T) -> &'w str {
    words.iter().find(|(_, held)| *held == value).map(|(word, _)| *word).expect("every value has a word")
}
