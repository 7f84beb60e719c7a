//! `quorumgate cluster status`: a node's view of its cluster, and the age of that view.

use std::process::ExitCode;
use std::time::Duration;

use api::cluster::{self, MemberStatus, QuorumLossStatus, RaftRole, Readiness, STATUS};
use api::monitoring::{NodeOverview, OVERVIEW, OverviewQuery};
use api::quorum_margin;
use config::columns;
use config::units::show_duration;

use super::follow::{describe, title};
use crate::command::client::{self, AdminArgs, READ_TIMEOUT};
use crate::command::error::CommandError;
use crate::command::print::{self, Format};

/// A member that the leader has not heard from for this long has missed heartbeats.
const UNRESPONSIVE_AFTER_MS: u64 = 2_000;

#[derive(Debug, clap::Args)]
pub struct Status {
    #[command(flatten)]
    admin: AdminArgs,
    /// Print indented JSON, and exit with 0 even without a quorum.
    #[arg(long)]
    json: bool,
}

impl Status {
    pub async fn run(self, format: Format) -> Result<ExitCode, CommandError> {
        let reply = client::send(self.admin.address, &STATUS.call(), READ_TIMEOUT).await?;
        if self.json {
            let json: serde_json::Value = serde_json::from_slice(&reply.body)?;
            print::output(&format!("{json:#}\n"))?;
            return Ok(ExitCode::SUCCESS);
        }
        let mut status = reply.value;
        let mut nodes = Vec::new();
        // With no leader, or a new one, only a query to every member shows which ones are down.
        if (!status.quorum || status.members.iter().any(|member| member.silent_ms.is_none()))
            && let Ok(overview) = client::send(
                self.admin.address,
                &OVERVIEW.with_query(&OverviewQuery::default()),
                READ_TIMEOUT,
            )
            .await
        {
            nodes = overview.value.nodes;
            mark_reachable(&mut status, &nodes);
        }
        print::result(format, &status, &render(&status, &nodes))?;
        Ok(if status.quorum { ExitCode::SUCCESS } else { ExitCode::FAILURE })
    }
}

fn mark_reachable(status: &mut cluster::Status, nodes: &[NodeOverview]) {
    for member in &mut status.members {
        member.is_reachable =
            nodes.iter().find(|node| node.name == member.name).map(|node| !node.is_unreachable());
    }
}

/// - `nodes`: what the members have reported, if they were queried.
fn render(status: &cluster::Status, nodes: &[NodeOverview]) -> String {
    let as_of = match status.view_age_ms {
        _ if status.quorum => String::new(),
        Some(age_ms) => format!(", as of {} ago", age(age_ms)),
        None => ", as stored on disk".to_owned(),
    };
    let leader = match status.last_leader.as_ref().and_then(|leader| leader.name.as_deref()) {
        name if status.quorum => name.unwrap_or("-").to_owned(),
        Some(name) => format!("unknown (last: {name})"),
        None => "unknown".to_owned(),
    };
    let is_non_voter =
        status.members.iter().any(|member| member.non_voter && status.node.raft_id == Some(member.raft_id));
    let role = if is_non_voter { "non-voter".to_owned() } else { status.role.to_string() };

    let mut out = String::new();
    let mut row = |label: &str, value: &str| out += &format!("{label:<9} {value}\n");
    row("cluster", status.node.cluster_id.as_deref().unwrap_or("-"));
    row("node", &format!("{} ({role}), term {}", status.node.name, status.term));
    row("quorum", &quorum(status, nodes));

    if let Some(fault) = disk_fault(status) {
        row("disk", &format!("FAILED: {fault}"));
    }
    if let Some(warning) = margin_warning(status) {
        row("warning", &warning);
    }
    if let Some(problem) = certificate_problem(status) {
        row("warning", problem);
    }
    if let Some(policy) = &status.quorum_loss {
        row("outage", &outage(policy));
    }

    row("leader", &leader);
    row("revision", &format!("{}{as_of}", status.revision));
    row("applied", &format!("{}{as_of}", status.applied_index));
    let members: Vec<_> = status.members.iter().map(|member| member_row(status, member)).collect();
    for (member, line) in status.members.iter().zip(columns::align(&members, 0..0)) {
        row("member", line.trim_end());
        for line in &config_problems(member, status.revision) {
            row("", line);
        }
    }

    if let Some(operation) = &status.membership.operation {
        row("operation", &(describe(operation) + &as_of));
    }
    if let Some(last) = status.membership.finished.first() {
        row(
            "last",
            &format!("{}: {}", title(&last.kind, &last.node, last.replacement.as_deref()), last.result),
        );
    }
    out
}

fn disk_fault(status: &cluster::Status) -> Option<&str> {
    status.health.components.get(Readiness::DISK)?.detail.as_deref()
}

fn certificate_problem(status: &cluster::Status) -> Option<&str> {
    status.health.components.get("certificate")?.detail.as_deref()
}

fn pending_switch(status: &cluster::Status) -> Option<&str> {
    let cluster = status.health.components.get("cluster")?;
    if cluster.kind.as_deref() == Some(Readiness::OLD_PROTOCOL) { cluster.detail.as_deref() } else { None }
}

fn quorum(status: &cluster::Status, nodes: &[NodeOverview]) -> String {
    if let Some(pending) = pending_switch(status) {
        return format!("NO: {pending}");
    }

    let has_expired =
        nodes.iter().any(|node| node.name == status.node.name && node.state.certificate_s == Some(0));
    match status.view_age_ms {
        Some(age_ms) if status.quorum => format!("yes, confirmed {} ago", age(age_ms)),
        _ if disk_fault(status).is_some() => "NO: this node cannot write to its disk".to_owned(),
        _ if has_expired => {
            "NO: the other nodes reject this node's expired certificate; run `quorumgate pki --renew`"
                .to_owned()
        }
        _ if status.role == RaftRole::None => match &status.membership.joining {
            Some(state) => format!("no: this node is joining a cluster: {state}"),
            None => "no: this node is not a member of a cluster; create one with `quorumgate cluster init`, \
                     or list its nodes as peers"
                .to_owned(),
        },
        // The certificates of a cluster are usually issued together.
        _ if certificate_problem(status).is_some() => {
            "NO: check that the other nodes are running, and that their certificates have not expired"
                .to_owned()
        }
        Some(age_ms) => {
            format!("NO: no majority has confirmed a leader for {}; start the missing nodes", age(age_ms))
        }
        None => "NO: no majority has confirmed a leader since this node started".to_owned(),
    }
}

/// What happens without a quorum.
fn outage(policy: &QuorumLossStatus) -> String {
    let QuorumLossStatus {
        serve_for_ms,
        left_ms,
        routes_with_own_time,
        routes,
        closed_routes,
        closed_examples,
    } = policy;
    let more = if *closed_routes > closed_examples.len() as u64 { ", ..." } else { "" };
    let closed = format!("{closed_routes} of {routes} routes ({}{more})", closed_examples.join(", "));
    let exceptions = if *closed_routes > 0 { format!(", except {closed}") } else { String::new() };
    let serve_for = show_duration(Duration::from_millis(*serve_for_ms));

    let summary = match (serve_for_ms, left_ms) {
        (0, _) if *closed_routes == 0 && *routes > 0 => "no route needs a quorum".to_owned(),
        (0, _) if *closed_routes == 0 => {
            "`quorum_loss` is not set, so each quota's `on_quorum_loss` applies".to_owned()
        }
        (0, _) => format!("fails closed: without a quorum, {closed} reject all traffic; see `quorum_loss`"),
        (_, None) => format!("fails open: without a quorum, serves for {serve_for}{exceptions}"),
        (_, Some(0)) => {
            format!("FAILING CLOSED: this node's state is older than {serve_for}, or of unknown age")
        }
        (_, Some(left_ms)) => format!("SERVING without a quorum for another {}{exceptions}", age(*left_ms)),
    };
    match routes_with_own_time {
        0 => summary,
        count => format!("{summary}; `serve_stale_for` differs on {count} of {routes} routes"),
    }
}

fn margin_warning(status: &cluster::Status) -> Option<String> {
    if !status.quorum {
        return None;
    }

    let is_running = |member: &&MemberStatus| match member.silent_ms {
        Some(silent_ms) => silent_ms <= UNRESPONSIVE_AFTER_MS,
        None => member.is_reachable == Some(true),
    };
    let voters = status.members.iter().filter(|member| member.voter);
    quorum_margin::warning(voters.clone().filter(is_running).count(), voters.count())
}

fn member_row(status: &cluster::Status, member: &MemberStatus) -> [String; 5] {
    let MemberStatus { name, raft_id, address, .. } = member;
    let is_self = status.node.raft_id == Some(*raft_id);

    let mut notes = Vec::new();
    // Only a leader reports these. Without a quorum it knows whom it hears from, but not whose log is ahead.
    match (member.silent_ms, member.lag) {
        (None, _) if member.is_reachable == Some(false) => notes.push("UNREACHABLE".to_owned()),
        (Some(silent_ms), _) if silent_ms > UNRESPONSIVE_AFTER_MS => {
            notes.push(format!("last seen {} ago", age(silent_ms)));
        }
        (Some(_), Some(lag)) if status.quorum => notes.push(format!("{lag} entries behind")),
        (Some(silent_ms), _) if !is_self => notes.push(format!("seen {} ago", age(silent_ms))),
        (None, _) if status.quorum && member.non_voter => notes.push("not seen yet".to_owned()),
        (None, _) if status.quorum => notes.push("not seen since the last election".to_owned()),
        _ => {}
    }
    if status.leader.as_ref().is_some_and(|leader| leader.raft_id == *raft_id) {
        notes.push("leader".to_owned());
    }

    let kind = match member {
        MemberStatus { voter: true, .. } => "voter",
        MemberStatus { non_voter: true, .. } => "non-voter",
        _ => "learner",
    };
    [name.to_string(), format!("id {raft_id}"), kind.to_owned(), address.to_string(), notes.join(", ")]
}

/// One line for each known way in which a member does not serve the active revision.
fn config_problems(member: &MemberStatus, active_revision: u64) -> Vec<String> {
    let name = &member.name;
    let is_unresponsive = member.silent_ms.is_some_and(|silent_ms| silent_ms > UNRESPONSIVE_AFTER_MS);
    let outdated = member.serving_revision.filter(|serving| *serving < active_revision).map(|serving| {
        match is_unresponsive {
            true => format!("{name} served revision {serving} when it was last seen"),
            false => format!("{name} still serves revision {serving}"),
        }
    });
    let unusable = member.problem.iter().flat_map(|problem| problem.lines());
    outdated.into_iter().chain(unusable.map(|line| format!("{name} cannot use {line}"))).collect()
}

/// `0.3 s`, `12 s`, `5 min`, `3 h`.
fn age(ms: u64) -> String {
    match ms / 1000 {
        0..10 => format!("{}.{} s", ms / 1000, ms % 1000 / 100),
        s @ 10..120 => format!("{s} s"),
        s @ 120..7200 => format!("{} min", s / 60),
        s => format!("{} h", s / 3600),
    }
}

#[cfg(test)]
mod tests {
    use api::cluster::{LeaderIdentity, NodeIdentity};
    use api::monitoring::NodeStatus;

    use super::*;

    fn member(raft_id: u64, silent_ms: Option<u64>) -> MemberStatus {
        MemberStatus {
            raft_id,
            name: format!("node-{raft_id}"),
            address: format!("a:{raft_id}"),
            voter: true,
            lag: silent_ms.map(|_| 0),
            silent_ms,
            ..MemberStatus::default()
        }
    }

    fn status(quorum: bool, view_age_ms: Option<u64>, silent_ms: Option<u64>) -> cluster::Status {
        let leader = LeaderIdentity { raft_id: 1, name: Some("node-1".to_owned()) };
        cluster::Status {
            node: NodeIdentity {
                name: "node-1".to_owned(),
                raft_id: Some(1),
                cluster_id: Some("c".to_owned()),
            },
            quorum,
            view_age_ms,
            role: if quorum { RaftRole::Leader } else { RaftRole::Candidate },
            term: 3,
            leader: quorum.then(|| leader.clone()),
            last_leader: Some(leader),
            revision: 4,
            applied_index: 90,
            members: vec![
                member(1, Some(0)),
                member(2, silent_ms),
                member(3, quorum.then_some(100).or(silent_ms)),
            ],
            ..cluster::Status::default()
        }
    }

    #[test]
    fn with_a_quorum_it_shows_the_leader_and_unresponsive_members() {
        let expected = "\
cluster   c
node      node-1 (leader), term 3
quorum    yes, confirmed 0.3 s ago
warning   2 of 3 voters are running: the cluster loses its quorum if one more stops
leader    node-1
revision  4
applied   90
member    node-1  id 1  voter  a:1  0 entries behind, leader
member    node-2  id 2  voter  a:2  last seen 12 s ago
member    node-3  id 3  voter  a:3  0 entries behind
";
        assert_eq!(render(&status(true, Some(300), Some(12_345)), &[]), expected);
        assert!(!render(&status(true, Some(300), Some(100)), &[]).contains("warning"));
        assert!(
            render(&status(true, Some(300), None), &[]).contains("a:2  not seen since the last election\n")
        );
    }

    #[test]
    fn without_a_quorum_it_shows_no_leader_and_the_age_of_the_view() {
        let expected = "\
cluster   c
node      node-1 (candidate), term 3
quorum    NO: no majority has confirmed a leader for 10 s; start the missing nodes
leader    unknown (last: node-1)
revision  4, as of 10 s ago
applied   90, as of 10 s ago
member    node-1  id 1  voter  a:1
member    node-2  id 2  voter  a:2  last seen 10 s ago
member    node-3  id 3  voter  a:3  last seen 10 s ago
";
        assert_eq!(render(&status(false, Some(10_400), Some(10_100)), &[]), expected);
        let never_confirmed = render(&status(false, None, None), &[]);
        assert!(never_confirmed.contains("since this node started\n"), "{never_confirmed}");
        assert!(never_confirmed.contains("revision  4, as stored on disk\n"), "{never_confirmed}");
    }

    #[test]
    fn without_a_leader_it_marks_unreachable_members() {
        let mut status = status(false, Some(10_400), None);
        let mut nodes =
            [1, 2, 3].map(|id| NodeOverview { name: format!("node-{id}"), ..NodeOverview::default() });
        nodes[1].state.status = NodeStatus::Unreachable;
        mark_reachable(&mut status, &nodes);
        let text = render(&status, &nodes);
        assert!(text.contains("a:2  UNREACHABLE\n") && text.matches("UNREACHABLE").count() == 1, "{text}");
    }

    #[test]
    fn an_expired_certificate_is_not_blamed_on_missing_nodes() {
        let mut node = NodeOverview { name: "node-1".to_owned(), ..NodeOverview::default() };
        node.state.certificate_s = Some(0);
        let text = render(&status(false, Some(10_400), None), &[node]);
        assert!(text.contains("pki --renew") && !text.contains("missing nodes"), "{text}");
    }

    #[test]
    fn outdated_revisions_and_unusable_parts_are_listed() {
        let problems = |serving_revision, problem: Option<&str>, silent_ms| {
            let problem = problem.map(str::to_owned);
            config_problems(&MemberStatus { serving_revision, problem, ..member(2, silent_ms) }, 7)
        };
        assert!(problems(Some(7), None, None).is_empty() && problems(None, None, None).is_empty());
        assert_eq!(problems(Some(6), None, None), ["node-2 still serves revision 6"]);
        assert_eq!(problems(Some(6), None, Some(60_000)), ["node-2 served revision 6 when it was last seen"]);
        assert_eq!(
            problems(Some(7), Some("issuers.a.keys[0]: no\nroutes[1]: no"), None),
            ["node-2 cannot use issuers.a.keys[0]: no", "node-2 cannot use routes[1]: no"]
        );
    }
}
