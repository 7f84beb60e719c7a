//! Keeps the cluster's endpoint sets equal to the EndpointSlices. It waits for no translation, revision or
//! node.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use api::PageSize;
use api::endpoint_sets::{
    EndpointSetQuery, LIST_ENDPOINT_SETS, SetEndpoint, WRITE_ENDPOINT_SETS, WriteEndpointSetsRequest,
};
use kubernetes::{Kind, Translation};
use tokio::sync::Mutex;
use tokio::time::{Instant, MissedTickBehavior, interval, sleep};

use crate::admin::AdminError;
use crate::garbage::Garbage;
use crate::revision::Active;
use crate::run::Context;
use crate::system::{backoff, blocking};

const AUDIT_INTERVAL: Duration = Duration::from_secs(5);
const BACKOFF_MAX: Duration = Duration::from_secs(1);

type Sets = BTreeMap<String, Vec<SetEndpoint>>;
type Changes = Vec<(String, Option<Vec<SetEndpoint>>)>;

pub struct Endpoints<'a> {
    context: &'a Context,
    users: RefCell<Users>,
    /// Locked from reading the cache until the write has completed, so that older endpoints never overwrite
    /// newer ones.
    records: Mutex<Records>,
}

/// What refers to endpoint sets.
#[derive(Clone, Default)]
struct Users {
    active: Option<Arc<Active>>,
    committed: Option<Arc<Translation>>,
    /// Its revision is about to be applied.
    upcoming: Option<Arc<Translation>>,
}

#[derive(Default)]
struct Records {
    stored: Sets,
    /// Of the last list. `None` if `stored` cannot be trusted.
    version: Option<u64>,
    garbage: Garbage,
}

impl<'a> Endpoints<'a> {
    pub fn new(context: &'a Context) -> Self {
        Self { context, users: RefCell::default(), records: Mutex::default() }
    }

    pub fn set_active(&self, active: Arc<Active>) {
        self.users.borrow_mut().active = Some(active);
    }

    /// Lists the sets again before the next write.
    pub async fn invalidate(&self) {
        self.records.lock().await.version = None;
    }

    /// Writes the sets of a translation before its revision.
    pub async fn prepare(&self, translation: &Arc<Translation>) -> Result<(), AdminError> {
        self.users.borrow_mut().upcoming = Some(Arc::clone(translation));
        let mut records = self.records.lock().await;
        let is_stored = |name| records.stored.contains_key(name);
        let committed = self.users.borrow().committed.clone();
        let is_followed = committed.is_some_and(|it| it.endpoint_sets.sets == translation.endpoint_sets.sets);
        if is_followed && records.version.is_some() && translation.endpoint_sets.sets.keys().all(is_stored) {
            return Ok(());
        }
        self.sync(&mut records, &[]).await
    }

    /// The prepared translation has replaced the previous one.
    pub fn commit(&self) {
        let mut users = self.users.borrow_mut();
        users.committed = users.upcoming.take();
    }

    pub async fn run(&self) {
        let mut changes = self.context.cache.endpoint_changes.subscribe();
        let mut audits = interval(AUDIT_INTERVAL);
        audits.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut failures = 0;

        loop {
            let is_audit = tokio::select! {
                _ = audits.tick() => true,
                _ = changes.changed() => false,
            };
            if self.context.health.leader.record("update endpoints", self.step(is_audit).await).is_some() {
                failures = 0;
            } else {
                failures += 1;
                sleep(backoff(failures, BACKOFF_MAX)).await;
                changes.mark_changed();
            }
        }
    }

    async fn step(&self, is_audit: bool) -> Result<(), AdminError> {
        let mut records = self.records.lock().await;
        if is_audit && let Some(known) = records.version.take() {
            let query = EndpointSetQuery { after: None, limit: PageSize::try_from(1).ok() };
            let page = self.context.admin.call(LIST_ENDPOINT_SETS.with_query(&query)).await?;
            records.version = (page.version == known).then_some(known);
        }
        self.sync(&mut records, &[Kind::EndpointSlice]).await
    }

    /// Does nothing unless the `required` kinds are synced.
    async fn sync(&self, records: &mut Records, required: &[Kind]) -> Result<(), AdminError> {
        let Users { active, committed, upcoming } = self.users.borrow().clone();
        let Some(active) = active else { return Ok(()) };
        if committed.is_none() && upcoming.is_none() {
            return Ok(());
        }

        if records.version.is_none() {
            self.list(records).await?;
        }

        let Some(objects) = self.context.cache.snapshot(required) else { return Ok(()) };
        let resolve = move || -> Sets {
            committed
                .iter()
                .chain(&upcoming)
                .flat_map(|translation| translation.backends.endpoint_sets(&objects).sets)
                .collect()
        };
        let wanted = blocking(resolve).await;

        let upstreams = active.document.upstreams.iter();
        let in_use: BTreeSet<&str> =
            upstreams.filter_map(|upstream| Some(upstream.endpoint_set.as_ref()?.as_str())).collect();
        let is_removable = |name: &str| kubernetes::is_generated(name) && !in_use.contains(name);
        let changes = records.changes(wanted, &is_removable, Instant::now());
        self.write(records, changes).await
    }

    async fn list(&self, records: &mut Records) -> Result<(), AdminError> {
        let mut query = EndpointSetQuery::default();
        let mut first_version = None;
        records.stored.clear();
        loop {
            let page = self.context.admin.call(LIST_ENDPOINT_SETS.with_query(&query)).await?;
            first_version.get_or_insert(page.version);
            query.after = if page.is_more { page.sets.last().map(|last| last.name.clone()) } else { None };
            records.stored.extend(page.sets.into_iter().map(|set| (set.name, set.endpoints)));
            if query.after.is_none() {
                records.version = first_version;
                return Ok(());
            }
        }
    }

    /// A rejected batch does not stop the others.
    async fn write(&self, records: &mut Records, changes: Changes) -> Result<(), AdminError> {
        let mut result = Ok(());
        for batch in WriteEndpointSetsRequest::batches(changes) {
            match self.context.admin.call(WRITE_ENDPOINT_SETS.with_body(&batch)).await {
                Ok(_) => {
                    tracing::debug!(sets = batch.sets.len(), "wrote endpoint sets");
                    self.context.health.metrics.lock().record_writes += 1;
                    for (name, set) in batch.sets {
                        match set {
                            Some(set) => records.stored.insert(name, set),
                            None => records.stored.remove(&name),
                        };
                    }
                }
                Err(error) if error.is_rejection() => result = Err(error),
                Err(error) => {
                    records.version = None;
                    return Err(error);
                }
            }
        }
        result
    }
}

impl Records {
    /// Removals come first, because they make room.
    fn changes(&mut self, wanted: Sets, is_removable: &dyn Fn(&str) -> bool, now: Instant) -> Changes {
        let unused = self.stored.keys().filter(|name| !wanted.contains_key(*name) && is_removable(name));
        let removed = self.garbage.collect(unused, now).into_iter().map(|name| (name, None));
        let changed = wanted.into_iter().filter(|(name, set)| self.stored.get(name) != Some(set));
        removed.chain(changed.map(|(name, set)| (name, Some(set)))).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn set(port: u16) -> Vec<SetEndpoint> {
        vec![SetEndpoint::ready(([10, 0, 0, 1], port).into())]
    }

    #[test]
    fn only_differences_are_written_and_only_own_sets_are_removed() {
        let stored =
            ["same", "scaled-to-0", "unused", "foreign"].map(|name| (name.to_owned(), set(80))).into();
        let mut records = Records { stored, ..Records::default() };
        let wanted = Sets::from([("same".to_owned(), set(80)), ("scaled-to-0".to_owned(), Vec::new())]);
        let mut changes_at = |now| records.changes(wanted.clone(), &|name| name != "foreign", now);
        let start = Instant::now();
        let mut expected = vec![("scaled-to-0".to_owned(), Some(Vec::new()))];
        assert_eq!(changes_at(start), expected);
        expected.insert(0, ("unused".to_owned(), None));
        assert_eq!(changes_at(start + Duration::from_mins(1)), expected);
    }
}
