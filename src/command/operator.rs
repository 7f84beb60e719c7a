//! `quorumgate operator` and `quorumgate audit`: remote access to the admin API, and its audit trail.

use std::process::ExitCode;

use api::operators::{
    ADD_OPERATOR, AddOperatorRequest, AuditRecord, LIST_AUDIT_ENTRIES, LIST_OPERATORS, OperatorInfo,
    REMOVE_OPERATOR, Role,
};
use clap::builder::{PossibleValuesParser, TypedValueParser};
use config::columns;

use super::client::{AdminArgs, print_reply, report_unconfirmed, report_unconfirmed_revocation};
use super::print::{self, Format};
use crate::command::error::CommandError;

#[derive(Debug, clap::Args)]
pub struct Operator {
    #[command(subcommand)]
    command: OperatorCommand,
}

#[derive(Debug, clap::Subcommand)]
enum OperatorCommand {
    /// Add an operator who may use the remote admin API. Without --certificate or --issuer, prints a token,
    /// which is shown only once.
    Add {
        /// The name of the operator.
        name: String,
        /// A viewer reads, billing also changes tenant records, grants quota and pauses API keys, a
        /// provisioner manages tenants with their credit and API keys, an operator also makes other changes,
        /// and an owner also manages members and operators.
        #[arg(long, default_value = "operator", value_parser = role_parser())]
        role: Role,
        /// The time until access expires, such as 90d. By default it never expires.
        #[arg(long, value_name = "DURATION")]
        valid_for: Option<String>,
        /// Restrict changes to upstreams and routes named TEAM or TEAM-…, with paths below /TEAM. The `teams`
        /// section of the gateway configuration can grant more.
        #[arg(long)]
        team: Option<String>,
        /// Authenticate with a client certificate (mTLS) that has this email address, URI, DNS name or common
        /// name.
        #[arg(long, value_name = "NAME", conflicts_with = "issuer")]
        certificate: Option<String>,
        /// Authenticate with OIDC tokens of this issuer from the gateway configuration. No route may accept
        /// them.
        #[arg(long)]
        issuer: Option<String>,
        /// The claim that these tokens must have, such as groups=platform-team. By default, `sub` must equal
        /// NAME.
        #[arg(long, requires = "issuer")]
        claim: Option<String>,
        /// A scope that a provisioner may give to API keys. Can be repeated, or list several as in
        /// `read,write`.
        #[arg(long = "scope", value_name = "SCOPE")]
        scopes: Vec<String>,
        #[command(flatten)]
        admin: AdminArgs,
    },
    /// List operators.
    List {
        #[command(flatten)]
        admin: AdminArgs,
    },
    /// Remove an operator, which revokes their access.
    Remove {
        /// The name of the operator.
        name: String,
        #[command(flatten)]
        admin: AdminArgs,
    },
}

fn role_parser() -> impl TypedValueParser<Value = Role> {
    PossibleValuesParser::new(Role::ALL.map(Role::as_str)).map(|name| {
        Role::ALL.into_iter().find(|role| role.as_str() == name).expect("one of the possible values")
    })
}

#[derive(Debug, clap::Args)]
pub struct Audit {
    #[command(flatten)]
    admin: AdminArgs,
}

const IF_UNCONFIRMED: &str = "It may still use the previous list of operators.";

impl Operator {
    pub async fn run(self, format: Format) -> Result<ExitCode, CommandError> {
        match self.command {
            OperatorCommand::Add {
                name,
                role,
                valid_for,
                team,
                certificate,
                issuer,
                claim,
                scopes,
                admin,
            } => {
                let scopes = super::key::scopes::from_flags(admin, &scopes).await;
                let request =
                    AddOperatorRequest { name, role, valid_for, team, certificate, issuer, claim, scopes };
                let reply = admin.change(&ADD_OPERATOR.with_body(&request)).await?;

                print_reply(format, &reply, |added| match &added.with {
                    Some(credential) => format!("{} logs in with {credential}\n", request.name),
                    None => format!("{}\n", added.token.as_deref().unwrap_or_default()),
                })?;
                super::usage::print_warnings(&reply.value.warnings);
                Ok(report_unconfirmed(&reply.value.unconfirmed, IF_UNCONFIRMED))
            }
            OperatorCommand::List { admin } => {
                admin.show(format, &LIST_OPERATORS.call(), |list| operator_table(&list.operators)).await
            }
            OperatorCommand::Remove { name, admin } => {
                let reply = admin.change(&REMOVE_OPERATOR.call().path(&name)).await?;
                print_reply(format, &reply, |_| format!("Removed operator {name}.\n"))?;
                Ok(report_unconfirmed_revocation(&reply.value.unconfirmed, IF_UNCONFIRMED))
            }
        }
    }
}

fn operator_table(operators: &[OperatorInfo]) -> String {
    columns::align(&Vec::from_iter(operators.iter().map(operator_row)), 0..0).concat()
}

fn operator_row(operator: &OperatorInfo) -> [String; 3] {
    let expiry =
        operator.ends_ms.map_or("never expires".to_owned(), |ms| format!("expires {}", print::date(ms)));
    let team = operator.team.as_ref().map_or_default(|team| format!("  team {team}"));
    let with = operator.with.as_ref().map_or_default(|with| format!("  with {with}"));
    let scopes = match operator.scopes.as_slice() {
        [] => String::new(),
        scopes => format!("  scopes {}", scopes.join(",")),
    };
    [operator.name.clone(), operator.role.as_str().to_owned(), format!("{expiry}{team}{scopes}{with}")]
}

impl Audit {
    pub async fn run(self, format: Format) -> Result<ExitCode, CommandError> {
        self.admin.show(format, &LIST_AUDIT_ENTRIES.call(), |trail| audit_table(&trail.entries)).await
    }
}

fn audit_table(entries: &[AuditRecord]) -> String {
    columns::align(&Vec::from_iter(entries.iter().map(audit_row)), 0..0).concat()
}

fn audit_row(entry: &AuditRecord) -> [String; 3] {
    let by = if entry.by.is_empty() { "-" } else { &entry.by };
    let rejection = entry.refused.as_ref().map_or_default(|reason| format!("  refused: {reason}"));
    [print::date(entry.at_ms), by.to_owned(), format!("{}{rejection}", entry.what)]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn operators_and_audit_entries_are_printed_on_one_line_each() {
        let anna = OperatorInfo { name: "anna".to_owned(), role: Role::Owner, ..OperatorInfo::default() };
        assert_eq!(operator_table(std::slice::from_ref(&anna)), "anna  owner  never expires\n");
        let anna = OperatorInfo {
            team: Some("shop".to_owned()),
            with: Some("certificate anna@example.com".to_owned()),
            ..anna
        };
        let line = "anna  owner  never expires  team shop  with certificate \
                    anna@example.com\n";
        assert_eq!(operator_table(&[anna]), line);
        let rejected = AuditRecord {
            at_ms: 0,
            by: "bob".to_owned(),
            what: "POST /v1/config".to_owned(),
            refused: Some("no".to_owned()),
        };
        assert_eq!(
            audit_table(&[rejected]),
            "Thu, 01 Jan 1970 00:00:00 GMT  bob  POST /v1/config  refused: no\n"
        );
    }
}
