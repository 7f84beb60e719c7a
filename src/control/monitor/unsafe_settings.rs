//! The alert for an active revision with settings that `apply` would reject as unsafe.
//!
//! Such a revision was stored by an earlier version, or is a rollback to one. It keeps serving, because
//! an upgrade must not cause an outage.

use std::borrow::Cow;
use std::sync::Arc;
use std::time::Duration;

use api::config::CONTROLLER_NAME;
use api::monitoring::{Alert, AlertRule};
use config::diagnostic::Diagnostic;
use config::gateway::GatewayConfiguration;
use config::node::Severity;
use config::suppression::Suppressions;
use router::lint::Lints;
use router::policy::expressions::Programs;
use state::revisions::{ChangeKind, RevisionNote, StoredRevision};
use state::view::View;

use super::Monitor;

/// How often the active revision is compared with the last one that was checked. Checking thousands of routes
/// takes seconds, so a series of changes is not checked one by one.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// The settings that the alert names.
const LISTED_MAX: usize = 10;

impl Monitor {
    /// Checks each new revision. Never returns.
    pub(super) async fn find_unsafe_settings(self: &Arc<Self>) {
        let world = &self.node.world;
        let mut checked = None;
        loop {
            let view = self.node.replica.view();
            let revision = last_change(&view).map(|stored| stored.revision);
            if revision != checked {
                checked = revision;
                let subject = Subject::of(&view);
                let monitor = Arc::clone(self);
                let check = move || {
                    let found = subject.map_or_default(Subject::unsafe_settings);
                    *monitor.unsafe_settings.lock() = found;
                };
                // A view that is held keeps its version of all tenants and keys in memory.
                drop(view);
                world.domains.blocking(Box::new(check)).await;
            } else {
                drop(view);
            }
            world.clock.tick(CHECK_INTERVAL).await;
        }
    }
}

/// The newest revision that is not a refresh of an issuer's keys.
fn last_change(view: &View) -> Option<&StoredRevision> {
    let is_refresh = |note: &Arc<RevisionNote>| note.lasting == ChangeKind::KeyRefresh;
    view.history.iter().rev().find(|stored| !stored.note.as_ref().is_some_and(is_refresh))
}

/// What is needed to check the active revision.
struct Subject {
    configuration: Arc<GatewayConfiguration>,
    note: Option<Arc<RevisionNote>>,
    /// The newest note with YAML. Some changes store none, but do not withdraw its `suppress-warning`
    /// comments.
    commented: Option<Arc<RevisionNote>>,
}

impl Subject {
    /// `None` for a revision of the Kubernetes controller, whose routes have the precedence that Kubernetes
    /// prescribes.
    fn of(view: &View) -> Option<Self> {
        let note = last_change(view)?.note.clone();
        if note.as_ref().is_some_and(|note| note.by == CONTROLLER_NAME) {
            return None;
        }

        let mut notes = view.history.iter().rev().filter_map(|stored| stored.note.as_ref());
        let commented = notes.find(|note| note.text.is_some()).cloned();
        Some(Self { configuration: view.configuration.clone()?, note, commented })
    }

    fn unsafe_settings(self) -> Vec<Diagnostic> {
        let stored = text_of(&self.note).and_then(|text| config::gateway::parse(&text).ok());
        let generated = || config::gateway::parse(&config::export::to_yaml(&self.configuration)).ok();
        let Some(parsed) = stored.or_else(generated) else { return Vec::new() };

        let suppressions =
            Suppressions::read(&text_of(&self.commented).unwrap_or_default(), &parsed.value.routes);
        let programs = Programs::compile(parsed.value.expressions());
        Lints::of(&parsed.value, &programs, parsed.warnings, &suppressions).unsafe_settings
    }
}

fn text_of(note: &Option<Arc<RevisionNote>>) -> Option<Cow<'_, str>> {
    note.as_ref()?.yaml()
}

pub(super) fn alert(settings: &[Diagnostic]) -> Option<Alert> {
    let summary = match settings.len() {
        0 => return None,
        1 => "The active configuration has an unsafe setting".to_owned(),
        count => format!("The active configuration has {count} unsafe settings"),
    };

    let mut alert = Alert::new(AlertRule::UnsafeConfiguration, "", Severity::Warning, &summary);
    alert.details.extend(settings.iter().take(LISTED_MAX).map(Diagnostic::message));
    Some(alert.with_detail("`quorumgate show | quorumgate check -` lists each one with its safe form"))
}

#[cfg(test)]
mod tests {
    use world::UnixMs;

    use super::*;

    const BYPASSED: &str = "upstreams: {u: {endpoints: 'http://127.0.0.1:1'}}
routes:
  - {name: admin, match: {path: /admin}, upstream: u, access: {api_keys: true}}
  - {name: v1, match: {path: /v1}, upstream: u, access: public, strip_prefix: true}
";

    fn note(text: Option<&str>) -> Option<Arc<RevisionNote>> {
        Some(Arc::new(RevisionNote {
            at: UnixMs(1),
            by: "ann".to_owned(),
            message: String::new(),
            text: text.map(str::to_owned),
            lasting: ChangeKind::Permanent,
        }))
    }

    fn found(text: Option<&str>, commented: Option<&str>) -> Vec<Diagnostic> {
        let configuration = Arc::new(config::gateway::parse(BYPASSED).expect("valid").value);
        Subject { configuration, note: note(text), commented: note(commented) }.unsafe_settings()
    }

    #[test]
    fn one_alert_names_the_settings_with_or_without_stored_yaml() {
        for text in [Some(BYPASSED), None, Some("{")] {
            let alert = alert(&found(text, text)).expect("an alert");
            assert_eq!(alert.key, "unsafe-configuration");
            assert!(alert.details[0].contains("/v1/admin"), "{alert:?}");
        }
    }

    #[test]
    fn a_suppression_outlasts_a_revision_without_yaml() {
        let message = found(Some(BYPASSED), None)[0].message();
        let (_, id) = message.split_once("[ID ").expect("an ID");
        let accepted = format!("{BYPASSED}# suppress-warning: {}\n", &id[..16]);

        assert_eq!(alert(&found(Some(&accepted), Some(&accepted))), None);
        assert_eq!(alert(&found(None, Some(&accepted))), None);
    }
}
