//! The quota keys of one identity, so that a cached credential is hashed once per quota and not once per
//! request.

use std::sync::OnceLock;

use state::ids::Key;

/// Further keys are computed for each request. This bounds the memory of a cached credential.
const KEYS_MAX: usize = 8;

/// An append-only list that is read without a lock. It is not part of the identity's value: a clone is empty,
/// and all caches are equal.
#[derive(Debug, Default)]
pub struct QuotaKeyCache(OnceLock<Box<CachedKey>>);

#[derive(Debug)]
struct CachedKey {
    expression: u64,
    key: Key,
    next: QuotaKeyCache,
}

impl QuotaKeyCache {
    /// `expression` must identify every input of `compute` other than the identity.
    pub fn get_or_compute(&self, expression: u64, compute: impl Fn() -> Key) -> Key {
        let mut cache = self;
        for _ in 0..KEYS_MAX {
            let new = || Box::new(CachedKey { expression, key: compute(), next: Self::default() });
            let cached = cache.0.get_or_init(new);
            if cached.expression == expression {
                return cached.key;
            }
            cache = &cached.next;
        }
        compute()
    }
}

impl Clone for QuotaKeyCache {
    fn clone(&self) -> Self {
        Self::default()
    }
}

impl PartialEq for QuotaKeyCache {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

impl Eq for QuotaKeyCache {}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use state::ids::LimitId;

    use super::*;

    #[test]
    fn keys_are_computed_once_up_to_the_bound_and_are_not_cloned() {
        let computed = Cell::new(0);
        let read = |cache: &QuotaKeyCache, expression: u64| {
            let key = cache.get_or_compute(expression, || {
                computed.set(computed.get() + 1);
                Key { limit: LimitId(1), tenant: 0, value: expression }
            });
            assert_eq!(key.value, expression);
        };
        let cache = QuotaKeyCache::default();
        for _ in 0..2 {
            (0..=KEYS_MAX as u64).for_each(|expression| read(&cache, expression));
        }
        assert_eq!(computed.replace(0), KEYS_MAX + 2);
        read(&cache.clone(), 0);
        assert_eq!(computed.get(), 1);
    }
}
