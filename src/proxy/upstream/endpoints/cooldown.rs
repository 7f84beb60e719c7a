//! Remembers which models of an LLM provider have failed recently, so that their fallbacks are tried first.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use world::BootNs;
use world::capacity::Owner;

/// How long an expired cooldown is kept, which bounds the entries of models that were removed.
const RETENTION: Duration = Duration::from_secs(3_600);

/// The cooldowns of one upstream, by the name in `models`.
#[derive(Debug, Default)]
pub struct Cooldowns(Mutex<BTreeMap<Arc<str>, Entry>>);

#[derive(Debug)]
struct Entry {
    end: BootNs,
    cause: CooldownCause,
    /// Set while only one owner's requests have timed out, because a long prompt can cause that at a healthy model.
    only_for: Option<Owner>,
}

impl Entry {
    fn applies_to(&self, owner: &Owner) -> bool {
        self.only_for.as_ref().is_none_or(|only| *only == owner.without_address())
    }

    /// Whether it shows that a timeout of `owner` is not specific to that owner's requests.
    fn confirms_timeout(&self, owner: &Owner, now: BootNs) -> bool {
        match self.cause {
            // Even if it has expired, no attempt has completed in time since then.
            CooldownCause::Timeout => self.only_for.as_ref() != Some(owner),
            CooldownCause::RateLimit | CooldownCause::Error => self.end > now,
        }
    }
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
    pub fn start(
        &self,
        model: &Arc<str>,
        owner: &Owner,
        now: BootNs,
        duration: Duration,
        cause: CooldownCause,
    ) {
        if duration.is_zero() {
            return;
        }
        let mut entries = self.0.lock();
        entries.retain(|_, entry| entry.end.plus(RETENTION) > now);

        // A second address is too easy to get for it to confirm a timeout.
        let owner = owner.without_address();
        let is_shared = cause != CooldownCause::Timeout
            || entries.get(model).is_some_and(|entry| entry.confirms_timeout(&owner, now));
        let only_for = if is_shared { None } else { Some(owner) };

        let end = now.plus(duration);
        if entries.get(model).is_none_or(|entry| entry.end < end || entry.only_for != only_for) {
            entries.insert(Arc::clone(model), Entry { end, cause, only_for });
        }
    }

    /// If the cooldown after a timeout has expired, extends it for other requests while this attempt runs.
    pub fn on_attempt(&self, model: &str, owner: &Owner, now: BootNs, timeout: Duration) {
        if let Some(entry) = self.0.lock().get_mut(model)
            && entry.cause == CooldownCause::Timeout
            && entry.end <= now
            && entry.applies_to(owner)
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

    pub fn of(&self, model: &str, owner: &Owner, now: BootNs) -> Cooldown {
        let entries = self.0.lock();
        if entries.get(model).is_some_and(|entry| entry.end > now && entry.applies_to(owner)) {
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

    fn client(name: &str) -> Owner {
        Owner::Client(name.into())
    }

    /// Starts a cooldown of 10 ns for the model `a`.
    fn fail(cooldowns: &Cooldowns, owner: &str, now: u64, cause: CooldownCause) {
        cooldowns.start(&"a".into(), &client(owner), BootNs(now), Duration::from_nanos(10), cause);
    }

    #[test]
    fn timeouts_move_all_requests_only_once_two_owners_have_had_one() {
        let cooldowns = Cooldowns::default();
        let at = |now| ["acme", "initech"].map(|owner| cooldowns.of("a", &client(owner), BootNs(now)));
        for now in [0, 1, 20] {
            fail(&cooldowns, "acme", now, CooldownCause::Timeout);
            assert_eq!(at(now), [Cooldown::ThisModel, Cooldown::None]);
        }

        fail(&cooldowns, "globex", 40, CooldownCause::Timeout);
        assert_eq!(at(40), [Cooldown::ThisModel; 2]);

        cooldowns.on_timely_result("a");
        fail(&cooldowns, "acme", 41, CooldownCause::Timeout);
        assert_eq!(at(41), [Cooldown::ThisModel, Cooldown::None]);
    }

    #[test]
    fn a_timeout_extends_the_cooldown_of_an_error_but_does_not_revive_it() {
        for (now, expected) in [(5, Cooldown::ThisModel), (10, Cooldown::None)] {
            let cooldowns = Cooldowns::default();
            fail(&cooldowns, "acme", 0, CooldownCause::Error);
            fail(&cooldowns, "acme", now, CooldownCause::Timeout);
            assert_eq!(cooldowns.of("a", &client("globex"), BootNs(12)), expected);
        }
    }

    #[test]
    fn one_request_at_a_time_tries_a_model_that_has_timed_out() {
        let cooldowns = Cooldowns::default();
        let at = |now| ["a", "b"].map(|model| cooldowns.of(model, &client("acme"), BootNs(now)));
        cooldowns.start(
            &"a".into(),
            &client("acme"),
            BootNs(0),
            Duration::from_nanos(10),
            CooldownCause::Timeout,
        );
        assert_eq!(at(10), [Cooldown::None; 2]);

        cooldowns.on_attempt("a", &client("acme"), BootNs(10), Duration::from_nanos(100));
        assert_eq!(at(50), [Cooldown::ThisModel, Cooldown::None]);

        cooldowns.on_timely_result("a");
        assert_eq!(at(50), [Cooldown::None; 2]);
    }

    #[test]
    fn a_cooldown_lasts_until_the_latest_retry_after() {
        let cooldowns = Cooldowns::default();
        cooldowns.start(
            &"a".into(),
            &client("acme"),
            BootNs(0),
            Duration::from_nanos(10),
            CooldownCause::RateLimit,
        );
        cooldowns.start(
            &"a".into(),
            &client("acme"),
            BootNs(1),
            Duration::from_nanos(2),
            CooldownCause::RateLimit,
        );
        let at = |now| ["a", "b"].map(|model| cooldowns.of(model, &client("acme"), BootNs(now)));
        assert_eq!(at(9), [Cooldown::ThisModel, Cooldown::OtherModel]);
        assert_eq!(at(10), [Cooldown::None; 2]);
    }
}
