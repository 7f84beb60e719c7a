//! Parses one fault of a plan.

use std::ops::RangeInclusive;
use std::str::FromStr;

use config::ids::{PlanName, QuotaName, TenantId};
use config::period::BillingAnchor;
use config::reader::{Expected, nearest};
use config::units::parse_size;
use state::members::NON_VOTERS_MAX;

use super::{
    CA_FAULTS, IS_ADDED, LOST_PAGES, NON_VOTER_FAULTS, PROVIDER_FAULTS, UNSYNCED, UPSTREAM_FAULTS,
    meaning_of_point, meanings, pattern,
};
use crate::faults::kind::{Fault, FaultKind, NAMES, TenantChange, UpstreamFault, WhichNode};
use crate::faults::panic_points;
use crate::machine::addresses::node;
use crate::plan::duration;

/// A longer trial could outlast the run.
const TRIAL_MS: RangeInclusive<u64> = 1_000..=10_000;

/// In whole units. The largest still fits if the unit is a currency.
const GRANT: RangeInclusive<u64> = 1..=1_000_000_000;

/// A drift of 50% in either direction.
const PPM_MAX: i64 = 500_000;

impl FromStr for Fault {
    type Err = Expected;

    fn from_str(text: &str) -> Result<Self, Expected> {
        let mut words = Words(text.split([' ', '\t', '\n', ',']).filter(|word| !word.is_empty()).collect());
        words.0.reverse();

        let at_ms = words.after("at", Words::time).ok_or_else(|| Expected {
            expected: "`at TIME KIND …`, such as `at 10s isolate leader for 5s`".to_owned(),
            help: Some(format!("KIND is one of {}; TIME is {}", NAMES.join(", "), duration::RULE)),
        })?;

        let name = words.next().unwrap_or_default();
        if !NAMES.contains(&name) {
            return Err(Expected {
                expected: format!("after `at TIME` one of {}", NAMES.join(", ")),
                help: nearest(name, NAMES),
            });
        }

        words.fault(at_ms, name).ok_or_else(|| {
            let help = match name {
                "panic" => format!("{}; {}", meaning_of_point(), meanings()),
                _ => meanings(),
            };
            Expected { expected: format!("`{}`", pattern(name)), help: Some(help) }
        })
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

    /// Consumes all words after the name of a fault. `None` if any is left over.
    fn fault(&mut self, at_ms: u64, name: &str) -> Option<Fault> {
        let kind = self.kind(name)?;
        let for_ms = if kind.is_momentary() { 0 } else { self.after("for", Self::time)? };
        self.0.is_empty().then_some(Fault { at_ms, for_ms, kind })
    }

    /// Consumes the parameters of the kind that is called `name`.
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
                let percent = percent.filter(|percent| (1..100).contains(percent))?;
                FaultKind::PacketLoss { one, other, percent }
            }
            "reset" => FaultKind::Reset { one: self.node()?, other: self.node()? },
            "clients-cut-off" => FaultKind::ClientsCutOff { node: self.which_node()? },
            "disk-full" => FaultKind::DiskFull { node: self.which_node()? },
            "disk-hang" => FaultKind::DiskHang { node: self.which_node()? },
            "damage-snapshot" => FaultKind::DamageSnapshot { node: self.which_node()? },
            "disk-error" => {
                let node = self.which_node()?;
                let after_ops = self.operations()?;
                let lost_pages = match self.0.pop_if(|word| *word == "pages") {
                    Some(_) => Some(self.one_of(&LOST_PAGES)?),
                    None => None,
                };
                FaultKind::DiskError { node, after_ops, lost_pages }
            }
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
                let ms = duration::parse(time.trim_prefix('+')).ok()?;
                FaultKind::WallJump { node, by_ms: i64::try_from(ms).ok()? * sign }
            }
            "rolling-restart" => FaultKind::RollingRestart,
            "upgrade" => FaultKind::Upgrade { node: self.which_node()? },
            "upstream" => {
                let name = self.next()?;
                let (name, endpoint) = match name.split_once('/') {
                    Some((name, number)) => (name, Some(number.parse().ok().filter(|number| *number > 0)?)),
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
            "panic" => {
                let node = self.which_node()?;
                let name = self.after("in", Self::next)?;
                FaultKind::Panic { node, point: panic_points::ALL.into_iter().find(|it| it.name == name)? }
            }
            "scale" => FaultKind::Scale { count: self.after("to", Self::non_voters)? },
            "non-voters" => {
                FaultKind::NonVoters { count: self.non_voters()?, fault: self.one_of(&NON_VOTER_FAULTS)? }
            }
            _ => return None,
        })
    }
}
