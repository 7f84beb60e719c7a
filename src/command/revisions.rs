//! `quorumgate history`, `show`, `diff`, `rollback` and `confirm`: the recent revisions of the gateway
//! configuration.

use std::process::ExitCode;

use api::config::{
    CONFIRM_CONFIG, ConfigChange, ConfirmQuery, GET_CONFIG, LIST_REVISIONS, RevisionList, RevisionQuery,
    plan_rollback, roll_back,
};
use api::contracts::LIST_CONTRACTS;
use config::columns;
use config::diagnostic::Diagnostic;
use config::diff::{Difference, add_billing_differences, contract_differences, differences};
use gateway_io::note;
use serde::{Deserialize, Serialize};

use super::apply::{self, ChangeArgs, change_lines};
use super::client::{
    self, AdminAddress, AdminArgs, CHANGE_TIMEOUT, READ_TIMEOUT, print_reply, print_value, report_unconfirmed,
};
use super::print::{self, Format};
use crate::command::error::{CommandError, CommandFailure};

#[derive(Debug, clap::Args)]
pub struct History {
    #[command(flatten)]
    admin: AdminArgs,
}

#[derive(Debug, clap::Args)]
pub struct Show {
    /// The revision to print. Defaults to the active one.
    revision: Option<u64>,
    #[command(flatten)]
    admin: AdminArgs,
}

#[derive(Debug, clap::Args)]
pub struct Diff {
    /// The older revision.
    before: u64,
    /// The newer revision. Defaults to the active one.
    after: Option<u64>,
    #[command(flatten)]
    admin: AdminArgs,
}

#[derive(Debug, clap::Args)]
pub struct Rollback {
    /// The revision to restore.
    revision: u64,
    #[command(flatten)]
    admin: AdminArgs,
    #[command(flatten)]
    options: ChangeArgs,
    /// Print what would change, without changing anything.
    #[arg(long)]
    dry_run: bool,
}

#[derive(Debug, clap::Args)]
pub struct Confirm {
    #[command(flatten)]
    admin: AdminArgs,
}

#[derive(Serialize, Deserialize)]
struct ShowResult {
    text: String,
    revision: Option<u64>,
}

#[derive(Serialize, Deserialize)]
struct DiffResult {
    changes: Vec<ConfigChange>,
}

#[derive(Debug, thiserror::Error)]
#[error("A stored revision is not valid YAML: {0}")]
struct InvalidYaml(Diagnostic);

impl CommandFailure for InvalidYaml {}

impl History {
    pub async fn run(self, format: Format) -> Result<ExitCode, CommandError> {
        self.admin.show(format, &LIST_REVISIONS.call(), history_lines).await
    }
}

impl Show {
    pub async fn run(self, format: Format) -> Result<ExitCode, CommandError> {
        let node = self.admin.address;
        let revision = match self.revision {
            None => Some(client::send(node, &LIST_REVISIONS.call(), READ_TIMEOUT).await?.value.revision)
                .filter(|active| *active > 0),
            given => given,
        };

        let result = ShowResult { text: fetch_yaml(node, revision).await?, revision };
        // The escaped copy would have no line breaks.
        print_value(format, &result, |_| result.text.clone())?;

        if self.revision.is_none()
            && format == Format::Text
            && let Some(active) = revision
        {
            note!(
                "This is revision {active}. Apply an edited copy with `--expect-revision {active}`, so that \
                 it overwrites no later change."
            );
        }
        Ok(ExitCode::SUCCESS)
    }
}

impl Diff {
    pub async fn run(self, format: Format) -> Result<ExitCode, CommandError> {
        let before = fetch_yaml(self.admin.address, Some(self.before)).await?;
        let after = fetch_yaml(self.admin.address, self.after).await?;
        let mut changes = revision_differences(&before, &after).map_err(InvalidYaml)?;
        if config::yaml::read_all(&after).is_ok_and(|tree| tree.get("contracts").is_some()) {
            let hashes = async |revision| {
                let call = LIST_CONTRACTS.with_query(&RevisionQuery { revision });
                client::send(self.admin.address, &call, READ_TIMEOUT).await.map(|reply| reply.value.contracts)
            };
            changes
                .extend(contract_differences(&hashes(Some(self.before)).await?, &hashes(self.after).await?));
        }
        let result = DiffResult { changes: changes.into_iter().map(Into::into).collect() };
        print_value(format, &result, |result| match result.changes.as_slice() {
            [] => "No differences.\n".to_owned(),
            changes => format!("{}\n", change_lines(changes)),
        })?;
        Ok(ExitCode::SUCCESS)
    }
}

impl Rollback {
    pub async fn run(self, format: Format) -> Result<ExitCode, CommandError> {
        if self.dry_run {
            let call = plan_rollback(self.revision, self.options.to_options());
            return apply::print_plan(
                format,
                &client::send(self.admin.address, &call, CHANGE_TIMEOUT).await?,
            );
        }
        apply::send(self.admin.address, &roll_back(self.revision, self.options.to_options()))
            .await?
            .print(format)
    }
}

impl Confirm {
    pub async fn run(self, format: Format) -> Result<ExitCode, CommandError> {
        let reply = self.admin.change(&CONFIRM_CONFIG.with_query(&ConfirmQuery::default())).await?;
        print_reply(format, &reply, |confirmed| format!("Confirmed revision {}.\n", confirmed.revision))?;
        Ok(report_unconfirmed(
            &reply.value.unconfirmed,
            "Some of its clients may still get the previous revision.",
        ))
    }
}

/// As `plan`, includes the billing defaults that change although neither revision writes them.
fn revision_differences(before: &str, after: &str) -> Result<Vec<Difference>, Diagnostic> {
    let mut changes = differences(before, after)?;
    if let (Ok(old), Ok(new)) = (config::gateway::parse(before), config::gateway::parse(after)) {
        add_billing_differences(&old.value, &new.value, &mut changes);
    }
    Ok(changes)
}

/// The YAML of a revision, or of the active one for `None`.
pub(super) async fn fetch_yaml(node: AdminAddress, revision: Option<u64>) -> Result<String, CommandError> {
    Ok(client::send(node, &GET_CONFIG.with_query(&RevisionQuery { revision }), READ_TIMEOUT).await?.value.0)
}

fn history_lines(list: &RevisionList) -> String {
    let or_dash = |text: &Option<String>| {
        text.clone().filter(|text| !text.is_empty()).unwrap_or_else(|| "-".to_owned())
    };

    let mut lines = String::new();
    if !list.quorum {
        lines += "This node has no quorum, so the list may be out of date.\n";
    }

    let mut rows = Vec::new();
    for revision in &list.revisions {
        let date = revision.at_ms.map_or("-".to_owned(), print::date);
        rows.push([revision.revision.to_string(), date, or_dash(&revision.by), or_dash(&revision.message)]);
    }

    for (revision, line) in list.revisions.iter().zip(columns::align(&rows, 0..1)) {
        lines += &line;
        if let Some(trial) = list.trial.filter(|trial| trial.since == revision.revision) {
            let deadline = trial.ends_ms.map_or_default(|ms| format!(" on {}", print::date(ms)));
            lines += &format!(
                "   on trial: rolls back to {}{deadline} unless you run `quorumgate confirm`\n",
                trial.back_to
            );
        }
    }
    lines
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_derived_keep_periods_is_a_difference() {
        let yaml =
            |limit: &str| format!("quotas: {{q: {{key: all, period: month, limit: {limit}}}}}\nroutes: []");
        let changes = revision_differences(&yaml("9"), &yaml("{included: 9, up_to: 20}")).expect("YAML");

        let kept =
            changes.iter().find(|change| change.path == "quotas.q.keep_periods").expect("it is listed");
        assert_eq!((kept.before.as_deref(), kept.after.as_deref()), (Some("1"), Some("13")));
    }

    #[test]
    fn the_history_has_a_line_per_revision_and_the_deadline_of_a_trial() {
        let list = json!({"revision": 2, "quorum": true,
            "trial": {"since": 2, "back_to": 1, "ends_ms": 120_000},
            "revisions": [{"revision": 2, "at_ms": 0, "by": "anna", "message": "more for acme"},
                          {"revision": 1, "at_ms": null, "by": null, "message": null}]});
        let expected = "2  Thu, 01 Jan 1970 00:00:00 GMT  anna  more for acme
   on trial: rolls back to 1 on Thu, 01 Jan 1970 00:02:00 GMT unless you run `quorumgate confirm`
1  -                              -     -
";
        assert_eq!(history_lines(&serde_json::from_value(list).expect("a revision list")), expected);
    }
}
