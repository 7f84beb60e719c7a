//! Remembers which models of an LLM provider have failed recently, so that their fallbacks are tried first.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use world::BootNs;

/// How long an expired cooldown is kept, which bounds the entries of models that were removed.
const RETENTION: Duration = Duration::from_secs(3_600);

/// The cooldowns of one upstream, by the name in `models`.
#[derive(Debug, Default)]
pub struct Cooldowns(Mutex<BTreeMap<Arc<str>, Entry>>);

#[derive(Debug)]
struct Entry {
    end: BootNs,
    cause: CooldownCause,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CooldownCause {
    /// A 429 with `Retry-After`. The upstream's other models may share the limit.
    RateLimit,
    /// Finding out that the model still hangs takes a whole timeout, so one request at a time tries it.
    Timeout,
    Error,
}

/// Candidates are tried in this order. Providers limit each model separately, so another model may still be
/// served.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Cooldown {
    None,
    OtherModel,
    ThisModel,
}

impl Cooldowns {
    pub fn start(&self, model: &Arc<str>, now: BootNs, duration: Duration, cause: CooldownCause) {
        let mut entries = self.0.lock();
        entries.retain(|_, entry| entry.end.plus(RETENTION) > now);

        let end = now.plus(duration);
        if !duration.is_zero() && entries.get(model).is_none_or(|entry| entry.end < end) {
            entries.insert(Arc::clone(model), Entry { end, cause });
        }
    }

    /// If the cooldown after a timeout has expired, extends it for other requests while this attempt runs.
    pub fn on_attempt(&self, model: &str, now: BootNs, timeout: Duration) {
        if let Some(entry) = self.0.lock().get_mut(model)
            && entry.cause == CooldownCause::Timeout
            && entry.end <= now
        {
            entry.end = now.plus(timeout);
        }
    }

    /// Clears the cooldown after a timeout, because an attempt has completed in time.
    pub fn on_timely_result(&self, model: &str) {
        let mut entries = self.0.lock();
        if entries.get(model).is_some_and(|entry| entry.cause == CooldownCause::Timeout) {
            entries.remove(model);
        }
    }

    pub fn of(&self, model: &str, now: BootNs) -> Cooldown {
        let entries = self.0.lock();
        if entries.get(model).is_some_and(|entry| entry.end > now) {
            Cooldown::ThisModel
        } else if entries.values().any(|entry| entry.end > now && entry.cause == CooldownCause::RateLimit) {
            Cooldown::OtherModel
        } else {
            Cooldown::None
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_request_at_a_time_tries_a_model_that_has_timed_out() {
        let cooldowns = Cooldowns::default();
        let at = |now| ["a", "b"].map(|model| cooldowns.of(model, BootNs(now)));
        cooldowns.start(&"a".into(), BootNs(0), Duration::from_nanos(10), CooldownCause::Timeout);
        assert_eq!(at(10), [Cooldown::None; 2]);

        cooldowns.on_attempt("a", BootNs(10), Duration::from_nanos(100));
        assert_eq!(at(50), [Cooldown::ThisModel, Cooldown::None]);

        cooldowns.on_timely_result("a");
        assert_eq!(at(50), [Cooldown::None; 2]);
    }

    #[test]
    fn a_cooldown_lasts_until_the_latest_retry_after() {
        let cooldowns = Cooldowns::default();
        cooldowns.start(&"a".into(), BootNs(0), Duration::from_nanos(10), CooldownCause::RateLimit);
        cooldowns.start(&"a".into(), BootNs(1), Duration::from_nanos(2), CooldownCause::RateLimit);
        let at = |now| ["a", "b"].map(|model| cooldowns.of(model, BootNs(now)));
        assert_eq!(at(9), [Cooldown::ThisModel, Cooldown::OtherModel]);
        assert_eq!(at(10), [Cooldown::None; 2]);
    }
}
