//! The base configuration: the files of `--config`, to which the Kubernetes objects are added.
//!
//! Each revision records the content ID of its base. While the files are invalid or rejected, the base of the
//! active revision stays in use, so the controller needs no storage of its own.

use crate::error::ControllerError;
use loader::Loaded;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use api::config::{APPLY_CONFIG, ChangeOptions, ConfigSource, REPORT_SOURCE, SourceReport};
use config::gateway::GatewayConfiguration;
use router::content_id::content_id_of_files;
use tokio::time::{Instant, sleep, timeout};

use crate::admin::AdminError;
use crate::leader::Channels;
use crate::run::Context;
use crate::system::{backoff, blocking};

pub const APPLY_TASK: &str = "apply the configuration files";
const POLL_INTERVAL: Duration = Duration::from_secs(2);
/// Changed files are read again after this time, because a partly written configuration may be valid.
const DEBOUNCE: Duration = Duration::from_millis(500);
const BACKOFF_MAX: Duration = Duration::from_secs(20);
/// How much later one pod may see a change of a ConfigMap than another.
const MOUNT_LAG_MAX: Duration = Duration::from_mins(2);
const REPORT_VALID_FOR_S: u16 = 90;

#[derive(Debug, Default, PartialEq)]
pub struct Base {
    pub document: GatewayConfiguration,
    /// The documents of its contracts, unless the cluster has them.
    pub contracts: Vec<String>,
    pub content_id: Option<String>,
    pub warnings: String,
    /// The same files without the billing defaults, if they rely on any. A cluster that has accepted the files
    /// in that form keeps it until they change, so that upgrading the controller changes no bill.
    pub without_billing_defaults: Option<Arc<Self>>,
}

#[derive(Clone, Debug)]
pub enum Files {
    Unread,
    Empty,
    Invalid,
    Valid {
        base: Arc<Base>,
        /// Whether this replica has seen the cluster use them.
        was_active: bool,
    },
}

/// `None` for a directory without a configuration.
pub fn read(path: &Path) -> Result<Option<Base>, ControllerError> {
    let Loaded { source, warnings } = match loader::load(path, &[]) {
        Err(error) if error.is_empty_directory() => return Ok(None),
        loaded => loaded?,
    };
    let ConfigSource { document, text, contracts } = source;

    let routes = document.route_names().map(|name| name.as_str());
    let upstreams = document.upstreams.iter().map(|upstream| upstream.name.as_str());
    let listeners = document.listeners.iter().map(|listener| listener.name.as_str());
    let quotas = document.quotas.iter().map(|quota| quota.name.as_str());
    if let Some(name) =
        routes.chain(upstreams).chain(quotas).chain(listeners).find(|name| kubernetes::is_generated(name))
    {
        return Err(ControllerError::ReservedName(name.to_owned()));
    }

    let content_id = Some(content_id_of_files(&document, text.as_deref()));
    let earlier = text.map(|text| document.without_billing_defaults(&text)).filter(|it| *it != document);
    let without_billing_defaults = earlier.map(|document| {
        Arc::new(Base {
            document,
            contracts: contracts.clone(),
            content_id: content_id.clone(),
            ..Base::default()
        })
    });
    Ok(Some(Base { document, contracts, content_id, warnings, without_billing_defaults }))
}

impl Files {
    fn base(&self) -> Option<&Arc<Base>> {
        match self {
            Self::Valid { base, .. } => Some(base),
            _ => None,
        }
    }

    /// The base that the cluster has accepted. `None` until a new cluster accepts the first files, because
    /// routes must not be served without their restrictions.
    pub fn accepted(
        &self,
        in_use: Option<&Arc<Base>>,
        active_id: Option<&str>,
        active: &GatewayConfiguration,
    ) -> Option<Arc<Base>> {
        let is_new = active_id.is_none()
            && !active.listeners.iter().any(|listener| kubernetes::is_generated(listener.name.as_str()));
        if is_new && !matches!(self, Self::Empty) {
            return None;
        }

        let known =
            self.base().into_iter().chain(in_use).find(|base| base.content_id.as_deref() == active_id);
        if let Some(known) = known {
            let earlier = known.without_billing_defaults.as_ref();
            let earlier = earlier.filter(|base| base.document.has_billing_settings_of(active));
            return Some(Arc::clone(earlier.unwrap_or(known)));
        }

        let document = kubernetes::base_of(active.clone());
        Some(Arc::new(Base { document, content_id: active_id.map(str::to_owned), ..Base::default() }))
    }

    /// The files, if they should replace the active base. A new leader must not undo a change that its own
    /// mount does not show yet.
    fn change(&self, active_id: Option<&str>, term_age: Duration) -> Option<&Arc<Base>> {
        let Self::Valid { base, was_active } = self else { return None };
        let may_be_outdated = *was_active && active_id.is_some() && term_age < MOUNT_LAG_MAX;
        (base.content_id.as_deref() != active_id && !may_be_outdated).then_some(base)
    }
}

/// Keeps [`Context::files`] up to date.
pub async fn follow_files(context: &Context) {
    loop {
        reload_files(context).await;

        let files = context.files.borrow().clone();
        if let Files::Valid { base, was_active: false } = files
            && context.admin.rollout().await.is_ok_and(|rollout| rollout.content_id == base.content_id)
        {
            context.files.send_replace(Files::Valid { base, was_active: true });
        }

        sleep(POLL_INTERVAL).await;
    }
}

async fn reload_files(context: &Context) {
    let read_now = async || {
        let path = context.options.config.clone();
        context.health.replica.record("read the configuration files", blocking(move || read(&path)).await)
    };

    let known = context.files.borrow().clone();
    let Some(loaded) = read_now().await else {
        context.files.send_replace(Files::Invalid);
        return;
    };
    let Some(base) = loaded else {
        let previous = context.files.send_replace(Files::Empty);
        if !matches!(previous, Files::Empty) {
            tracing::warn!(
                "the directory has no configuration files, so the cluster keeps the settings that it has"
            );
        }
        return;
    };
    if known.base().is_some_and(|known| known.content_id == base.content_id) {
        return;
    }

    sleep(DEBOUNCE).await;
    let is_stable = read_now().await.flatten().as_ref() == Some(&base);
    if is_stable {
        tracing::info!(content_id = base.content_id, "read the configuration files");
        base.warnings.lines().for_each(|line| tracing::warn!("{line}"));
        context.files.send_replace(Files::Valid { base: Arc::new(base), was_active: false });
    }
}

/// Hands changed files to the reconciler after a dry run. So no route waits while a node tries to fetch a
/// wrong JWKS URL.
pub async fn propose_changes(context: &Context, channels: &Channels) {
    let started = Instant::now();
    let mut updates = context.files.subscribe();
    let mut attempts = 0;
    let mut had_drift = true;

    loop {
        let files = updates.borrow_and_update().clone();
        // The reconciler reports a cluster that is unavailable.
        if let Ok(rollout) = context.admin.rollout().await {
            let has_drift = files.base().is_none_or(|base| base.content_id != rollout.content_id);
            // A report makes the node hash each new revision, so files that are active are reported only
            // once.
            if had_drift || has_drift {
                report_drift(context, &files).await;
            }
            had_drift = has_drift;

            if let Some(base) = files.change(rollout.content_id.as_deref(), started.elapsed()) {
                attempts += 1;
                match dry_run(context, base).await {
                    Ok(()) => drop(channels.candidate_base.send_replace(Some(Arc::clone(base)))),
                    Err(error) => context.health.leader.fail(APPLY_TASK, &error),
                }
            } else {
                attempts = 0;
                context.health.leader.succeed(APPLY_TASK);
            }
        }

        let _ = timeout(POLL_INTERVAL + backoff(attempts, BACKOFF_MAX), updates.changed()).await;
    }
}

async fn dry_run(context: &Context, base: &Base) -> Result<(), AdminError> {
    let source =
        ConfigSource { document: base.document.clone(), text: None, contracts: base.contracts.clone() };
    let options = ChangeOptions {
        dry_run: true,
        require_secrets: true,
        content_id: base.content_id.clone(),
        ..ChangeOptions::default()
    };
    context.admin.change(APPLY_CONFIG.with(&options, &source)).await.map(drop)
}

/// Feeds the alert `config-drift`.
async fn report_drift(context: &Context, files: &Files) {
    if matches!(files, Files::Invalid | Files::Valid { .. }) {
        let content_id = files.base().and_then(|base| base.content_id.clone());
        let report = SourceReport { content_id, valid_for_s: REPORT_VALID_FOR_S };
        if let Err(error) = context.admin.call(REPORT_SOURCE.with_body(&report)).await {
            tracing::debug!(%error, "cannot report drift");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn files(id: &str, was_active: bool) -> Files {
        Files::Valid {
            base: Arc::new(Base { content_id: Some(id.to_owned()), ..Base::default() }),
            was_active,
        }
    }

    #[test]
    fn after_a_restart_with_unusable_files_the_base_comes_from_the_active_revision() {
        let yaml = "routes: [{name: own, match: {path: /}, access: public, respond: {status: 200}}]";
        let active = config::gateway::parse(yaml).expect("valid").value;
        for files in [Files::Invalid, Files::Empty, files("rejected", false)] {
            let base = files.accepted(None, Some("accepted"), &active).expect("a base");
            assert_eq!(base.document, active);
            assert_eq!(base.content_id.as_deref(), Some("accepted"));
        }
    }

    #[test]
    fn unsafe_files_are_unusable_until_a_comment_in_any_file_accepts_the_finding() {
        let folder = tempfile::tempdir().expect("a temporary directory");
        let write = |name: &str, text: &str| std::fs::write(folder.path().join(name), text).expect("written");
        let yaml = "
upstreams: {app: {endpoints: 'http://app.test'}}
routes:
  - {name: admin, match: {path: /admin}, upstream: app, access: {api_keys: true}}
  - {name: v1, match: {path: /v1}, upstream: app, access: public, strip_prefix: true}
";
        write("gateway.yaml", yaml);

        let error = read(folder.path()).expect_err("an unsafe route").to_string();
        assert!(error.contains("# suppress-warning: ID"), "{error}");

        let id = &error.split_once("[ID ").expect(&error).1[..16];
        write("accepted.yaml", &format!("# suppress-warning: {id}"));
        let base = read(folder.path()).expect("accepted").expect("a base");
        assert_eq!(base.document, config::gateway::parse(yaml).expect("valid").value);
    }

    #[test]
    fn an_unsafe_default_rule_is_found_although_the_files_have_no_routes() {
        for (host, is_safe) in [("request.headers.host", false), ("request.host", true)] {
            let folder = tempfile::tempdir().expect("a temporary directory");
            let yaml =
                format!("routes: []\nroute_defaults: {{require: {{own: \"{host} != 'admin.test'\"}}}}");
            std::fs::write(folder.path().join("gateway.yaml"), yaml).expect("written");

            assert_eq!(read(folder.path()).is_ok(), is_safe, "{host}");
        }
    }

    #[test]
    fn unchanged_files_keep_the_billing_settings_with_which_the_cluster_accepted_them() {
        let folder = tempfile::tempdir().expect("a temporary directory");
        let yaml = "routes: []\nquotas: {q: {key: tenant, unit: EUR, limit: 9, period: month}}";
        std::fs::write(folder.path().join("gateway.yaml"), yaml).expect("written");
        let base = Arc::new(read(folder.path()).expect("valid").expect("a base"));
        let files = Files::Valid { base: Arc::clone(&base), was_active: false };

        for active in [base.document.without_billing_defaults(yaml), base.document.clone()] {
            let accepted = files.accepted(None, base.content_id.as_deref(), &active).expect("a base");

            assert_eq!(accepted.document, active);
        }
    }

    #[test]
    fn a_new_cluster_gets_no_route_before_its_files() {
        let empty = GatewayConfiguration::default();
        for files in [Files::Unread, Files::Invalid, files("a", false)] {
            assert_eq!(files.accepted(None, None, &empty), None);
        }
        assert!(Files::Empty.accepted(None, None, &empty).is_some());
    }

    #[test]
    fn a_new_leader_waits_for_its_mount_before_it_reapplies_older_files() {
        assert!(files("old", true).change(Some("new"), Duration::ZERO).is_none());
        assert!(files("old", true).change(Some("restored"), MOUNT_LAG_MAX).is_some());
        assert!(files("old", true).change(None, Duration::ZERO).is_some());
        assert!(files("new", false).change(Some("old"), Duration::ZERO).is_some());
        assert!(files("new", false).change(Some("new"), MOUNT_LAG_MAX).is_none());
    }
}
