//! `quorumgate usage`: the usage of calendar quotas, as a table, JSON or CSV.

mod csv;
pub(super) mod table;

use std::process::ExitCode;

use api::usage::{LIST_USAGE, UsageList, UsageQuery, UsageRow};
use config::ids::{QuotaName, TenantId};
use config::printable;
use gateway_io::note;

use super::client::{self, AdminArgs, CHANGE_TIMEOUT};
use super::print::{self, Format};
use super::{quota_name, tenant_id};
use crate::command::error::{CommandError, CommandFailure};

#[derive(Debug, clap::Args)]
pub struct Usage {
    /// Show only this tenant, including the quotas that it has not used yet.
    #[arg(long, value_parser = tenant_id)]
    tenant: Option<TenantId>,
    /// Show only this quota.
    #[arg(long, value_parser = quota_name)]
    quota: Option<QuotaName>,
    /// `current`, `previous`, `all`, the name of a period such as 2026-01-01, a month such as 2026-01, or a
    /// year.
    #[arg(long, default_value = "current")]
    period: String,
    /// Print CSV. A key that a spreadsheet would evaluate or convert gets a leading apostrophe.
    #[arg(long)]
    csv: bool,
    /// Print one CSV row per model, with the billed amount.
    #[arg(long, requires = "csv")]
    by_model: bool,
    /// Add no apostrophes to the CSV. Use it only if a program reads the output.
    #[arg(long, requires = "csv")]
    verbatim: bool,
    /// Exit with 0 even if rows of past periods may be missing or are not final.
    #[arg(long)]
    allow_incomplete: bool,
    #[command(flatten)]
    admin: AdminArgs,
}

#[derive(Debug, thiserror::Error)]
#[error("--csv cannot be combined with `--output json`.")]
struct TwoFormats;

impl CommandFailure for TwoFormats {}

impl Usage {
    pub async fn run(self, format: Format) -> Result<ExitCode, CommandError> {
        if self.csv && format == Format::Json {
            return Err(TwoFormats.into());
        }

        let list = self.fetch().await?;
        match format {
            Format::Json => print::result(format, &list, "")?,
            Format::Text if self.csv => {
                let layout = csv::Layout { by_model: self.by_model, verbatim: self.verbatim };
                print::output(&csv::render(&list.usage, layout).map_err(CommandError::other)?)?;
            }
            Format::Text => print::output(&table::render(&list))?,
        }
        print_warnings(&list.warnings);

        let is_bill = !["current", "all", "never"].contains(&self.period.as_str());
        let open_rows = list.usage.iter().filter(|row| !row.is_final).count();
        if list.warnings.is_empty() && open_rows > 0 && (is_bill || self.csv) {
            note!("warning: Rows that are not final, and can still change: {open_rows}.");
        }

        let is_incomplete = !list.quorum || (is_bill && (open_rows > 0 || !list.warnings.is_empty()));
        if is_incomplete && !self.allow_incomplete {
            note!("The output is not a complete bill. Pass --allow-incomplete to accept it.");
            return Ok(ExitCode::FAILURE);
        }
        Ok(ExitCode::SUCCESS)
    }

    /// Reads all pages before anything is printed, so that a failure cannot leave a partial bill.
    async fn fetch(&self) -> Result<UsageList, CommandError> {
        let mut query = UsageQuery {
            tenant: self.tenant.clone(),
            quota: self.quota.clone(),
            period: Some(self.period.clone()),
            ..UsageQuery::default()
        };

        let mut all = UsageList { quorum: true, complete: true, ..UsageList::default() };
        loop {
            let page =
                client::send(self.admin.address, &LIST_USAGE.with_query(&query), CHANGE_TIMEOUT).await?.value;
            all.usage.extend(page.usage);
            all.shadow.extend(page.shadow);
            all.quorum &= page.quorum;
            all.complete &= page.complete;
            for warning in page.warnings {
                if !all.warnings.contains(&warning) {
                    all.warnings.push(warning);
                }
            }

            query.after = page.next;
            if query.after.is_none() {
                break;
            }
        }

        all.usage
            .sort_by(|a, b| (&a.quota, &a.key, &a.period_start).cmp(&(&b.quota, &b.key, &b.period_start)));
        Ok(all)
    }
}

pub(super) fn print_warnings(warnings: &[String]) {
    for warning in warnings {
        note!("warning: {}", printable::line(warning));
    }
}

/// Such as `30 requests left in period 2026-01-01 (limit 100, granted 0, used 70)`.
pub(super) fn remaining(row: &UsageRow) -> String {
    let period = if row.period_end.is_some() { format!(" in period {}", row.period) } else { String::new() };
    let included = row.included.as_ref().map_or_default(|it| format!("included {it}, "));
    let overage = if row.overage == "0" { String::new() } else { format!(", overage {}", row.overage) };
    format!(
        "{} {} left{period} ({included}limit {}, granted {}, used {}{overage})",
        row.remaining, row.unit, row.limit, row.granted, row.used
    )
}

#[cfg(test)]
fn example_row(tenant: &str) -> UsageRow {
    let row = serde_json::json!({
        "id": "5f0c", "quota": "monthly", "key": {"tenant": tenant}, "unit": "requests",
        "period": "2026-01-01",
        "period_start": "2026-01-01T00:00:00Z", "period_end": "2026-02-01T00:00:00Z",
        "limit": "100", "granted": "5", "used": "70", "overage": "0", "lost": "3", "remaining": "32",
    });
    serde_json::from_value(row).expect("a row")
}
