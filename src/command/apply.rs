//! `quorumgate plan` and `quorumgate apply`: previews and applies a gateway configuration.

mod if_changed;
mod older_nodes;
mod stored_files;

use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

use api::config::{ChangeOptions, ConfigApplied, ConfigChange, ConfigPlan, ConfigSource, MemoryPlan};
use api::contracts::OperationChange;
use api::monitoring::show_mebibytes;
use api::{Call, Reply};
use config::suppression::{self, Suppressions};
use gateway_io::os::signals;
use http::StatusCode;
use loader::input::Input;
use loader::{LoadError, Loaded, load, load_input};
use router::content_id::content_id_of_files;

use super::client::{self, AdminAddress, AdminArgs, CHANGE_TIMEOUT, print_reply};
use super::input::OverlayArgs;
use super::print::{self, Format};
use crate::command::error::{CommandError, CommandFailure};

/// With `--watch`, files must stay unchanged for this long before they are applied.
const DEBOUNCE: Duration = Duration::from_millis(500);

#[derive(Debug, clap::Args)]
pub struct Plan {
    #[command(flatten)]
    source: SourceArgs,
    #[command(flatten)]
    admin: AdminArgs,
}

#[derive(Debug, clap::Args)]
pub struct Apply {
    #[command(flatten)]
    source: SourceArgs,
    #[command(flatten)]
    admin: AdminArgs,
    #[command(flatten)]
    options: ChangeArgs,
    /// Print what would change, without changing anything. The same as `plan`.
    #[arg(long)]
    dry_run: bool,
    /// Keep running, poll FILE at this interval (such as 10s), and apply it whenever it changes. Useful for
    /// GitOps, where another process updates a checkout.
    #[arg(
        long,
        value_name = "DURATION",
        value_parser = config::units::parse_duration,
        conflicts_with_all = ["dry_run", "expected"]
    )]
    watch: Option<Duration>,
    /// Do nothing if this flag has last applied the same content, even if that was rolled back or replaced
    /// since.
    #[arg(long, conflicts_with_all = ["dry_run", "expected", "confirm_within", "canary"])]
    if_changed: bool,
    /// While the watched directory has no configuration, apply this file to a cluster that has none either.
    #[arg(long, value_name = "FILE", requires = "watch", requires = "if_changed")]
    initial: Option<PathBuf>,
    /// Raise the alert `config-drift` while the active revision differs from the watched files.
    #[arg(long, requires = "watch", requires = "if_changed")]
    report_drift: bool,
}

#[derive(Debug, clap::Args)]
struct SourceArgs {
    /// The gateway configuration: a file, a directory of .yaml and .json files, or `-` for standard input.
    #[arg(value_name = "FILE")]
    file: PathBuf,
    #[command(flatten)]
    overlays: OverlayArgs,
    /// Fail, and change nothing, if the configuration or the change has a warning.
    #[arg(long)]
    deny_warnings: bool,
}

impl SourceArgs {
    fn load(&self) -> Result<Loaded, ApplyError> {
        self.check_warnings(load(&self.file, &self.overlays.overlays)?)
    }

    /// Like [`SourceArgs::load`], but tolerates missing files that the cluster of `node` has.
    async fn load_for(&self, node: AdminAddress) -> Result<Loaded, ApplyError> {
        let input = Input::load_with(&self.file, &self.overlays.overlays).map_err(LoadError::Unreadable)?;
        let loaded = match load_input(&input, &[]) {
            Ok(loaded) => loaded,
            Err(error) => match stored_files::find(node, &input).await.as_slice() {
                [] => return Err(error.into()),
                stored => load_input(&input, stored)?,
            },
        };
        self.check_warnings(loaded)
    }

    fn check_warnings(&self, loaded: Loaded) -> Result<Loaded, ApplyError> {
        if self.deny_warnings && !loaded.warnings.is_empty() {
            return Err(ApplyError::Warnings(loaded.warnings));
        }
        Ok(loaded)
    }
}

/// The flags that control how a change is rolled out.
#[derive(Clone, Debug, Default, clap::Args)]
pub struct ChangeArgs {
    /// Fail unless this revision is active.
    #[arg(long = "expect-revision", value_name = "REVISION")]
    pub expected: Option<u64>,
    /// The reason for the change, shown by `quorumgate history`.
    #[arg(long, short, value_name = "TEXT")]
    pub message: Option<String>,
    /// Roll back automatically unless `quorumgate confirm` is run within this time, such as 2m.
    #[arg(long, value_name = "TIME")]
    pub confirm_within: Option<String>,
    /// Serve the change to this percentage of clients, such as 5%, until `quorumgate confirm` promotes it. It
    /// is rolled back automatically if its error rate exceeds the baseline's, or if it is not confirmed
    /// within an hour (or --confirm-within).
    #[arg(long, value_name = "PERCENT")]
    pub canary: Option<String>,
    /// Apply the change even if it breaks the clients of an OpenAPI contract. A rollback always may.
    #[arg(long)]
    pub allow_breaking: bool,
    /// Apply the change even if it restarts a used calendar quota, deletes past usage, or removes unspent credit
    /// or revocations.
    #[arg(long)]
    pub allow_data_loss: bool,
    /// If the change adds a secret or a TLS file, also fail while a member is down. Running members must
    /// always have it.
    #[arg(long)]
    pub require_secrets: bool,
}

impl ChangeArgs {
    /// For the first configuration of a cluster.
    pub fn first() -> Self {
        Self { expected: Some(0), ..Self::default() }
    }

    pub fn to_options(&self) -> ChangeOptions {
        ChangeOptions {
            expected: self.expected,
            message: self.message.clone().unwrap_or_default(),
            confirm_within: self.confirm_within.clone(),
            canary: self.canary.clone(),
            allow_breaking: self.allow_breaking,
            allow_data_loss: self.allow_data_loss,
            require_secrets: self.require_secrets,
            ..ChangeOptions::default()
        }
    }
}

#[derive(Debug, thiserror::Error)]
enum ApplyError {
    #[error(transparent)]
    Load(#[from] LoadError),
    #[error(
        "There are warnings, and --deny-warnings is set. Nothing was changed.\n{}\n{}",
        .0.trim_end(),
        suppression::HELP
    )]
    Warnings(String),
    #[error("--watch requires a file or a directory, not standard input.")]
    WatchingStdin,
    #[error("not applied: the node has no quorum, or has not joined a cluster yet.")]
    NoQuorum,
    #[error("not applied: {0}")]
    NotSent(CommandError),
    #[error("not applied ({status}): {source}")]
    Rejected { status: StatusCode, source: CommandError },
    #[error(
        "The configuration may or may not have been applied: {0}\n`quorumgate history` shows the active \
         revision."
    )]
    OutcomeUnknown(CommandError),
}

impl CommandFailure for ApplyError {}

impl Plan {
    pub async fn run(self, format: Format) -> Result<ExitCode, CommandError> {
        plan(self.admin.address, &self.source, format).await
    }
}

impl Apply {
    /// The exit code is 1 if the configuration was applied, but a node reports that it cannot serve all of
    /// it.
    pub async fn run(self, format: Format) -> Result<ExitCode, CommandError> {
        if let Some(interval) = self.watch {
            let is_stdin = |path: &PathBuf| path == Path::new("-");
            if is_stdin(&self.source.file) || self.source.overlays.overlays.iter().any(is_stdin) {
                return Err(ApplyError::WatchingStdin.into());
            }
            return tokio::select! {
                biased;
                stop = signals::terminated() => {
                    stop.map(|_| ExitCode::SUCCESS).map_err(CommandError::io("install signal handlers"))
                }
                result = self.watch(interval, format) => result,
            };
        }

        if self.dry_run {
            return plan(self.admin.address, &self.source, format).await;
        }

        // The content ID covers the contents of all files.
        let loaded = if self.if_changed {
            self.source.load()?
        } else {
            self.source.load_for(self.admin.address).await?
        };
        self.apply(&loaded.print_warnings()).await?.print(format)
    }

    /// Whether the command runs until it receives a signal.
    pub fn is_watching(&self) -> bool {
        self.watch.is_some()
    }

    async fn apply(&self, source: &ConfigSource) -> Result<ApplyOutcome, CommandError> {
        if self.if_changed {
            return if_changed::apply(self, source).await;
        }
        self.check_plan(source).await?;
        apply(self.admin.address, source, &self.options).await
    }

    /// With `--deny-warnings`, fails if the cluster has warnings about the change.
    async fn check_plan(&self, source: &ConfigSource) -> Result<(), ApplyError> {
        if !self.source.deny_warnings {
            return Ok(());
        }
        let sent = older_nodes::adapt(self.admin.address, source).await;
        let reply = client::send(self.admin.address, &api::config::plan(&sent), CHANGE_TIMEOUT).await;
        deny_warnings(source, &reply.map_err(ApplyError::NotSent)?.value)
    }

    async fn apply_initial(&self, file: &Path, format: Format) -> Result<ExitCode, CommandError> {
        let source = read_configuration(file, &OverlayArgs::default())?;
        if_changed::apply_initial(self.admin.address, &source, &self.options).await?.print(format)
    }

    /// Applies every change. An error or warning is printed once, and does not stop the command; a closed
    /// standard output does.
    async fn watch(self, interval: Duration, format: Format) -> Result<ExitCode, CommandError> {
        let mut applied = None;
        let mut last_warnings = String::new();
        let mut last_error = None;
        let mut is_initialized = false;

        loop {
            let loaded = self.load_debounced(applied.as_ref()).await;
            let is_empty = matches!(&loaded, Err(ApplyError::Load(error)) if error.is_empty_directory());
            // `--initial` stands in for a directory that has no files yet.
            let initial = if is_empty { self.initial.as_deref() } else { None };
            let reports_drift = self.report_drift && initial.is_none();
            let source_id = match &loaded {
                Ok(Loaded { source, .. }) if reports_drift => {
                    Some(content_id_of_files(&source.document, source.text.as_deref()))
                }
                _ => None,
            };

            let mut error = match loaded {
                Ok(loaded) if applied.as_ref() == Some(&loaded.source) => None,
                Ok(Loaded { source, warnings }) => {
                    if warnings != last_warnings {
                        print::notice(&warnings);
                        last_warnings = warnings;
                    }
                    match self.apply(&source).await {
                        Ok(outcome) => {
                            applied = Some(source);
                            // Watching continues even if a node cannot serve this revision.
                            let _ = outcome.print(format)?;
                            None
                        }
                        Err(error) => Some(error.to_string()),
                    }
                }
                Err(error) => match initial {
                    None => Some(error.to_string()),
                    Some(_) if is_initialized => None,
                    Some(file) => {
                        let result = self.apply_initial(file, format).await;
                        is_initialized = result.is_ok();
                        result.err().map(|error| error.to_string())
                    }
                },
            };

            if reports_drift
                && let Err(failure) = if_changed::report_source(self.admin.address, source_id, interval).await
            {
                error.get_or_insert_with(|| format!("cannot report drift: {failure}"));
            }

            if error != last_error
                && let Some(message) = &error
            {
                print::error(format, message.trim_end());
            }
            last_error = error;
            tokio::time::sleep(interval).await;
        }
    }

    /// Loads until the result is stable, because a partly written configuration may be valid.
    async fn load_debounced(&self, applied: Option<&ConfigSource>) -> Result<Loaded, ApplyError> {
        let mut last = self.source.load();
        while !last.as_ref().is_ok_and(|loaded| applied == Some(&loaded.source)) {
            tokio::time::sleep(DEBOUNCE).await;
            let next = self.source.load();
            if next.as_ref().map_err(ToString::to_string) == last.as_ref().map_err(ToString::to_string) {
                break;
            }
            last = next;
        }
        last
    }
}

/// Reads and validates a gateway configuration, inlines its public key files, and prints its warnings.
pub fn read_configuration(path: &Path, overlays: &OverlayArgs) -> Result<ConfigSource, CommandError> {
    Ok(load(path, &overlays.overlays)?.print_warnings())
}

async fn plan(node: AdminAddress, args: &SourceArgs, format: Format) -> Result<ExitCode, CommandError> {
    let source = args.load_for(node).await?.print_warnings();
    let sent = older_nodes::adapt(node, &source).await;
    let reply = client::send(node, &api::config::plan(&sent), CHANGE_TIMEOUT).await?;
    if args.deny_warnings {
        deny_warnings(&source, &reply.value)?;
    }
    print_plan(format, &reply)
}

pub fn print_plan(format: Format, reply: &Reply<ConfigPlan>) -> Result<ExitCode, CommandError> {
    print_warnings(&reply.value.warnings);
    let memory = reply.value.memory.as_ref().map_or_default(memory_lines);
    print_reply(format, reply, |plan| match plan.changes.as_slice() {
        [] => format!("No changes: the configuration matches revision {}.\n{memory}", plan.revision),
        changes => format!(
            "{}{}\n{}{}{memory}Dry run against revision {}: nothing was changed.\n",
            change_lines(changes),
            overridden_lines(&plan.tenants_with_records),
            operation_lines(&plan.operations),
            if plan.loses_data {
                "This change removes credit, usage or revocations, so it needs --allow-data-loss.\n"
            } else {
                ""
            },
            plan.revision
        ),
    })?;
    Ok(ExitCode::SUCCESS)
}

fn memory_lines(memory: &MemoryPlan) -> String {
    let mut text = format!(
        "Memory: the replicated state takes about {} now, and {} once all kept periods have filled.\n",
        show_mebibytes(memory.state_bytes),
        show_mebibytes(memory.projected_state_bytes)
    );
    if let MemoryPlan { node: Some(node), needed_bytes: Some(needed), limit_bytes: Some(limit), .. } = memory
    {
        text += &format!(
            "A node then needs {} to receive a snapshot. The smallest limit is {}, on {node}.\n",
            show_mebibytes(*needed),
            show_mebibytes(*limit)
        );
    }
    text
}

fn deny_warnings(source: &ConfigSource, plan: &ConfigPlan) -> Result<(), ApplyError> {
    let suppressions = Suppressions::read(source.text.as_deref().unwrap_or_default(), &[]);
    let overridden = overridden_lines(&plan.tenants_with_records);
    let warnings = plan.warnings.iter().map(String::as_str).chain(overridden.trim_start().lines());
    let labeled = warnings.filter_map(|warning| suppressions.label("", warning));
    let lines: String = labeled.map(|warning| format!("warning: {warning}\n")).collect();
    if lines.is_empty() { Ok(()) } else { Err(ApplyError::Warnings(lines)) }
}

fn operation_lines(operations: &[OperationChange]) -> String {
    let is_breaking = operations.iter().any(OperationChange::is_breaking);
    let advice = is_breaking
        .then(|| "This change breaks API clients, so `apply` needs --allow-breaking.\n".to_owned());
    operations.iter().map(ToString::to_string).chain(advice).collect()
}

fn print_warnings(warnings: &[String]) {
    for warning in warnings {
        print::notice(&format!("warning: {warning}\n"));
    }
}

fn overridden_lines(tenants: &[String]) -> String {
    let line = |tenant| {
        format!(
            "\nThis has no effect on tenant {tenant}, whose record overrides it. `quorumgate tenant remove \
             '{tenant}'` deletes the record."
        )
    };
    tenants.iter().map(line).collect()
}

/// One line per change, without a final line break.
pub fn change_lines(changes: &[ConfigChange]) -> String {
    let line = |ConfigChange { path, before, after }: &ConfigChange| match (before, after) {
        (Some(before), Some(after)) => format!("~ {path}: {before} → {after}"),
        (None, Some(after)) => format!("+ {path}: {after}"),
        (before, None) => format!("- {path}: {}", before.as_deref().unwrap_or("?")),
    };
    changes.iter().map(line).collect::<Vec<_>>().join("\n")
}

/// A gateway configuration that the cluster has committed.
#[derive(Debug)]
pub struct ApplyOutcome {
    pub reply: Reply<ConfigApplied>,
    /// A summary for the operator, without a final line break.
    pub text: String,
}

impl ApplyOutcome {
    /// Prints the result, and returns the exit code.
    pub fn print(&self, format: Format) -> Result<ExitCode, CommandError> {
        print_reply(format, &self.reply, |_| format!("{}\n", self.text))?;
        Ok(self.exit_code())
    }

    /// 1 if a node cannot serve all of the configuration. A node that is down activates it when it returns.
    pub fn exit_code(&self) -> ExitCode {
        if self.reply.value.incomplete.is_empty() { ExitCode::SUCCESS } else { ExitCode::FAILURE }
    }
}

fn is_active_everywhere(applied: &ConfigApplied) -> bool {
    applied.unconfirmed.is_empty() && applied.incomplete.is_empty()
}

fn summary(applied: &ConfigApplied) -> String {
    let revision = applied.revision;
    let mut text = if applied.changed { String::new() } else { "no changes: ".to_owned() };
    if is_active_everywhere(applied) {
        text += &format!("revision {revision} is active on every node");
    } else {
        text += &format!("revision {revision} is applied, but some nodes do not serve all of it:");
    }

    for node in &applied.unconfirmed {
        text += &format!(
            "\n  {node} has not confirmed it, and may be down or partitioned. Until it does, it serves its \
             previous public routes and routes that fail open, with their previous access rules. Other \
             requests with tokens get 503."
        );
    }
    for (node, reasons) in &applied.incomplete {
        text += &format!(
            "\n  {node} returns 503 to requests that need the following, until it is fixed on that node:"
        );
        for line in reasons.lines() {
            text += &format!("\n    {line}");
        }
    }

    if let Some(previous) = applied.back_to {
        let canary = if applied.canary { " as a canary" } else { "" };
        text += &format!(
            "\nIt is on trial{canary}, and rolls back to revision {previous} unless you run `quorumgate \
             confirm`."
        );
    }
    text + &overridden_lines(&applied.tenants_with_records)
}

/// Applies a gateway configuration through the admin API of `node`.
pub async fn apply(
    node: impl Into<AdminAddress>,
    source: &ConfigSource,
    options: &ChangeArgs,
) -> Result<ApplyOutcome, CommandError> {
    let node = node.into();
    let source = older_nodes::adapt(node, source).await;
    send(node, &api::config::apply(&source, options.to_options())).await
}

/// Sends a call that changes the configuration, and prints the cluster's warnings. An error says whether the
/// change may have been made.
pub async fn send(node: AdminAddress, call: &Call<ConfigApplied>) -> Result<ApplyOutcome, CommandError> {
    let reply =
        client::send(node, call, CHANGE_TIMEOUT).await.map_err(|error| match (error.status(), &error) {
            (Some(status), _) if status != StatusCode::GATEWAY_TIMEOUT => {
                ApplyError::Rejected { status, source: error }
            }
            (_, CommandError::Api(_)) => ApplyError::OutcomeUnknown(error),
            (_, CommandError::Transport(transport)) if transport.may_have_arrived => {
                ApplyError::OutcomeUnknown(error)
            }
            _ => ApplyError::NotSent(error),
        })?;
    print_warnings(&reply.value.warnings);
    Ok(ApplyOutcome { text: summary(&reply.value), reply })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_summary_names_each_node_that_does_not_serve_everything() {
        let everywhere = ConfigApplied { revision: 7, ..ConfigApplied::default() };
        assert_eq!(summary(&everywhere), "revision 7 is active on every node");
        assert!(is_active_everywhere(&everywhere));
        let partly = ConfigApplied {
            unconfirmed: vec!["node-2".to_owned()],
            incomplete: [(
                "node-3".to_owned(),
                "issuers.dev.keys[0]: no such file\nroutes[1]: no".to_owned(),
            )]
            .into(),
            ..everywhere
        };
        assert!(!is_active_everywhere(&partly));
        let text = summary(&partly);
        for expected in [
            "node-2 has not confirmed it",
            "node-3 returns 503",
            "\n    issuers.dev.keys[0]: no such",
            "\n    routes[1]",
        ] {
            assert!(text.contains(expected), "{expected:?} is missing in {text}");
        }
    }

    #[test]
    fn a_plan_has_a_whole_line_for_each_change() {
        let change = |path: &str, before: Option<&str>, after: Option<&str>| ConfigChange {
            path: path.to_owned(),
            before: before.map(str::to_owned),
            after: after.map(str::to_owned),
        };
        let changes = [
            change("routes.a.timeout", Some("5s"), Some("9s")),
            change("upstreams.b", None, Some(&"x".repeat(200))),
            change("flags.c", Some("{}"), None),
        ];
        let lines =
            format!("~ routes.a.timeout: 5s → 9s\n+ upstreams.b: {}\n- flags.c: {{}}", "x".repeat(200));
        assert_eq!(change_lines(&changes), lines);
    }
}
