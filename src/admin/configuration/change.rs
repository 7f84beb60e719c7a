//! One change of the gateway configuration: authorizes it, resolves its keys, validates it, and proposes it
//! to the cluster.
//!
//! The checks run against the revision that this node knows. If another change is committed first, they run
//! again.

use std::sync::Arc;
use std::time::Duration;

use api::config::{ChangeOptions, ConfigApplied, ConfigPlan, MemoryPlan};
use api::contracts::OperationChange;
use api::operators::Role;
use cluster::replica::Applied;
use config::gateway::GatewayConfiguration;
use config::identity::Issuer;
use config::units::{BadUnit, Percentage};
use control::monitor::Monitor;
use control::revisions::losses::{Losses, keep_history};
use control::revisions::{self, MESSAGE_CHARS_MAX, renames};
use openapi::contract::store::ContractSet;
use state::UPGRADE_ALL;
use state::accounts::Accounts;
use state::command::ConfigChangeError;
use state::ids::Revision;
use state::proposal::ProposeError;
use state::revisions::{ChangeKind, RevisionNote};
use state::stored_json;
use state::view::View;
use tokio::time::timeout;

use super::source::VerifiedSource;
use super::{contracts, plan};
use crate::access::{Principal, authorization};
use crate::certificates::acme_warnings;
use crate::data_loss::{self, Loss};
use crate::endpoint_sets::missing_sets_warning;
use crate::extract::optional_duration;
use crate::offload::{Lane, Slot};
use crate::rejection::AdminRejection;
use crate::{AdminState, tenants};

/// The length of a canary trial without `confirm_within`.
const DEFAULT_CANARY_TRIAL: Duration = Duration::from_hours(1);
/// Bounds the retries of a change that concurrent changes overtake.
const ATTEMPTS_MAX: usize = 16;
/// How long to wait for this node to learn a revision that the leader already has.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Debug, thiserror::Error)]
enum InvalidOptions {
    #[error("canary: {0}")]
    Canary(BadUnit),
    #[error("confirm_within: {0}")]
    ConfirmWithin(BadUnit),
    #[error("confirm_within: a trial must last at least 1s")]
    TrialTooShort,
    #[error("content_id: expected 32 hexadecimal digits")]
    ContentId,
    #[error("content_id cannot be combined with canary or confirm_within")]
    TrackedTrial,
}

#[derive(Debug, thiserror::Error)]
enum Conflict {
    #[error(
        "The change was not applied, because concurrent changes overtook it {ATTEMPTS_MAX} times. Try again."
    )]
    Overtaken,
    #[error(
        "The configuration uses {}, which nodes of an older version would ignore: {UPGRADE_ALL}",
        .0.join(", ")
    )]
    UnsupportedKeys(Vec<&'static str>),
    #[error(transparent)]
    PlanInUse(#[from] tenants::PlanInUse),
    #[error(
        "A canary cannot change quotas, plans or tenants, because they apply to all clients. Change them \
         without a canary."
    )]
    CanaryChangesLimits,
}

/// A request to replace the configuration.
pub struct Change {
    principal: Principal,
    source: VerifiedSource,
    options: ChangeOptions,
    lasting: ChangeKind,
}

impl Change {
    pub fn new(
        principal: Principal,
        source: VerifiedSource,
        options: ChangeOptions,
    ) -> Result<Self, AdminRejection> {
        let lasting = lasting(&options).map_err(AdminRejection::bad_request)?;
        if principal.team.is_some() && options.content_id.is_some() {
            return Err(AdminRejection::forbidden(
                "An operator of a team cannot use `--if-changed` (content_id), because the cluster records \
                 only one content ID.",
            ));
        }
        Ok(Self { principal, source, options, lasting })
    }

    /// Runs every check of [`Self::apply`], and reports what would change.
    pub async fn plan(self, admin: &AdminState) -> Result<ConfigPlan, AdminRejection> {
        let (slot, checked) = Attempts::start(admin, self).await?.check().await?;
        let mut plan = slot.run(move || checked.into_plan()).await.map_err(AdminRejection::conflict)?;
        drop(slot);
        plan.warnings.extend(contracts::add_callers(admin, &mut plan.operations).await);
        Ok(plan)
    }

    pub async fn apply(self, admin: &AdminState) -> Result<ConfigApplied, AdminRejection> {
        let mut attempts = Attempts::start(admin, self).await?;
        loop {
            let (slot, checked) = attempts.check().await?;
            data_loss::check(checked.data_losses(), attempts.change.options.allow_data_loss)?;

            let breaking: Vec<_> = checked.operations.iter().filter(|it| it.is_breaking()).cloned().collect();
            if !breaking.is_empty() && !attempts.change.may_break(&checked.view) {
                drop(slot);
                return Err(contracts::rejection(admin, breaking).await);
            }
            if let Some(applied) = propose(admin, slot, &attempts.change, checked).await? {
                return Ok(applied);
            }
        }
    }

    /// Resolves the quotas and plans against the cluster's, and authorizes the result.
    fn draft(&self, view: &View, accounts: &Accounts) -> Result<Draft, AdminRejection> {
        let mut document = self.source.document().clone();
        let mut warnings = match self.options.revision {
            // A stored revision is already resolved.
            Some(_) => Vec::new(),
            None => renames::resolve_in(view, accounts, &mut document).map_err(AdminRejection::conflict)?,
        };
        view.configuration.iter().for_each(|active| document.copy_omitted_billing_keys(active));

        let mut keeps_text = true;
        if self.is_rollback(view) && !self.options.allow_data_loss {
            let kept = keep_history(&mut document, accounts);
            keeps_text = kept.is_empty();
            warnings.extend(kept);
        }
        if !authorization::check_unresolved(&self.principal, view, &self.source, &document, self.lasting)? {
            let warning = "Comments and layout are not stored, because the YAML names other public key files \
                           than the active revision.";
            warnings.push(warning.to_owned());
            keeps_text = false;
        }
        view.configuration.iter().for_each(|active| document.copy_contract_hashes(active));
        Ok(Draft { document, keeps_text, warnings })
    }

    /// A rollback is how a bad change is undone, so a contract may not delay it.
    fn may_break(&self, view: &View) -> bool {
        self.options.allow_breaking || self.is_rollback(view)
    }

    /// Content that a deployment tool has applied before is also a rollback, such as `helm rollback`.
    fn is_rollback(&self, view: &View) -> bool {
        let mut notes = view.history.iter().filter_map(|stored| stored.note.as_ref());
        self.options.revision.is_some()
            || (matches!(self.lasting, ChangeKind::Tracked(_))
                && notes.any(|note| note.lasting == self.lasting))
    }

    fn is_canary(&self) -> bool {
        matches!(self.lasting, ChangeKind::Trial { clients: Some(_), .. })
    }

    /// Whether the revision that keys were taken from, or that the change was compared with, must still be
    /// active.
    fn needs_base(&self, view: &View) -> bool {
        let active = view.configuration.iter().flat_map(|active| &active.quotas);
        let mut quotas = self.source.document().quotas.iter().chain(active);
        let active = view.configuration.iter().flat_map(|active| &active.plans);
        let mut plans = self.source.document().plans.iter().chain(active);
        self.is_canary()
            || quotas.any(|quota| quota.period.is_some() || quota.renamed_from.is_some())
            || plans.any(|plan| plan.renamed_from.is_some())
            || self.principal.role < Role::Owner
            || !self.source.document().contracts.is_empty()
            || self.source.document().issuers.iter().any(Issuer::has_published_keys)
    }
}

/// The configuration that a change would store.
struct Draft {
    document: GatewayConfiguration,
    /// Whether the change's YAML may be stored with it.
    keeps_text: bool,
    warnings: Vec<String>,
}

/// Whether the change is permanent or a trial.
fn lasting(options: &ChangeOptions) -> Result<ChangeKind, InvalidOptions> {
    let clients =
        options.canary.as_deref().map(Percentage::parse).transpose().map_err(InvalidOptions::Canary)?;
    let within =
        optional_duration(options.confirm_within.as_deref()).map_err(InvalidOptions::ConfirmWithin)?;
    let content_id = options.content_id.as_deref().map(parse_content_id).transpose()?;
    match within.or(clients.map(|_| DEFAULT_CANARY_TRIAL)) {
        None => Ok(content_id.map_or(ChangeKind::Permanent, ChangeKind::Tracked)),
        Some(_) if content_id.is_some() => Err(InvalidOptions::TrackedTrial),
        Some(within) if within < Duration::from_secs(1) => Err(InvalidOptions::TrialTooShort),
        Some(within) => Ok(ChangeKind::Trial { within_ms: within.as_millis() as u64, clients }),
    }
}

fn parse_content_id(text: &str) -> Result<u128, InvalidOptions> {
    let content_id = u128::from_str_radix(text, 16).ok();
    content_id.filter(|id| format!("{id:032x}").eq_ignore_ascii_case(text)).ok_or(InvalidOptions::ContentId)
}

/// The state that is kept between the attempts at one change.
struct Attempts<'a> {
    admin: &'a AdminState,
    change: Arc<Change>,
    /// Only the issuers, so that their JWKS are fetched once.
    fetched: GatewayConfiguration,
    remaining: usize,
}

impl<'a> Attempts<'a> {
    async fn start(admin: &'a AdminState, change: Change) -> Result<Self, AdminRejection> {
        // Checked first, to avoid fetching keys for a change that cannot succeed.
        admin.require_cluster()?;
        if let Some(expected) = change.options.expected {
            catches_up(admin, Revision(expected)).await;
        }
        let fetched =
            GatewayConfiguration { issuers: change.source.document().issuers.clone(), ..Default::default() };
        Ok(Self { admin, change: Arc::new(change), fetched, remaining: ATTEMPTS_MAX })
    }

    /// Checks the change until no other change is committed meanwhile.
    async fn check(&mut self) -> Result<(Slot, Checked), AdminRejection> {
        while self.remaining > 0 {
            self.remaining -= 1;
            let slot = self.admin.offload.slot(Lane::Configuration).await?;
            if let Some(checked) = self.check_once(&slot).await? {
                return Ok((slot, checked));
            }
        }
        Err(AdminRejection::conflict(Conflict::Overtaken))
    }

    /// Returns `None` if the revision changed during the checks.
    async fn check_once(&mut self, slot: &Slot) -> Result<Option<Checked>, AdminRejection> {
        let view = self.admin.replica.view();
        let base = view.revision;
        if let Some(expected) = self.change.options.expected.map(Revision)
            && self.change.needs_base(&view)
            && expected != base
        {
            return Err(AdminRejection::conflict(ConfigChangeError::Stale { found: base, expected }));
        }

        // Authorization comes before any file is read or any URL is fetched.
        let active_contracts = self.admin.routes.load().map_or_default(|active| active.contracts.clone());
        let authorize = {
            let change = Arc::clone(&self.change);
            let view = Arc::clone(&view);
            let accounts = Arc::clone(&self.admin.replica.accounts().borrow());
            move || {
                let draft = change.draft(&view, &accounts)?;
                let contracts =
                    active_contracts.load(&draft.document, change.source.contracts(), &view.contracts);
                let endpoints = authorization::endpoint_comparison(&change.principal, &view, &draft.document);
                Ok::<_, AdminRejection>((draft, contracts, endpoints))
            }
        };
        let (mut draft, contracts, endpoints) = slot.run(authorize).await?;
        if let Some(endpoints) = endpoints {
            let resolved = endpoints.look_up(&*self.admin.world.net).await;
            slot.run(move || endpoints.check(&resolved).map_err(AdminRejection::forbidden)).await?;
        }

        let active = view.configuration.clone().unwrap_or_default();
        draft.warnings.extend(missing_sets_warning(&view.endpoint_sets, &draft.document));
        draft.warnings.extend(super::listeners::warnings(&active, &draft.document, &view.certificates));
        draft.warnings.extend(super::tcp_routes::warnings(
            &active,
            &draft.document,
            &self.admin.passthrough_caveats,
        ));
        draft.warnings.extend(acme_warnings(self.admin, &active, &draft.document));

        let fetched = self.admin.providers.fill_published_keys(&view, &mut self.fetched).await;
        fetched.map_err(AdminRejection::invalid)?;
        draft.document.issuers.clone_from(&self.fetched.issuers);

        // A node never proposes a configuration that it cannot use itself.
        let prepared = self.admin.routes.prepare(draft.document, contracts.clone()).await;
        draft.document = prepared.map_err(AdminRejection::invalid)?;

        draft.warnings.extend(plan::listener_warnings(&draft.document, &self.admin.listeners));
        let now = self.admin.world.clock.wall();
        draft.warnings.extend(plan::time_zone_warnings(view.configuration.as_deref(), &draft.document, now));

        // A node that is down serves no request, and its startup probe checks the secrets when it returns.
        let mut gaps = self.admin.monitor.secret_gaps(&view, &draft.document).await;
        gaps.retain(|gap| gap.is_certain() || self.change.options.require_secrets);
        if !gaps.is_empty() {
            let lines: String = gaps.iter().map(|gap| format!("\n  {gap}")).collect();
            return Err(AdminRejection::invalid(format!(
                "Every node needs the new secrets and TLS files first:{lines}"
            )));
        }

        // Those steps can be slow, and tenants and operators change without a new revision.
        let view = self.admin.replica.view();
        if view.revision != base {
            return Ok(None);
        }

        let change = Arc::clone(&self.change);
        let accounts = Arc::clone(&self.admin.replica.accounts().borrow());
        let now = self.admin.world.clock.wall();
        let monitor = Arc::clone(&self.admin.monitor);
        let check = move || Checked::new(&change, view, &accounts, &monitor, draft, contracts, now);
        slot.run(check).await.map(Some)
    }
}

/// Waits briefly for this node to reach `revision`, and returns whether it has.
async fn catches_up(admin: &AdminState, revision: Revision) -> bool {
    let mut views = admin.replica.views();
    matches!(timeout(CATCH_UP_TIMEOUT, views.wait_for(|view| view.revision >= revision)).await, Ok(Ok(_)))
}

/// A change that is resolved, valid and authorized on top of `view`.
struct Checked {
    view: Arc<View>,
    document: GatewayConfiguration,
    contracts: ContractSet,
    /// The changes of contracts that can break clients.
    operations: Vec<OperationChange>,
    losses: Losses,
    memory: MemoryPlan,
    /// The YAML to store.
    text: Option<String>,
    warnings: Vec<String>,
    tenants_with_records: Vec<String>,
}

impl Checked {
    fn new(
        change: &Change,
        view: Arc<View>,
        accounts: &Accounts,
        monitor: &Monitor,
        Draft { document, keeps_text, mut warnings }: Draft,
        contracts: ContractSet,
        now: world::UnixMs,
    ) -> Result<Self, AdminRejection> {
        check_cluster_state(&view, &document, change.is_canary()).map_err(AdminRejection::conflict)?;
        authorization::check_change(&change.principal, &view, &document, change.lasting)?;

        let active = view.configuration.clone().unwrap_or_default();
        let mut losses = Losses::of(&active, &document, &view.tenants, &view.keyring, accounts);
        losses.add_revocations(&view, &document);
        if change.is_rollback(&view) {
            losses.accept_restarts();
        }
        warnings.extend(losses.warnings());
        warnings.extend(plan::warnings(&active, &document));
        let forecast = monitor.memory_forecast(&view, accounts, &document);
        warnings.extend(forecast.warning);
        let memory = forecast.plan;

        let text = if keeps_text { change.source.text().map(str::to_owned) } else { None };
        let tenants_with_records = tenants::overridden_by_records(&view, &document, &mut warnings);
        let operations = contracts::changes(&view, &document, &contracts, now);
        Ok(Self {
            view,
            document,
            contracts,
            operations,
            losses,
            memory,
            text,
            warnings,
            tenants_with_records,
        })
    }

    /// If one loss needs the flag, the other effects on tenants are listed with it.
    fn data_losses(&self) -> impl Iterator<Item = Loss> + use<> {
        let described = if self.losses.is_destructive() { self.losses.warnings() } else { Vec::new() };
        described.into_iter().map(Loss::OfConfiguration)
    }

    fn into_plan(self) -> Result<ConfigPlan, stored_json::TooLarge> {
        let json = self.document.to_canonical_json();
        stored_json::check_size(&stored_json::pack(&json)?, self.text.as_deref())?;
        let changed = self.view.history.back().is_none_or(|active| active.json() != json);
        let changes = if changed {
            plan::changes(&self.view, &self.document, self.text.as_deref())
        } else {
            Vec::new()
        };
        Ok(ConfigPlan {
            revision: self.view.revision.0,
            changed,
            changes: changes.into_iter().map(Into::into).collect(),
            operations: self.operations,
            loses_data: self.losses.is_destructive(),
            warnings: self.warnings,
            tenants_with_records: self.tenants_with_records,
            memory: Some(self.memory),
        })
    }
}

/// Checks `document` against the cluster's protocol version, its tenant records and, for a canary, the
/// baseline revision.
fn check_cluster_state(
    view: &View,
    document: &GatewayConfiguration,
    is_canary: bool,
) -> Result<(), Conflict> {
    if view.protocol < state::PROTOCOL_MAX {
        let unsupported = document.keys_newer_than(view.protocol);
        if !unsupported.is_empty() {
            return Err(Conflict::UnsupportedKeys(unsupported));
        }
    }
    tenants::check_plans(view, document)?;
    if is_canary
        && let Ok(baseline) =
            revisions::find(view, view.trial.map(|trial| trial.back_to.0)).and_then(revisions::parse)
        && (&baseline.document.quotas, &baseline.document.plans, &baseline.document.tenants)
            != (&document.quotas, &document.plans, &document.tenants)
    {
        return Err(Conflict::CanaryChangesLimits);
    }
    Ok(())
}

/// Returns `None` if another change was committed first, in which case this one had no effect.
async fn propose(
    admin: &AdminState,
    slot: Slot,
    change: &Change,
    checked: Checked,
) -> Result<Option<ConfigApplied>, AdminRejection> {
    let Checked { view, document, contracts, operations, text, mut warnings, tenants_with_records, .. } =
        checked;
    warnings.extend(contracts::summary(&operations));
    contracts::upload(admin, &slot, &view, contracts).await?;

    let message = change.options.message.chars().filter(|char| !char.is_control());
    let note = RevisionNote {
        at: admin.world.clock.wall(),
        by: change.principal.name.clone(),
        message: message.take(MESSAGE_CHARS_MAX).collect(),
        text,
        lasting: change.lasting,
    };

    let requested = change.options.expected.map(Revision);
    let expected = requested.or(change.needs_base(&view).then_some(view.revision));
    let previous = view.revision.0;
    let replica = admin.replica.clone();
    let proposal = async move { replica.apply_configuration(Arc::new(document), expected, Some(note)).await };

    // The proposal starts by serializing the configuration, which belongs on a blocking thread.
    match slot.start(proposal).await {
        Ok(Applied { revision, unconfirmed, incomplete }) => {
            // The first configuration opens the client listeners. Clients must be able to connect once this
            // responds.
            admin.probe.wait_until_open().await;
            let trial = admin.replica.view().trial.filter(|trial| trial.since <= revision);
            Ok(Some(ConfigApplied {
                revision: revision.0,
                changed: revision > view.revision,
                back_to: trial.map(|trial| trial.back_to.0),
                canary: trial.is_some_and(|trial| trial.clients.is_some()),
                unconfirmed,
                incomplete: incomplete.into_iter().collect(),
                warnings,
                tenants_with_records,
            }))
        }
        // Another change was committed first. Unless the client named a revision, the checks run again.
        Err(ProposeError::Rejected(_))
            if change.needs_base(&view)
                && requested.is_none()
                && catches_up(admin, Revision(previous + 1)).await =>
        {
            Ok(None)
        }
        Err(error) => Err(AdminRejection::proposal(
            &error,
            &format!(
                "Revision {previous} was active before. Once `quorumgate cluster status` shows a quorum, a \
                 higher revision means that the change was made. It is safe to apply the configuration again."
            ),
        )),
    }
}
