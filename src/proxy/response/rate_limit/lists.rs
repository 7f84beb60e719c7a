//! The values of `RateLimit` and `RateLimit-Policy`, which each thread caches.
//!
//! Callers with the same limits get the same policies. Those whose buckets are full also get the same
//! remaining counts.

use std::cell::RefCell;
use std::hash::BuildHasher;

use bytes::BytesMut;
use config::ids::QuotaName;
use http::HeaderValue;
use message::header_values;
use quota::accounts::Included;
use rustc_hash::FxBuildHasher;

use super::policy::Policy;
use super::{Advertised, INCLUDED, parameter};

/// One set of limits replaces another that has the same slot. Each keeps up to 8 KiB of [`header_values`]
/// alive.
const CACHE_SLOTS: usize = 256;

thread_local! {
    static CACHE: RefCell<Vec<Option<CachedLists>>> = RefCell::new(vec![None; CACHE_SLOTS]);
}

#[derive(Clone)]
struct CachedLists {
    limits: Box<[CachedLimit]>,
    states: HeaderValue,
    policies: HeaderValue,
}

#[derive(Clone)]
struct CachedLimit {
    name: QuotaName,
    policy: Policy,
    left: u64,
    included: Option<Included>,
    reset_s: Option<u64>,
}

impl CachedLists {
    #[cold]
    fn new(limits: &[Advertised<'_>]) -> Self {
        let cached = |&Advertised { name, policy, left, included, reset_s, .. }: &Advertised<'_>| {
            CachedLimit { name: name.clone(), policy, left, included, reset_s }
        };
        Self {
            limits: limits.iter().map(cached).collect(),
            states: list(limits, write_state),
            policies: list(limits, write_policy),
        }
    }

    fn has_policies_of(&self, limits: &[Advertised<'_>]) -> bool {
        let mut pairs = self.limits.iter().zip(limits);
        self.limits.len() == limits.len()
            && pairs.all(|(cached, limit)| {
                cached.name == *limit.name
                    && cached.policy == limit.policy
                    && cached.included.map(|it| it.limit) == limit.included.map(|it| it.limit)
            })
    }

    fn update_states(&mut self, limits: &[Advertised<'_>]) {
        let mut has_changed = false;
        for (cached, limit) in self.limits.iter_mut().zip(limits) {
            has_changed |= cached.left != limit.left
                || cached.reset_s != limit.reset_s
                || cached.included != limit.included;
            cached.included = limit.included;
            cached.left = limit.left;
            cached.reset_s = limit.reset_s;
        }

        if has_changed {
            self.states = list(limits, write_state);
        }
    }
}

pub(super) fn values(limits: &[Advertised<'_>]) -> [HeaderValue; 2] {
    let hash = |hash: u64, limit: &Advertised<'_>| {
        FxBuildHasher.hash_one((hash, limit.name.as_str(), limit.policy.amount()))
    };
    let slot = limits.iter().fold(0, hash) as usize % CACHE_SLOTS;

    CACHE.with_borrow_mut(|cache| {
        cache[slot].take_if(|cached| !cached.has_policies_of(limits));
        let cached = cache[slot].get_or_insert_with(|| CachedLists::new(limits));
        cached.update_states(limits);
        [cached.states.clone(), cached.policies.clone()]
    })
}

fn write_state(text: &mut BytesMut, limit: &Advertised<'_>) {
    parameter(text, ";r=", limit.left);
    if let Some(reset_s) = limit.reset_s {
        parameter(text, ";t=", reset_s);
    }
    if let Some(included) = limit.included {
        parameter(text, INCLUDED, included.remaining);
    }
}

fn write_policy(text: &mut BytesMut, limit: &Advertised<'_>) {
    limit.policy.write(text);
    if let Some(included) = limit.included {
        parameter(text, INCLUDED, included.limit);
    }
}

/// The quoted name of each limit, with its parameters.
fn list(limits: &[Advertised<'_>], parameters: impl Fn(&mut BytesMut, &Advertised<'_>)) -> HeaderValue {
    let value = header_values::value(|text| {
        for (index, limit) in limits.iter().enumerate() {
            text.extend_from_slice(if index > 0 { b", \"" } else { b"\"" });
            text.extend_from_slice(limit.name.as_str().as_bytes());
            text.extend_from_slice(b"\"");
            parameters(text, limit);
        }
        Ok(())
    });
    value.expect("names and units are plain ASCII")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_caller_never_gets_the_figures_of_the_caller_before() {
        let name = QuotaName::parse("slots").unwrap();
        let states = [(5, None), (5, None), (0, None), (0, Some(2)), (5, None)].map(|(left, reset_s)| {
            let policy = Policy::Concurrency { limit: 5 };
            let [states, _] = values(&[Advertised {
                name: &name,
                charged: &name,
                policy,
                left,
                included: None,
                reset_s,
                is_violated: false,
            }]);
            states.to_str().unwrap().replace("\"slots\";", "")
        });
        assert_eq!(states, ["r=5", "r=5", "r=0", "r=0;t=2", "r=5"]);
    }
}
