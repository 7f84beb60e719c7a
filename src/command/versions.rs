//! `quorumgate versions`: the tenants that still call each API version.

use std::process::ExitCode;

use api::monitoring::{self, VERSIONS};

use super::cluster::NodeList;
use super::print::{Format, date};
use crate::command::error::CommandError;

#[derive(Debug, clap::Args)]
pub struct Versions {
    #[command(flatten)]
    nodes: NodeList,
    /// The number of tenants to list per version.
    #[arg(long, default_value_t = 10)]
    top: usize,
}

impl Versions {
    pub async fn run(self, format: Format) -> Result<ExitCode, CommandError> {
        self.nodes.show(format, &VERSIONS.call(), |response| render(response, self.top)).await
    }
}

fn render(response: &monitoring::Versions, top: usize) -> String {
    let mut out = response.node.clone();
    if !response.quorum {
        out += &format!(": no quorum, so revision {} and its versions may be out of date", response.revision);
    }
    out.push('\n');

    for version in &response.versions {
        out += &format!("  {} {}: {} requests", version.route, version.version, version.requests);
        for (label, at_s) in [("deprecated", version.deprecated_s), ("sunset", version.sunset_s)] {
            if let Some(at_s) = at_s {
                out += &format!(", {label} {}", date(at_s.saturating_mul(1000)));
            }
        }
        out.push('\n');

        for caller in version.callers.iter().take(top) {
            out += &format!("    {}: {}", caller.tenant.as_deref().unwrap_or("(no tenant)"), caller.requests);
            if caller.error_max > 0 {
                out += &format!(" (overestimated by up to {})", caller.error_max);
            }
            out += &format!(", the last on {}\n", date(caller.last_ms));
        }
        if version.others > 0 {
            out += &format!("    others: at most {} each\n", version.others);
        }
    }
    out
}

#[cfg(test)]
mod tests {
    use api::monitoring::{VersionCaller, VersionUsage};

    use super::*;

    fn response(quorum: bool) -> monitoring::Versions {
        let caller = |tenant: Option<&str>, error_max| VersionCaller {
            tenant: tenant.map(str::to_owned),
            requests: 7,
            error_max,
            last_ms: 1_767_225_600_000,
        };
        let version = VersionUsage {
            route: "orders".to_owned(),
            version: "v1".to_owned(),
            deprecated_s: Some(1_767_225_600),
            sunset_s: None,
            requests: 30,
            others: 2,
            callers: vec![caller(Some("acme"), 0), caller(None, 2), caller(Some("x"), 0)],
        };
        monitoring::Versions {
            node: "node-1".to_owned(),
            revision: 4,
            quorum,
            view_age_ms: None,
            versions: vec![version],
        }
    }

    #[test]
    fn callers_are_listed_below_their_version() {
        let expected = "node-1
  orders v1: 30 requests, deprecated Thu, 01 Jan 2026 00:00:00 GMT
    acme: 7, the last on Thu, 01 Jan 2026 00:00:00 GMT
    (no tenant): 7 (overestimated by up to 2), the last on Thu, 01 Jan 2026 00:00:00 GMT
    others: at most 2 each
";
        assert_eq!(render(&response(true), 2), expected);
    }

    #[test]
    fn node_without_a_quorum_warns_that_it_may_be_out_of_date() {
        assert!(render(&response(false), 2).starts_with("node-1: no quorum, so revision 4"));
    }
}
