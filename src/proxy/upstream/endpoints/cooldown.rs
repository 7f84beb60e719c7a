//! Remembers the `Retry-After` of an LLM provider's 429, so that fallbacks are tried first until then.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use world::BootNs;

/// The cooldowns of one upstream, by the name in `models`.
#[derive(Debug, Default)]
pub struct Cooldowns(Mutex<BTreeMap<Arc<str>, BootNs>>);

/// Candidates are tried in this order. Providers limit each model separately, so another model may still be
/// served.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Cooldown {
    None,
    OtherModel,
    ThisModel,
}

impl Cooldowns {
    pub fn start(&self, model: &Arc<str>, now: BootNs, duration: Duration) {
        let mut ends = self.0.lock();
        ends.retain(|_, end| *end > now);
        let end = ends.entry(Arc::clone(model)).or_default();
        *end = now.plus(duration).max(*end);
    }

    pub fn of(&self, model: &str, now: BootNs) -> Cooldown {
        let ends = self.0.lock();
        if ends.get(model).is_some_and(|end| *end > now) {
            Cooldown::ThisModel
        } else if ends.values().any(|end| *end > now) {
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
    fn a_cooldown_lasts_until_the_latest_retry_after() {
        let cooldowns = Cooldowns::default();
        cooldowns.start(&"a".into(), BootNs(0), Duration::from_nanos(10));
        cooldowns.start(&"a".into(), BootNs(1), Duration::from_nanos(2));
        let at = |now| ["a", "b"].map(|model| cooldowns.of(model, BootNs(now)));
        assert_eq!(at(9), [Cooldown::ThisModel, Cooldown::OtherModel]);
        assert_eq!(at(10), [Cooldown::None; 2]);
    }
}
