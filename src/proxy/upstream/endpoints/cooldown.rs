//! Remembers which models of an LLM provider keep failing, so that their fallbacks are tried first.
//!
//! Every provider fails now and then, and one tenant's prompts can fail at a healthy model. So a cooldown
//! needs consecutive failures, and applies to all tenants only if several of them have had one.

#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use world::BootNs;
use world::capacity::Owner;

/// The consecutive failures of one owner that start a cooldown for that owner.
const OWN_FAILURES: u32 = 3;
/// Lower, because an abandoned call keeps its reservation, and SDKs give up after their third try.
const OWN_ABANDONED_CALLS: u32 = 2;
/// A cooldown applies to all owners after this many failures besides those of the owner that has the most.
const CONFIRMING_FAILURES: u32 = 2;

/// Bounds of how long a client must have waited for its disconnect to count as a failure.
const OVERDUE_MIN: Duration = Duration::from_millis(500);
const OVERDUE_MAX: Duration = Duration::from_secs(30);

/// How long an expired cooldown is still reported, because the request that renews it may not come at once.
const REPORT_GRACE: Duration = Duration::from_mins(5);
/// How long a model without requests is remembered, which bounds the entries of models that were removed.
const RETENTION: Duration = Duration::from_hours(1);

/// The cooldowns of one upstream, by the name in `models`.
#[derive(Debug, Default)]
pub struct Cooldowns(Mutex<BTreeMap<Arc<str>, ModelHealth>>);

/// One attempt with a model.
#[derive(Debug)]
pub struct SentCall {
    pub model: Arc<str>,
    pub owner: Owner,
    pub is_stream: bool,
    pub sent_at: BootNs,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CooldownCause {
    /// A 429 with `Retry-After`. It applies at once, and the upstream's other models may share the limit.
    RateLimit,
    /// The provider rejects the account or the model. It applies at once.
    Account,
    Error,
    Timeout,
    /// The client has disconnected before any content.
    Abandoned,
}

/// Candidates are tried in this order. Providers limit each model separately, so another model may still be
/// served.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Cooldown {
    None,
    OtherModel,
    ThisModel,
}

#[derive(Debug, Default)]
struct ModelHealth {
    used_at: BootNs,
    succeeded_at: BootNs,
    /// The moving average of the time until content: of whole responses, and of streams.
    latency: [Option<Duration>; 2],
    rate_limited_until: BootNs,
    account_rejected_until: BootNs,
    streak: FailureStreak,
    /// The start of the first of the cooldowns that have followed each other without a success.
    cooling_since: Option<BootNs>,
}

/// The failures since a model's last success, and their cooldown.
#[derive(Debug, Default)]
struct FailureStreak {
    /// At most three owners, because counting stops once the cooldown applies to all.
    counts: BTreeMap<Owner, u32>,
    /// `None`: the cooldown applies to all owners.
    only_for: Option<Owner>,
    end: BootNs,
    /// Finding out that the model still hangs takes a whole timeout, so one request at a time tries it.
    needs_probe: bool,
    /// Set while that request runs.
    probe_sent_at: Option<BootNs>,
}

impl FailureStreak {
    fn applies_to(&self, owner: &Owner) -> bool {
        self.only_for.as_ref().is_none_or(|only| *only == owner.without_address())
    }

    fn is_active(&self, now: BootNs) -> bool {
        self.end > now || self.probe_sent_at.is_some()
    }

    fn is_confirmed(&self) -> bool {
        let most = self.counts.values().max().copied().unwrap_or(0);
        self.counts.values().sum::<u32>() - most >= CONFIRMING_FAILURES
    }

    fn add(&mut self, owner: &Owner, cause: CooldownCause, end: BootNs) {
        // A second address is too easy to get for it to confirm a failure.
        let owner = owner.without_address();
        if !self.is_confirmed() {
            let count = self.counts.entry(owner.clone()).or_default();
            *count = OWN_FAILURES.min(*count + 1);
        }

        let threshold = if cause == CooldownCause::Abandoned { OWN_ABANDONED_CALLS } else { OWN_FAILURES };
        if self.is_confirmed() {
            self.only_for = None;
        } else if self.counts[&owner] >= threshold {
            self.only_for = Some(owner);
        } else {
            return;
        }
        self.end = self.end.max(end);
        self.needs_probe = cause != CooldownCause::Error;
    }
}

impl ModelHealth {
    /// The end of the cooldown that the provider has announced. A success does not shorten it.
    fn announced_end(&self) -> BootNs {
        self.rate_limited_until.max(self.account_rejected_until)
    }

    /// The end of the last cooldown, for any owner.
    fn end(&self) -> BootNs {
        self.announced_end().max(self.streak.end)
    }

    fn is_recent(&self, now: BootNs) -> bool {
        self.used_at.max(self.end()).plus(RETENTION) > now
    }

    /// How long its consecutive cooldowns have lasted. `None` if it has recovered, or gets no more requests.
    fn cooling_for(&self, now: BootNs) -> Option<Duration> {
        let since = self.cooling_since?;
        let until = if self.streak.is_active(now) { now } else { self.end().min(now) };
        if until.plus(REPORT_GRACE) > now { Some(Duration::from_nanos(until.since(since))) } else { None }
    }

    /// Whether the call has taken so long that its client has probably timed out, and not changed its mind.
    fn is_overdue(&self, call: &SentCall, now: BootNs) -> bool {
        let usual = self.latency[usize::from(call.is_stream)].unwrap_or_default();
        now >= call.sent_at.plus((usual * 2).clamp(OVERDUE_MIN, OVERDUE_MAX))
    }
}

impl Cooldowns {
    /// Must be followed by [`Cooldowns::on_end`].
    pub fn on_send(&self, call: &SentCall) {
        let now = call.sent_at;
        let mut models = self.0.lock();
        if !models.get(&call.model).is_some_and(|health| health.is_recent(now)) {
            models.retain(|_, health| health.is_recent(now));
        }

        let health = models.entry(Arc::clone(&call.model)).or_default();
        health.used_at = now;
        if health.cooling_for(now).is_none() {
            health.cooling_since = None;
        }

        let streak = &mut health.streak;
        if streak.needs_probe && !streak.is_active(now) && streak.applies_to(&call.owner) {
            streak.probe_sent_at = Some(now);
        }
    }

    pub fn on_success(&self, call: &SentCall, now: BootNs) {
        let mut models = self.0.lock();
        let Some(health) = models.get_mut(&call.model) else { return };
        health.succeeded_at = now;
        health.streak = FailureStreak::default();
        if health.announced_end() <= now {
            health.cooling_since = None;
        }

        let sample = Duration::from_nanos(now.since(call.sent_at));
        let latency = &mut health.latency[usize::from(call.is_stream)];
        *latency = Some(latency.map_or(sample, |average| (average * 7 + sample) / 8));
    }

    /// Returns whether the failure counts against the model. `duration` is that of a cooldown that it starts.
    pub fn on_failure(&self, call: &SentCall, cause: CooldownCause, duration: Duration, now: BootNs) -> bool {
        if duration.is_zero() {
            return false;
        }
        let mut models = self.0.lock();
        let Some(health) = models.get_mut(&call.model) else { return false };

        let end = now.plus(duration);
        let has_served_others = health.succeeded_at > call.sent_at;
        match cause {
            CooldownCause::RateLimit => health.rate_limited_until = health.rate_limited_until.max(end),
            CooldownCause::Account => health.account_rejected_until = health.account_rejected_until.max(end),
            CooldownCause::Timeout | CooldownCause::Abandoned if has_served_others => return false,
            CooldownCause::Abandoned if !health.is_overdue(call, now) => return false,
            _ => health.streak.add(&call.owner, cause, end),
        }

        if health.end() > now {
            health.cooling_since.get_or_insert(now);
        }
        true
    }

    /// Lets another request try a model that hangs, if this call was the one to try it.
    pub fn on_end(&self, call: &SentCall) {
        if let Some(health) = self.0.lock().get_mut(&call.model)
            && health.streak.probe_sent_at == Some(call.sent_at)
        {
            health.streak.probe_sent_at = None;
        }
    }

    pub fn of(&self, model: &str, owner: &Owner, now: BootNs) -> Cooldown {
        let models = self.0.lock();
        let is_cooling = |health: &ModelHealth| {
            health.announced_end() > now || (health.streak.is_active(now) && health.streak.applies_to(owner))
        };
        if models.get(model).is_some_and(is_cooling) {
            Cooldown::ThisModel
        } else if models.values().any(|health| health.rate_limited_until > now) {
            Cooldown::OtherModel
        } else {
            Cooldown::None
        }
    }

    /// The models that have not recovered from a cooldown, and how long their cooldowns have lasted so far.
    pub fn durations(&self, now: BootNs) -> Vec<(Arc<str>, Duration)> {
        let models = self.0.lock();
        models
            .iter()
            .filter_map(|(model, health)| Some((Arc::clone(model), health.cooling_for(now)?)))
            .collect()
    }
}
