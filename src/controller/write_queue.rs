//! The order of writes to Kubernetes. Namespaces take turns, and each has its oldest write sent first.
//!
//! So one namespace with 5,000 new routes, or one object that keeps changing or failing, does not delay the
//! others.

use std::collections::{BTreeMap, HashMap, VecDeque};
use std::ops::Bound;
use std::time::Duration;

use tokio::time::Instant;

use crate::system::backoff;
use crate::writes::Write;

const BACKOFF_MAX: Duration = Duration::from_secs(30);

#[derive(Default)]
pub struct WriteQueue {
    /// By [`Write::id`].
    entries: HashMap<String, Entry>,
    /// The IDs that are due, by namespace.
    due: BTreeMap<String, VecDeque<String>>,
    last_namespace: String,
    next_number: u64,
}

struct Entry {
    write: Write,
    number: u64,
    failures: u32,
    /// `None` while it is in flight, and if it is never repeated.
    due_at: Option<Instant>,
    /// If it is still needed at this time, the cache has missed its effect.
    repeat_at: Option<Instant>,
}

impl WriteQueue {
    /// Takes all writes that are needed now. Known ones keep their place and their backoff.
    pub fn replace(&mut self, writes: Vec<Write>, now: Instant) {
        let mut old = std::mem::take(&mut self.entries);
        for write in writes {
            self.next_number += 1;
            let mut entry = match old.remove(&write.id) {
                Some(entry) => Entry { write, ..entry },
                None => {
                    Entry { write, number: self.next_number, failures: 0, due_at: Some(now), repeat_at: None }
                }
            };
            if entry.repeat_at.take_if(|at| *at <= now).is_some() {
                entry.due_at = Some(now);
            }
            self.entries.entry(entry.write.id.clone()).or_insert(entry);
        }
        self.schedule(now);
    }

    /// Queues the writes whose backoff has expired, behind those that have failed less often.
    pub fn schedule(&mut self, now: Instant) {
        let mut due =
            Vec::from_iter(self.entries.values().filter(|entry| entry.due_at.is_some_and(|at| at <= now)));
        due.sort_by_key(|entry| (entry.failures, entry.number));
        self.due.clear();
        for Entry { write, .. } in due {
            self.due.entry(write.namespace.clone()).or_default().push_back(write.id.clone());
        }
    }

    pub fn pop(&mut self) -> Option<Write> {
        let later = self.due.range::<String, _>((Bound::Excluded(&self.last_namespace), Bound::Unbounded));
        self.last_namespace = later.chain(&self.due).next()?.0.clone();
        let ids = self.due.get_mut(&self.last_namespace)?;
        let entry = self.entries.get_mut(&ids.pop_front()?)?;
        if ids.is_empty() {
            self.due.remove(&self.last_namespace);
        }
        entry.due_at = None;
        Some(entry.write.clone())
    }

    pub fn finish(&mut self, id: &str, is_done: bool, now: Instant) {
        let Some(entry) = self.entries.get_mut(id) else { return };
        if is_done {
            entry.failures = 0;
            entry.repeat_at = entry.write.repeat_after.map(|delay| now + delay);
        } else {
            entry.failures += 1;
            entry.due_at = Some(now + backoff(entry.failures, BACKOFF_MAX));
        }
    }

    pub fn has_failures(&self) -> bool {
        self.entries.values().any(|entry| entry.failures > 0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The first letter of an ID is its namespace.
    fn writes(ids: &[&str]) -> Vec<Write> {
        ids.iter()
            .map(|id| Write { id: (*id).to_owned(), namespace: id[..1].to_owned(), ..Write::default() })
            .collect()
    }

    fn drain(queue: &mut WriteQueue) -> Vec<String> {
        std::iter::from_fn(|| queue.pop()).map(|write| write.id).collect()
    }

    #[test]
    fn namespaces_take_turns() {
        let mut queue = WriteQueue::default();
        queue.replace(writes(&["a1", "a2", "a3", "b1", "c1"]), Instant::now());
        assert_eq!(drain(&mut queue), ["a1", "b1", "c1", "a2", "a3"]);
    }

    #[test]
    fn an_object_that_keeps_changing_does_not_starve_another() {
        let mut queue = WriteQueue::default();
        queue.replace(writes(&["a-busy-1", "a-quiet"]), Instant::now());
        queue.pop();
        queue.replace(writes(&["a-busy-2", "a-quiet"]), Instant::now());
        assert_eq!(drain(&mut queue), ["a-quiet", "a-busy-2"]);
    }

    #[test]
    fn a_new_translation_neither_repeats_a_write_nor_resets_its_backoff() {
        let now = Instant::now();
        let all = writes(&["a-done", "a-failed", "a-in-flight"]);
        let mut queue = WriteQueue::default();
        queue.replace(all.clone(), now);
        drain(&mut queue);
        queue.finish("a-done", true, now);
        queue.finish("a-failed", false, now);
        queue.replace(all.clone(), now);
        assert!(drain(&mut queue).is_empty() && queue.has_failures());
        queue.replace(all, now + BACKOFF_MAX);
        assert_eq!(drain(&mut queue), ["a-failed"]);
    }
}
