//! The active gateway configuration, its revision history, and trials with automatic rollback.

use std::borrow::Cow;
use std::collections::VecDeque;
use std::sync::Arc;

use config::gateway::GatewayConfiguration;
use config::units::Percentage;
use serde::{Deserialize, Serialize};
use world::UnixMs;

use super::command::{ConfigChange, ConfigChangeError};
use super::digest::Digester;
use super::ids::{ClusterTime, Revision};
use super::migration::{OldRules, format1};
use super::stored_json::unpack;

/// Who changed the configuration, and why.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RevisionNote {
    /// By the clock of the node that received the change.
    pub at: UnixMs,
    /// The author's name, as the admin API has recorded it.
    pub by: String,
    pub message: String,
    /// The configuration source. `None` if it exceeded [`RevisionNote::TEXT_BYTES_MAX`], or was sent as
    /// canonical JSON. It can have old key names, so parse only what [`RevisionNote::yaml`] returns.
    pub text: Option<String>,
    pub lasting: ChangeKind,
}

impl RevisionNote {
    /// Maximum size of a stored source. Together with the canonical JSON, it must fit into one peer message.
    pub const TEXT_BYTES_MAX: usize = 3 << 19;
}

/// How a change relates to trials.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ChangeKind {
    /// It is permanent, and confirms the current trial.
    Permanent,
    /// It is rolled back automatically unless it is confirmed in time.
    Trial {
        /// Time allowed for the confirmation.
        within_ms: u64,
        /// The share of clients that get it as a canary. `None` for all.
        clients: Option<Percentage>,
    },
    /// It only refreshes an issuer's published keys (JWKS), so the current trial continues.
    KeyRefresh,
    /// It rolls back the trial that started with this revision.
    Rollback(Revision),
    /// Like `Permanent`, and it records the ID of the content that a deployment tool has
    /// applied.
    Tracked(u128),
}

/// The newest revision with a content ID, and that ID. Later changes and rollbacks keep it.
pub fn last_tracked(history: &VecDeque<StoredRevision>) -> Option<(Revision, u128)> {
    history.iter().rev().find_map(|stored| match stored.note.as_ref()?.lasting {
        ChangeKind::Tracked(content_id) => Some((stored.revision, content_id)),
        _ => None,
    })
}

/// A configuration that has not been confirmed yet.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Trial {
    /// Its first revision.
    pub since: Revision,
    /// The revision to roll back to.
    pub back_to: Revision,
    /// Time allowed for the confirmation.
    pub within_ms: u64,
    /// The share of clients that get it as a canary. `None` for all.
    pub clients: Option<Percentage>,
}

/// A configuration revision in the history.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StoredRevision {
    pub revision: Revision,
    /// When it was applied, in cluster time.
    pub applied_at: ClusterTime,
    /// Canonical JSON, as this version interprets it. It may be compressed.
    pub(super) json: Arc<str>,
    /// The JSON in the log and in snapshots. It differs from `json` only for a revision of format 1.
    pub(super) stored_json: Arc<str>,
    /// Identifies the request that created it.
    pub request_id: u128,
    /// Author and reason. Only revisions of format 1 have none.
    pub note: Option<Arc<RevisionNote>>,
}

impl StoredRevision {
    /// The canonical JSON. Decompressing it takes milliseconds for thousands of routes.
    pub fn json(&self) -> Cow<'_, str> {
        // It was decompressed when it was applied. If it is corrupt nevertheless, the caller's parser reports
        // that.
        unpack(&self.json).unwrap_or(Cow::Borrowed(&self.json))
    }

    /// Applies the migration from format 1, if the revision needs it, to its JSON and to `document`, which
    /// was read from it.
    fn migrate(&mut self, document: &mut GatewayConfiguration) {
        if self.note.is_none() && format1::migrate(document) {
            self.json = document.to_canonical_json().into();
        }
    }
}

/// Recent revisions, and the newest one in parsed form.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RevisionHistory {
    history: Arc<VecDeque<StoredRevision>>,
    configuration: Option<Arc<GatewayConfiguration>>,
    trial: Option<Trial>,
}

impl RevisionHistory {
    /// Number of revisions that are kept, apart from key refreshes.
    const HISTORY_MAX: usize = 32;
    /// Number of key refreshes that are kept. They have their own limit, so that a provider that rotates its
    /// keys every few hours does not evict the operators' revisions.
    const KEY_REFRESHES_MAX: usize = 8;

    /// The active configuration.
    pub fn configuration(&self) -> Option<&Arc<GatewayConfiguration>> {
        self.configuration.as_ref()
    }

    /// The active revision, or 0 before the first.
    pub fn revision(&self) -> Revision {
        self.history.back().map_or(Revision(0), |stored| stored.revision)
    }

    /// The recent revisions, oldest first. The rollback target of a trial and [`last_tracked`] are never
    /// evicted.
    pub fn history(&self) -> &Arc<VecDeque<StoredRevision>> {
        &self.history
    }

    /// `None` if the active configuration is permanent.
    pub fn trial(&self) -> Option<Trial> {
        self.trial
    }

    /// Confirms a trial. Repeating the confirmation succeeds too.
    pub(super) fn confirm(&mut self, since: Revision) -> Result<(), ConfigChangeError> {
        let note_of = |stored: &StoredRevision| stored.note.as_ref().map(|note| note.lasting);
        let mut later = self.history.iter().skip_while(|stored| stored.revision != since).map(note_of);
        let was_trial = matches!(later.next(), Some(Some(ChangeKind::Trial { .. })));
        let was_rolled_back = later.any(|lasting| lasting == Some(ChangeKind::Rollback(since)));
        let is_over = self.trial.is_none() && was_trial && !was_rolled_back;
        if self.trial.take_if(|trial| trial.since == since).is_some() || is_over {
            return Ok(());
        }
        Err(ConfigChangeError::NotOnTrial(since))
    }

    /// Replaces the source of the active revision with an equivalent one.
    pub(super) fn replace_source(&mut self, note: &RevisionNote) {
        let newest = self.history.back().and_then(|newest| newest.note.as_deref());
        if note.text.is_none() || newest.is_some_and(|newest| newest.text == note.text) {
            return;
        }
        let text = note.text.clone();
        let note = newest.map_or_else(|| note.clone(), |newest| RevisionNote { text, ..newest.clone() });
        if let Some(newest) = Arc::make_mut(&mut self.history).back_mut() {
            newest.note = Some(Arc::new(note));
            if newest.json != newest.stored_json {
                // With a note, the revision is no longer one of format 1.
                newest.json = newest.stored_json.clone();
                self.configuration = read(&newest.json).ok().map(Arc::new);
            }
        }
    }

    /// Records the content ID of a change that creates no revision. Rollbacks keep their kind, which
    /// [`Self::confirm`] reads.
    fn track(&mut self, content_id: u128) {
        let mut notes =
            Arc::make_mut(&mut self.history).iter_mut().rev().filter_map(|stored| stored.note.as_mut());
        if let Some(note) = notes.find(|note| !matches!(note.lasting, ChangeKind::Rollback(_))) {
            Arc::make_mut(note).lasting = ChangeKind::Tracked(content_id);
        }
    }

    /// Checks whether a change with this note is allowed.
    pub(super) fn check_allowed(&self, note: &RevisionNote) -> Result<(), ConfigChangeError> {
        match note.lasting {
            ChangeKind::Rollback(since) if self.trial.is_none_or(|trial| trial.since != since) => {
                Err(ConfigChangeError::NotOnTrial(since))
            }
            ChangeKind::Trial { .. } if self.history.is_empty() => Err(ConfigChangeError::NoRollbackTarget),
            _ => Ok(()),
        }
    }

    /// Whether `json` is the active configuration.
    pub(super) fn is_active(&self, json: &str) -> bool {
        self.history
            .back()
            .is_some_and(|newest| unpack(&newest.stored_json).is_ok_and(|active| active == json))
    }

    /// Whether the active revision was changed by the migration from format 1.
    pub(super) fn is_migrated(&self) -> bool {
        self.history.back().is_some_and(|newest| newest.json != newest.stored_json)
    }

    /// Starts, continues or ends a trial, as `note` demands. `next` is the revision that the change creates,
    /// if any.
    pub(super) fn update_trial(&mut self, note: Option<&RevisionNote>, next: Option<Revision>) {
        self.trial = match (note.map_or(ChangeKind::Permanent, |note| note.lasting), next) {
            (ChangeKind::Trial { within_ms, clients }, Some(since)) => {
                let back_to = self.trial.map_or(self.revision(), |before| before.back_to);
                Some(Trial { since, back_to, within_ms, clients })
            }
            (ChangeKind::KeyRefresh, _) | (ChangeKind::Trial { .. }, None) => self.trial,
            (ChangeKind::Tracked(content_id), None) => {
                self.track(content_id);
                None
            }
            (ChangeKind::Permanent | ChangeKind::Rollback(_) | ChangeKind::Tracked(_), _) => None,
        };
    }

    /// The revision that this request has already created.
    pub(super) fn revision_of_request(&self, request_id: u128) -> Option<Revision> {
        let mut revisions = self.history.iter();
        revisions.find(|stored| stored.request_id == request_id).map(|stored| stored.revision)
    }

    pub(super) fn push(
        &mut self,
        change: &ConfigChange,
        mut document: GatewayConfiguration,
        applied_at: ClusterTime,
        old_rules: OldRules,
    ) -> Revision {
        let revision = Revision(self.revision().0 + 1);
        self.update_trial(change.note.as_deref(), Some(revision));
        let ConfigChange { json, request_id, note, .. } = change.clone();
        let mut newest =
            StoredRevision { revision, applied_at, stored_json: json.clone(), json, request_id, note };
        newest.migrate(&mut document);
        Arc::make_mut(&mut self.history).push_back(newest);
        let is_apart = |stored: &StoredRevision| {
            !old_rules.before_separate_key_refreshes()
                && stored.note.as_ref().is_some_and(|note| note.lasting == ChangeKind::KeyRefresh)
        };
        self.evict(Self::KEY_REFRESHES_MAX, is_apart);
        self.evict(Self::HISTORY_MAX, |stored| !is_apart(stored));
        self.configuration = Some(Arc::new(document));
        revision
    }

    /// Removes the oldest revisions of one kind, until `count_max` of them are left.
    fn evict(&mut self, count_max: usize, is_of_kind: impl Fn(&StoredRevision) -> bool) {
        let pinned = [
            self.trial.map(|trial| trial.back_to),
            last_tracked(&self.history).map(|(revision, _)| revision),
        ];
        let mut excess =
            self.history.iter().filter(|stored| is_of_kind(stored)).count().saturating_sub(count_max);
        Arc::make_mut(&mut self.history).retain(|stored| {
            let is_evicted = excess > 0 && is_of_kind(stored) && !pinned.contains(&Some(stored.revision));
            excess -= usize::from(is_evicted);
            !is_evicted
        });
    }

    pub(super) fn restored(
        mut history: VecDeque<StoredRevision>,
        trial: Option<Trial>,
    ) -> serde_json::Result<Self> {
        for stored in history.iter_mut().filter(|stored| stored.note.is_none()) {
            stored.migrate(&mut read(&stored.stored_json)?);
        }
        let newest = history.back();
        let document = newest.map(|stored| read(&stored.json).map(Arc::new)).transpose()?;
        Ok(Self { history: Arc::new(history), configuration: document, trial })
    }

    pub(super) fn digest(&self, into: &mut Digester) {
        for stored in self.history.iter() {
            into.number(stored.revision.0).number(stored.applied_at.0).wide(stored.request_id);
            into.bytes(stored.stored_json.as_bytes());
            if let Some(note) = &stored.note {
                into.number(note.at.0).bytes(note.by.as_bytes()).bytes(note.message.as_bytes());
                into.bytes(note.text.as_deref().unwrap_or_default().as_bytes());
            }
        }
        if let Some(Trial { since, back_to, within_ms, clients }) = self.trial {
            into.number(since.0).number(back_to.0).number(within_ms);
            into.number(clients.map_or(0, |clients| u32::from(clients).into()));
        }
    }
}

/// Parses canonical JSON, or its stored form.
pub(super) fn read(json: &str) -> serde_json::Result<GatewayConfiguration> {
    GatewayConfiguration::from_json_unchecked(&unpack(json).map_err(serde_json::Error::io)?)
}
