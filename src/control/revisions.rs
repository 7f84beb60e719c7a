//! Stored revisions of the gateway configuration, and automatic rollback: of an unconfirmed trial, and canary
//! rollback on errors.
//!
//! A configuration on trial is rolled back by the leader unless it is confirmed in time. Every node counts
//! down, so that the next leader continues where the last one stopped. A node that sees a trial begin uses
//! its monotonic clock alone. A node that learns of a trial late, as after a restart, subtracts the
//! wall-clock time since the change was made.

pub mod losses;
pub mod renames;

use std::sync::Arc;
use std::time::Duration;

use api::config::ConfigSource;
use cluster::replica::Replica;
use config::gateway::GatewayConfiguration;
use config::units::show_duration;
use state::accounts::Accounts;
use state::ids::Revision;
use state::proposal::ProposeError;
use state::revisions::{ChangeKind, RevisionNote, StoredRevision, Trial};
use state::view::View;
use telemetry::canary::CohortCounts;
use tokio::sync::oneshot;
use tracing::{info, warn};
use world::{BootNs, UnixMs, World};

use self::losses::{Losses, keep_history};
use crate::provider::Providers;

/// How often a trial's deadline and error rate are checked.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// The longest message of a revision.
pub const MESSAGE_CHARS_MAX: usize = 1_000;

#[derive(Debug, thiserror::Error)]
pub enum RevisionError {
    #[error("There is no gateway configuration yet. Apply one with `quorumgate apply FILE`.")]
    NoConfiguration,
    #[error("Revision {0} is not in the history. `quorumgate history` shows the available revisions.")]
    NotFound(u64),
    /// This version rejects a configuration that another version stored.
    #[error("{diagnostics}")]
    Invalid { diagnostics: String },
}

/// A revision from the history, or the active one for `None`.
///
/// # Errors
/// If the history does not have it.
pub fn find(view: &View, revision: Option<u64>) -> Result<&StoredRevision, RevisionError> {
    let active = view.history.back().ok_or(RevisionError::NoConfiguration)?;
    let Some(revision) = revision else { return Ok(active) };
    view.history.iter().find(|stored| stored.revision.0 == revision).ok_or(RevisionError::NotFound(revision))
}

/// Parses a stored revision, so that it can be applied again.
///
/// # Errors
/// If this version rejects it.
pub fn parse(stored: &StoredRevision) -> Result<ConfigSource, RevisionError> {
    let json = stored.json();
    let document = GatewayConfiguration::from_canonical_json(&json).map_err(|errors| {
        RevisionError::Invalid { diagnostics: config::diagnostic::render("document", &json, &errors) }
    })?;
    Ok(ConfigSource {
        document,
        text: stored.note.as_ref().and_then(|note| note.yaml()).map(String::from),
        contracts: Vec::new(),
    })
}

/// The deadline of the current trial on this node's monotonic clock.
#[derive(Debug, Default)]
struct Countdown(Option<(Revision, BootNs)>);

impl Countdown {
    /// Returns the deadline, or `None` without a trial. `elapsed` is the age of the trial, and is used only
    /// when it is first seen.
    fn deadline(&mut self, trial: Option<Trial>, now: BootNs, elapsed: Duration) -> Option<BootNs> {
        let known = self.0;
        self.0 = trial.map(|trial| match known {
            Some((since, end)) if since == trial.since => (since, end),
            _ => (trial.since, now.plus(Duration::from_millis(trial.within_ms).saturating_sub(elapsed))),
        });
        self.0.map(|(_, end)| end)
    }
}

/// The wall-clock time since the current trial began. If its first revision has left the history, since the
/// oldest later one.
fn trial_age(view: &View, now: UnixMs) -> Duration {
    let Some(trial) = view.trial else { return Duration::ZERO };
    let revisions = view.history.iter().filter(|stored| stored.revision >= trial.since);
    let began = revisions.filter_map(|stored| stored.note.as_ref()).next().map_or(now, |note| note.at);
    Duration::from_millis(now.0.saturating_sub(began.0))
}

/// Rolls back a trial that is not confirmed in time, and a canary with a higher error rate than the baseline.
/// Runs until dropped.
///
/// `cohorts` returns this node's response counts for the canary of a revision and for the baseline.
pub async fn supervise_trials(
    replica: Replica,
    providers: Providers,
    world: World,
    cohorts: impl Fn(Revision) -> [CohortCounts; 2] + Send,
) {
    let mut views = replica.views();
    let mut countdown = Countdown::default();
    let mut is_first_view = true;

    loop {
        let view = Arc::clone(&views.borrow_and_update());
        let now = world.clock.boot();

        // With a valid view lease, this node was up to date a moment ago, so a trial that it has not seen
        // before is new.
        let is_up_to_date = !is_first_view && replica.view_lease().is_some_and(|end| end > now);
        is_first_view = false;
        let elapsed = if is_up_to_date { Duration::ZERO } else { trial_age(&view, world.clock.wall()) };
        let deadline = countdown.deadline(view.trial, now, elapsed);

        // Only the leader enforces the deadline.
        let is_overdue = view.is_leader && deadline.is_some_and(|deadline| deadline <= now);
        let reason = view.trial.and_then(|trial| rollback_reason(trial, is_overdue, &cohorts));
        if let Some((trial, reason)) = view.trial.zip(reason) {
            match roll_back(&replica, &providers, &world, &view, trial, &reason).await {
                Ok(()) => info!(revision = trial.since.0, reason, "rolled back the configuration"),
                Err(error) => warn!(
                    revision = trial.since.0,
                    reason, %error, "configuration rollback failed, will retry"
                ),
            }
        }

        // A view that is held keeps its version of all tenants and keys in memory.
        let has_trial = view.trial.is_some();
        drop(view);
        tokio::select! {
            // If the replica has stopped, its supervisor reports the cause.
            changed = views.changed() => if changed.is_err() { std::future::pending::<()>().await },
            () = world.clock.sleep(CHECK_INTERVAL), if has_trial => {}
        }
    }
}

/// Why `trial` must be rolled back now, or `None` if it continues.
fn rollback_reason(
    trial: Trial,
    is_overdue: bool,
    cohorts: impl Fn(Revision) -> [CohortCounts; 2],
) -> Option<String> {
    // Any node may roll back a canary, based on its own traffic.
    if trial.clients.is_some() {
        let [canary, baseline] = cohorts(trial.since);
        if canary.is_worse_than(baseline) {
            return Some(format!(
                "{} of {} canary requests failed, compared with {} of {} in the baseline",
                canary.errors, canary.responses, baseline.errors, baseline.responses
            ));
        }
    }
    if !is_overdue {
        return None;
    }

    let within = show_duration(Duration::from_millis(trial.within_ms));
    Some(format!("revision {} was not confirmed within {within}", trial.since.0))
}

#[derive(Debug, thiserror::Error)]
enum RollbackError {
    #[error(transparent)]
    Revision(#[from] RevisionError),
    #[error("parsing the configuration panicked")]
    ParserPanicked,
    #[error(transparent)]
    ProviderKeys(Box<dyn std::error::Error + Send + Sync>),
    #[error(transparent)]
    Proposal(#[from] ProposeError),
}

/// The configuration that ends a trial, and warnings about what tenants lose. No operator is there to confirm
/// a loss, so it deletes no past periods.
fn rollback_target(
    view: &View,
    accounts: &Accounts,
    trial: Trial,
) -> Result<(ConfigSource, Vec<String>), RevisionError> {
    let mut source = parse(find(view, Some(trial.back_to.0))?)?;
    let mut warnings = keep_history(&mut source.document, accounts);
    if !warnings.is_empty() {
        source.text = None;
    }
    let active = view.configuration.clone().unwrap_or_default();
    warnings.extend(Losses::of(&active, &source.document, &view.tenants, &view.keyring, accounts).warnings());
    Ok((source, warnings))
}

async fn roll_back(
    replica: &Replica,
    providers: &Providers,
    world: &World,
    view: &Arc<View>,
    trial: Trial,
    reason: &str,
) -> Result<(), RollbackError> {
    let accounts = Arc::clone(&replica.accounts().borrow());
    let base = Arc::clone(view);
    let (sender, parsed) = oneshot::channel();
    let parse_target = move || drop(sender.send(rollback_target(&base, &accounts, trial)));
    // Parsing a large configuration would stall the admin API.
    world.domains.blocking(Box::new(parse_target)).await;
    let (ConfigSource { mut document, text, .. }, warnings) =
        parsed.await.map_err(|_| RollbackError::ParserPanicked)??;

    providers
        .fill_published_keys(view, &mut document)
        .await
        .map_err(|error| RollbackError::ProviderKeys(error.into()))?;

    let mut message = format!("rollback to revision {}: {reason}", trial.back_to.0);
    if !warnings.is_empty() {
        message += &format!(". {}", warnings.join(" "));
    }
    let note = RevisionNote {
        at: world.clock.wall(),
        by: "quorumgate".to_owned(),
        message: message.chars().take(MESSAGE_CHARS_MAX).collect(),
        text,
        lasting: ChangeKind::Rollback(trial.since),
    };

    match replica.apply_configuration(Arc::new(document), Some(view.revision), Some(note)).await {
        Ok(_) => {
            for warning in warnings {
                warn!(revision = trial.since.0, warning, "the rollback affects tenants");
            }
            Ok(())
        }
        // The trial was confirmed at the last moment, or another node rolled it back first.
        Err(ProposeError::Rejected(_)) if replica.view().trial != Some(trial) => Ok(()),
        Err(error) => Err(error.into()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_trial_gets_its_own_full_duration() {
        let second = |s: u64| BootNs(s * 1_000_000_000);
        let trial = |since| {
            Some(Trial { since: Revision(since), back_to: Revision(1), within_ms: 5_000, clients: None })
        };
        let mut countdown = Countdown::default();
        let mut end = |trial, now| countdown.deadline(trial, now, Duration::ZERO);
        assert_eq!(end(None, second(1)), None);
        assert_eq!(end(trial(2), second(2)), Some(second(7)));
        assert_eq!(end(trial(2), second(6)), Some(second(7)));
        assert_eq!(end(trial(3), second(6)), Some(second(11)));
        assert_eq!(end(None, second(6)), None);
        assert_eq!(end(trial(3), second(9)), Some(second(14)));
    }

    #[test]
    fn a_trial_that_is_seen_late_has_only_its_remaining_time() {
        let trial = Some(Trial { since: Revision(2), back_to: Revision(1), within_ms: 5_000, clients: None });
        let now = BootNs(0);
        let end = |elapsed_s| Countdown::default().deadline(trial, now, Duration::from_secs(elapsed_s));
        assert_eq!(end(3), Some(now.plus(Duration::from_secs(2))));
        assert_eq!(end(60), Some(now));
    }
}
