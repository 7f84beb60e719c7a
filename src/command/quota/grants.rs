//! `quorumgate quota grants`: lists grants and resets, oldest first.

use std::process::ExitCode;

use api::usage::{Grant, GrantKind, GrantList, GrantQuery, LIST_GRANTS};
use config::ids::{QuotaName, TenantId};
use gateway_io::note;

use crate::command::client::{self, AdminArgs, CHANGE_TIMEOUT};
use crate::command::error::CommandError;
use crate::command::print::{self, Format};
use crate::command::usage::print_warnings;
use crate::command::usage::table::align;
use crate::command::{quota_name, tenant_id};

const HEADINGS: [&str; 10] =
    ["created", "id", "quota", "key", "period", "unit", "amount", "voided", "left", "state"];
const AMOUNTS: std::ops::Range<usize> = 6..9;

#[derive(Debug, clap::Args)]
pub struct Grants {
    /// Show only this quota.
    #[arg(value_parser = quota_name)]
    quota: Option<QuotaName>,
    /// Show only this tenant.
    #[arg(long, value_parser = tenant_id)]
    tenant: Option<TenantId>,
    #[command(flatten)]
    admin: AdminArgs,
}

impl Grants {
    pub async fn run(self, format: Format) -> Result<ExitCode, CommandError> {
        let mut query = GrantQuery { quota: self.quota, tenant: self.tenant, ..GrantQuery::default() };
        let mut all = GrantList { quorum: true, ..GrantList::default() };
        loop {
            let page = client::send(self.admin.address, &LIST_GRANTS.with_query(&query), CHANGE_TIMEOUT)
                .await?
                .value;
            all.grants.extend(page.grants);
            all.warnings.extend(page.warnings);
            all.quorum &= page.quorum;
            query.after = page.next;
            if query.after.is_none() {
                break;
            }
        }
        all.grants.sort_by(|a, b| (&a.created_at, &a.id).cmp(&(&b.created_at, &b.id)));
        print::result(format, &all, &table(&all.grants))?;
        print_warnings(&all.warnings);
        if !all.quorum {
            note!("The node has no quorum, so the list may be out of date.");
            return Ok(ExitCode::FAILURE);
        }
        Ok(ExitCode::SUCCESS)
    }
}

fn table(grants: &[Grant]) -> String {
    if grants.is_empty() {
        return "No grants were recorded.\n".to_owned();
    }
    let mut lines = vec![HEADINGS.map(str::to_owned)];
    for grant in grants {
        let Grant { created_at, quota, period, unit, amount, left, .. } = grant;
        let id = grant.id.as_deref().unwrap_or("(not recorded)");
        let voided = grant.voided.as_deref().unwrap_or_default();
        let key = grant.key.to_string();
        lines.push(
            [created_at, id, quota, &key, period, unit, amount, voided, left, state(grant)]
                .map(str::to_owned),
        );
    }
    align(&lines, AMOUNTS)
}

fn state(grant: &Grant) -> &'static str {
    match grant {
        Grant { kind: GrantKind::Reset, .. } => "reset",
        Grant { voided: Some(_), .. } => "voided",
        Grant { expired: true, .. } => "expired",
        Grant { left, .. } if left == "0" => "spent",
        Grant { .. } => "active",
    }
}
