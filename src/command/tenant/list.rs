//! `quorumgate tenant list`. Its output can be imported, so everything that an import cannot set is in
//! comments.

use std::collections::BTreeMap;
use std::process::ExitCode;

use api::tenants::{LIST_TENANTS, TenantQuery, TenantSettings, TenantStatus};
use config::ids::{PlanName, TenantId};
use gateway_io::note;
use serde::{Deserialize, Serialize};

use super::render;
use crate::command::client::{self, AdminArgs, CHANGE_TIMEOUT, print_value};
use crate::command::error::CommandError;
use crate::command::print::Format;

/// All pages together.
#[derive(Default, Serialize, Deserialize)]
pub(super) struct AllTenants {
    pub tenants: BTreeMap<String, TenantSettings>,
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    statuses: BTreeMap<String, TenantStatus>,
}

pub(super) async fn run(
    admin: AdminArgs,
    plan: Option<&str>,
    format: Format,
) -> Result<ExitCode, CommandError> {
    let plan = plan.map(PlanName::parse).transpose().map_err(CommandError::other)?;
    let query = TenantQuery { plan: plan.clone(), statuses: true, ..TenantQuery::default() };
    let mut all = fetch(admin, query).await?;
    if let Some(plan) = plan
        && all.tenants.is_empty()
        && all.statuses.is_empty()
    {
        note!("warning: no tenant has the plan {plan}. `quorumgate show` lists the plans.");
    }

    for (id, status) in &all.statuses {
        if let Some(settings) = all.tenants.get_mut(id) {
            settings.limits.retain(|quota, _| !status.ignored_limits.contains_key(quota));
        }
    }
    print_value(format, &all, yaml)?;
    Ok(ExitCode::SUCCESS)
}

pub(super) async fn fetch(admin: AdminArgs, mut query: TenantQuery) -> Result<AllTenants, CommandError> {
    let mut all = AllTenants::default();
    loop {
        let page = client::send(admin.address, &LIST_TENANTS.with_query(&query), CHANGE_TIMEOUT).await?.value;
        let last = page.tenants.keys().chain(page.statuses.keys()).max();
        query.after = last.map(|id| TenantId::parse(id)).transpose().map_err(CommandError::other)?;
        all.tenants.extend(page.tenants);
        all.statuses.extend(page.statuses);
        if query.after.is_none() || !page.is_more {
            return Ok(all);
        }
    }
}

fn yaml(all: &AllTenants) -> String {
    let records = all
        .tenants
        .iter()
        .map(|(id, settings)| format!("  {}: {}\n", quoted(id), render::settings_yaml(settings)));
    let comments = all.statuses.iter().flat_map(|(id, status)| {
        render::status_lines(status).map(move |line| format!("# {} {line}\n", quoted(id)))
    });
    let heading = if all.tenants.is_empty() { "tenants: {}" } else { "tenants:" };
    format!("{heading}\n{}", records.chain(comments).collect::<String>())
}

/// A JSON string, which is also a double-quoted YAML scalar.
fn quoted(text: &str) -> String {
    serde_json::Value::from(text).to_string()
}
