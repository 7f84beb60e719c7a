//! `quorumgate top` and `latency`: statistics of recent requests.

use std::process::ExitCode;

use api::monitoring::{OVERVIEW, Overview, OverviewQuery, ShadowRejections, TenantRequests, percent};
use config::columns;
use config::ids::TenantId;

use super::client::AdminArgs;
use super::explain::millis;
use super::print::Format;
use super::tenant_id;
use crate::command::error::CommandError;

#[derive(Debug, clap::Args)]
pub struct Latency {
    #[command(flatten)]
    admin: AdminArgs,
}

impl Latency {
    pub async fn run(self, format: Format) -> Result<ExitCode, CommandError> {
        self.admin.show(format, &OVERVIEW.with_query(&OverviewQuery::default()), latency).await
    }
}

#[derive(Debug, clap::Args)]
pub struct Top {
    /// Show only this tenant. The totals still cover all tenants.
    #[arg(long, value_parser = tenant_id)]
    tenant: Option<TenantId>,
    #[command(flatten)]
    admin: AdminArgs,
}

impl Top {
    pub async fn run(self, format: Format) -> Result<ExitCode, CommandError> {
        let query = OverviewQuery { tenant: self.tenant, ..OverviewQuery::default() };
        self.admin.show(format, &OVERVIEW.with_query(&query), top).await
    }
}

/// The time window of the statistics, and the nodes that they omit.
fn heading(overview: &Overview) -> String {
    if overview.from_ms == 0 {
        return "No recent requests".to_owned();
    }
    let minutes = overview.at_ms.saturating_sub(overview.from_ms).div_ceil(60_000).max(1);
    let unreachable = overview.nodes.iter().filter(|node| node.is_unreachable());
    match unreachable.map(|node| node.name.as_str()).collect::<Vec<_>>().as_slice() {
        [] => format!("Last {minutes} min, all nodes"),
        names => format!("Last {minutes} min, without {} (unreachable)", names.join(", ")),
    }
}

fn latency(overview: &Overview) -> String {
    let mut rows = vec![["route", "requests", "p50", "p90", "p99", "p99.9"].map(str::to_owned)];
    for route in &overview.routes {
        let name = route.route.as_deref().unwrap_or("(none)").to_owned();
        let [p50, p90, p99, p999] = [route.p50_us, route.p90_us, route.p99_us, route.p999_us].map(millis);
        rows.push([name, route.requests.to_string(), p50, p90, p99, p999]);
    }

    let mut out = heading(overview) + "\n" + &columns::align(&rows, 1..6).concat();
    for slo in overview.slos.iter().flatten() {
        let Some(longest) = slo.windows.last() else { continue };
        out += &format!(
            "{}: {} of requests missed the {} SLO in the last {} h (error budget {})\n",
            slo.route,
            percent(longest.missed_fraction()),
            slo.objective,
            longest.minutes / 60,
            percent(slo.error_budget),
        );
    }
    out
}

fn top(overview: &Overview) -> String {
    let mut out = heading(overview) + "\n";
    for (title, top) in [("Requests", &overview.busiest), ("Rate-limited requests", &overview.most_refused)] {
        out += &format!("{title}: {} in total\n", top.total);
        out += &tenant_table(&top.tenants);
    }
    out + &shadow_rejections(&overview.shadow)
}

pub(super) fn shadow_rejections(quotas: &[ShadowRejections]) -> String {
    let mut out = String::new();
    for ShadowRejections { quota, total, tenants } in quotas {
        out += &format!("Requests that quota {quota} would have rejected (shadow mode): {total} in total\n");
        out += &tenant_table(tenants);
    }
    out
}

fn tenant_table(counts: &[TenantRequests]) -> String {
    let mut rows = Vec::new();
    for count in counts {
        let tenant = count.tenant.as_deref().unwrap_or("(no tenant)");
        let error = match count.error_max {
            0 => String::new(),
            error => format!("(overestimated by up to {error})"),
        };
        rows.push([format!("  {tenant}"), count.requests.to_string(), error]);
    }
    columns::align(&rows, 1..2).concat()
}

#[cfg(test)]
mod tests {
    use api::monitoring::{NodeOverview, NodeStatus};

    use super::*;

    #[test]
    fn heading_names_unreachable_nodes() {
        let mut nodes =
            ["a", "b"].map(|name| NodeOverview { name: name.to_owned(), ..NodeOverview::default() });
        nodes[1].state.status = NodeStatus::Unreachable;
        let overview = Overview { from_ms: 1, at_ms: 120_000, nodes: nodes.into(), ..Overview::default() };
        assert_eq!(heading(&overview), "Last 2 min, without b (unreachable)");
    }
}
