//! Earlier revisions of the gateway configuration: the cluster keeps the last ones, as they were written, and can go back to them.
//!
//! A configuration on trial goes back by itself unless somebody confirms it in time. The leader takes it back. Every node counts the
//! time from when it learned of the trial, so that the next leader goes on where the last one died.

use std::sync::Arc;
use std::time::Duration;

use cluster::replica::{ProposeError, Replica};
use cluster::state::documents::{Edition, Lasting, Note, Trial};
use cluster::state::ids::Revision;
use cluster::view::View;
use cluster::world::{BootNs, World};
use config::gateway::GatewayConfiguration;
use config::units::show_duration;
use serde::{Deserialize, Serialize};
use tracing::{info, warn};

use crate::provider::Providers;
use crate::telemetry::fared::Fared;

/// How often a trial is looked at.
const LOOK_EVERY: Duration = Duration::from_millis(500);

/// A gateway configuration, and the text that it was read from.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Written {
    /// With the texts of its public key files.
    pub document: GatewayConfiguration,
    /// None: it is not kept, and the configuration is shown in canonical form.
    pub text: Option<String>,
}

/// An edition that the cluster keeps.
///
/// # Errors
/// Which ones it keeps.
pub fn edition(view: &View, revision: Option<u64>) -> Result<&Edition, String> {
    let newest = view.history.back().ok_or("no gateway configuration yet: `quorumgate apply FILE`")?;
    let Some(revision) = revision else { return Ok(newest) };
    let found = view.history.iter().find(|edition| edition.revision.0 == revision);
    found.ok_or_else(|| {
        format!("found no revision {revision}, wanted one of those that `quorumgate history` shows")
    })
}

/// The configuration of an edition, as it can be applied again.
///
/// # Errors
/// If this version does not read it any more.
pub fn written(edition: &Edition) -> Result<Written, String> {
    let document = GatewayConfiguration::from_canonical_json(&edition.json)
        .map_err(|mistakes| config::mistake::render("document", &edition.json, &mistakes))?;
    Ok(Written { document, text: edition.note.as_ref().and_then(|note| note.text.clone()) })
}

/// When a trial ends, as this node counts.
#[derive(Debug, Default)]
struct Countdown(Option<(Revision, BootNs)>);

impl Countdown {
    /// None: nothing is on trial.
    fn end(&mut self, trial: Option<Trial>, now: BootNs) -> Option<BootNs> {
        let known = self.0;
        self.0 = trial.map(|trial| match known {
            Some((since, end)) if since == trial.since => (since, end),
            _ => (trial.since, now.plus(Duration::from_millis(trial.within_ms))),
        });
        self.0.map(|(_, end)| end)
    }
}

/// Takes configurations back that nobody confirms, or that some clients try and fare worse with, as long as this node runs.
///
/// - `fared`: clients who try the configuration of a revision, and the others, as this node has answered them.
pub async fn keep_trials(
    replica: Replica,
    providers: Providers,
    world: World,
    fared: impl Fn(Revision) -> [Fared; 2] + Send,
) {
    let mut views = replica.views();
    let mut countdown = Countdown::default();
    loop {
        let view = Arc::clone(&views.borrow_and_update());
        let now = world.clock.boot();
        let end = countdown.end(view.trial, now);
        let canary = view.trial.filter(|trial| trial.clients.is_some()).map(|trial| trial.since);
        let [tried, others] = canary.map(&fared).unwrap_or_default();
        let why = match (view.trial, end) {
            // Any node may notice it.
            (Some(_), _) if canary.is_some() && tried.is_worse_than(others) => Some(format!(
                "{} of {} answers failed, and {} of {} without it",
                tried.bad, tried.all, others.bad, others.all
            )),
            (Some(trial), Some(end)) if end <= now && view.is_leader => {
                let within = show_duration(Duration::from_millis(trial.within_ms));
                Some(format!("nobody confirmed {} within {within}", trial.since.0))
            }
            _ => None,
        };
        if let (Some(why), Some(trial)) = (why, view.trial) {
            match take_back(&replica, &providers, &world, &view, trial, &why).await {
                Ok(()) => info!(revision = trial.since.0, why, "the configuration before is in force again"),
                Err(error) => warn!(
                    revision = trial.since.0,
                    why, error, "the configuration could not be taken back yet"
                ),
            }
        }
        tokio::select! {
            // When the replica has ended, others say why.
            changed = views.changed() => if changed.is_err() { std::future::pending::<()>().await },
            () = world.clock.sleep(LOOK_EVERY), if view.trial.is_some() => {}
        }
    }
}

async fn take_back(
    replica: &Replica,
    providers: &Providers,
    world: &World,
    view: &View,
    trial: Trial,
    why: &str,
) -> Result<(), String> {
    let Written { mut document, text } = written(edition(view, Some(trial.back_to.0))?)?;
    providers.fill(view, &mut document).await?;
    let note = Note {
        at: world.clock.wall(),
        by: "quorumgate".to_owned(),
        message: format!("back to revision {}: {why}", trial.back_to.0),
        text,
        lasting: Lasting::Back(trial.since),
    };
    match replica.apply_document(Arc::new(document), Some(view.revision), Some(note)).await {
        Ok(_) => Ok(()),
        // Somebody has confirmed it at the last moment, or was first.
        Err(ProposeError::Refused(_)) if replica.view().trial != Some(trial) => Ok(()),
        Err(why) => Err(why.to_string()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_trial_has_its_whole_time_and_the_next_one_has_its_own() {
        let second = |s: u64| BootNs(s * 1_000_000_000);
        let trial = |since| {
            Some(Trial { since: Revision(since), back_to: Revision(1), within_ms: 5_000, clients: None })
        };
        let mut countdown = Countdown::default();
        assert_eq!(countdown.end(None, second(1)), None);
        assert_eq!(countdown.end(trial(2), second(2)), Some(second(7)));
        assert_eq!(countdown.end(trial(2), second(6)), Some(second(7)));
        assert_eq!(countdown.end(trial(3), second(6)), Some(second(11)));
        assert_eq!(countdown.end(None, second(6)), None);
        assert_eq!(countdown.end(trial(3), second(9)), Some(second(14)));
    }
}
