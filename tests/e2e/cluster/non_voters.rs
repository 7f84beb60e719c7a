//! Non-voters on real processes, with their shared certificate.

use rustix::process::Signal;
use serde_json::Value;

use crate::support::{Cluster, assert_fails, ok, quorumgate};

const GATEWAY: &str = "
upstreams: {echo: {endpoints: [\"http://@UPSTREAM@\"]}}
issuers:
  dev: {issuer: quorumgate-dev, audiences: [quorumgate], \
      keys: [{kid: dev, algorithm: HS256, secret: {file: dev.secret}}]}
quotas: {stock: {key: tenant, limit: 20, period: never}}
routes: [{name: stock, match: {path: /stock}, upstream: echo, access: {issuers: [dev], scopes: []}, \
    quotas: [stock]}]
";

/// Starts a node with the certificate of non-voters, and applies `edit` to its configuration.
fn start_non_voter(cluster: &mut Cluster, edit: impl FnOnce(String) -> String) -> usize {
    ok(&quorumgate(cluster.folder.path(), &["pki", "--non-voter", "--skip-existing"]));
    let index = cluster.configure_node(1, "  role: non-voter\n");
    let own_files = format!("pki/{}.", cluster.nodes[index].name);
    cluster.edit_file(index, |text| edit(text.replace(&own_files, "pki/non-voter.")));
    cluster.start_node(index);
    index
}

fn non_voters(status: &Value) -> Vec<u64> {
    let members = status["members"].as_array().into_iter().flatten();
    members
        .filter(|member| member["non_voter"] == true)
        .filter_map(|member| member["raft_id"].as_u64())
        .collect()
}

#[test]
fn non_voters_share_a_quota_change_nothing_and_leave_without_a_loss() {
    // given a voter and two non-voters
    let mut cluster = Cluster::start(1, GATEWAY);
    let first = start_non_voter(&mut cluster, |text| text);
    let second = start_non_voter(&mut cluster, |text| text);
    cluster.wait_until_ready();
    assert_eq!(ok(&cluster.cluster(0, &["status"])).matches(" non-voter ").count(), 2);
    assert_fails(&cluster.cluster(first, &["leave", "node-1"]), "read-only");

    // when all serve requests, and the non-voters are stopped
    let token = cluster.token("acme", &[]);
    cluster.spend(9, "/stock", &token);
    assert!(cluster.terminate(first).success() && cluster.terminate(second).success());

    // then they are no members, and exactly the rest of the quota is left
    cluster.wait(0, "/v1/status", "alone", |response| non_voters(&response.json()).is_empty());
    assert!(cluster.log(first).contains("left the cluster"));
    assert_eq!(cluster.rest_of_stock(0, &token), 11);
}

#[test]
fn a_silent_non_voter_gives_way_to_its_namesake_and_rejoins_by_itself() {
    // given a non-voter that is paused
    let mut cluster = Cluster::start(1, GATEWAY);
    let paused = start_non_voter(&mut cluster, |text| text);
    cluster.wait_until_ready();
    let before = non_voters(&cluster.status(0));
    cluster.signal(paused, Signal::STOP);

    // when another one starts with its name, then that one takes its place
    let namesake = start_non_voter(&mut cluster, |text| text.replace("name: node-3", "name: node-2"));
    cluster.wait(namesake, "/readyz", "ready", |response| response.status == 200);
    assert!(cluster.terminate(namesake).success());

    // and when the first one continues, it serves requests as a new member
    cluster.signal(paused, Signal::CONT);
    cluster.wait(paused, "/v1/status", "a new member", |response| {
        let status = response.json();
        status["node"]["raft_id"].as_u64() > Some(before[0]) && status["health"]["status"] == "ready"
    });
    assert_eq!(cluster.decided(paused, "/stock", &cluster.token("acme", &[])).status, 200);
}
