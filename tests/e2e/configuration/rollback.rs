//! Plan, history, diff and rollback of the configuration, including automatic rollback of trials and
//! canaries.

use std::collections::BTreeSet;
use std::process::Output;
use std::time::Duration;

use crate::support::{Cluster, GATEWAY, request, wait_until};

fn stdout(output: &Output) -> String {
    assert!(output.status.success(), "{output:?}");
    String::from_utf8_lossy(&output.stdout).into_owned()
}

fn write(cluster: &Cluster, name: &str, text: &str) {
    let text = text.replace("@UPSTREAM@", &cluster.upstream.address.to_string());
    std::fs::write(cluster.folder.path().join(name), text).expect("written");
}

#[test]
fn a_change_is_planned_applied_shown_and_rolled_back() {
    // given a configuration with a comment
    let cluster = Cluster::start(1, &format!("# Ours.\n{GATEWAY}"));
    let shown = stdout(&cluster.run(&["show"]));
    assert!(shown.starts_with("# Ours.\n"), "{shown}");

    // when what is shown is applied again, then nothing changes
    write(&cluster, "again.yaml", &shown);
    let plan = stdout(&cluster.run(&["plan", "again.yaml"]));
    assert!(plan.contains("No changes: the configuration matches revision 1."), "{plan}");
    let again = stdout(&cluster.run(&["apply", "again.yaml"]));
    assert!(again.contains("no changes: revision 1 is active on every node"), "{again}");

    // when a limit is changed, then the plan names it and changes nothing
    write(&cluster, "raised.yaml", &shown.replace("limit: 5/min", "limit: 50/min"));
    let plan = stdout(&cluster.run(&["apply", "--dry-run", "raised.yaml"]));
    assert!(plan.contains(": 5/min → 50/min\n") && plan.contains("Dry run against revision 1"), "{plan}");
    let raised = cluster.run(&["apply", "raised.yaml", "--expect-revision", "1", "-m", "more for all"]);
    assert!(stdout(&raised).contains("revision 2 is active on every node"), "{raised:?}");

    // and a change that is based on revision 1 is now rejected
    let late = cluster.run(&["apply", "again.yaml", "--expect-revision", "1"]);
    assert!(String::from_utf8_lossy(&late.stderr).contains("The active revision is 2, not 1."), "{late:?}");

    // when it is rolled back, then the first YAML is active, and the history shows the reason
    assert!(stdout(&cluster.run(&["rollback", "1"])).contains("revision 3 is active on every node"));
    assert_eq!(stdout(&cluster.run(&["show"])), shown);
    let history = stdout(&cluster.run(&["history"]));
    let lines: Vec<&str> = history.lines().collect();
    assert!(
        lines.len() == 3 && lines[0].contains("rollback to revision 1") && lines[1].contains("more for all"),
        "{history}"
    );
    assert!(stdout(&cluster.run(&["diff", "2"])).contains(": 50/min → 5/min"));

    // when an endpoint is drained, then the YAML shows it, and keeps its comment
    let endpoint = format!("http://{}", cluster.upstream.address);
    let upstream =
        shown.lines().skip_while(|line| !line.starts_with("upstreams:")).nth(1).expect("there is one");
    let upstream = upstream.trim().split(':').next().expect("a name");
    stdout(&cluster.run(&["upstreams", "drain", upstream, &endpoint]));
    let drained = stdout(&cluster.run(&["show"]));
    assert!(
        drained.starts_with("# Ours.\n") && drained.contains(&format!("drained: [{endpoint:?}]")),
        "{drained}"
    );
}

#[test]
fn an_unconfirmed_change_is_rolled_back_after_the_leader_dies() {
    let mut cluster = Cluster::start(3, GATEWAY);
    let changed = GATEWAY.replace("limit: 5/min", "limit: 50/min");
    write(&cluster, "changed.yaml", &changed);

    // when a change is confirmed, then it stays
    let on_trial = stdout(&cluster.run(&["apply", "changed.yaml", "--confirm-within", "1h"]));
    assert!(on_trial.contains("rolls back to revision 1 unless you run `quorumgate confirm`"), "{on_trial}");
    assert!(stdout(&cluster.run(&["confirm"])).contains("Confirmed revision 2."));
    let late = cluster.run(&["confirm"]);
    assert!(String::from_utf8_lossy(&late.stderr).contains("No configuration is on trial"), "{late:?}");

    // when another one is not, and the leader dies meanwhile
    write(&cluster, "wrong.yaml", &changed.replace("limit: 50/min", "limit: 1/min"));
    stdout(&cluster.run(&["apply", "wrong.yaml", "--confirm-within", "5s"]));
    let leader = cluster.leader();
    cluster.kill(leader);

    // then the other nodes roll it back
    for node in (0..3).filter(|node| *node != leader) {
        cluster.wait(node, "/v1/status", "at revision 4", |answer| answer.json()["serving_revision"] == 4);
    }
    assert!(stdout(&cluster.run(&["diff", "2", "4"])).contains("No differences"));
    assert!(
        stdout(&cluster.run(&["history"]))
            .contains("rollback to revision 2: revision 3 was not confirmed within 5s")
    );

    // and so does the old leader after a restart
    cluster.start_node(leader);
    cluster.wait(leader, "/v1/status", "at revision 4", |answer| answer.json()["serving_revision"] == 4);
}

#[test]
fn an_unconfirmed_change_is_rolled_back_despite_repeated_restarts() {
    // given a change on trial
    let mut cluster = Cluster::start(1, GATEWAY);
    write(&cluster, "wrong.yaml", &GATEWAY.replace("limit: 5/min", "limit: 1/min"));
    stdout(&cluster.run(&["apply", "wrong.yaml", "--confirm-within", "6s"]));

    // when the node keeps crashing, then the change is still rolled back
    wait_until("the change is rolled back", || {
        cluster.kill(0);
        cluster.start_node(0);
        cluster.leader();
        std::thread::sleep(Duration::from_secs(1));
        cluster.status(0)["revision"] == 3
    });
    assert!(stdout(&cluster.run(&["diff", "1", "3"])).contains("No differences"));
}

#[test]
fn a_canary_serves_some_clients_and_is_rolled_back_on_errors() {
    let gateway = |body: &str, status: u16| {
        format!(
            "upstreams: {{a: {{endpoints: \"http://@UPSTREAM@\"}}}}
routes: [{{name: a, match: {{path: /a}}, respond: {{status: {status}, body: {body}}}, access: public}}]"
        )
    };
    let cluster = Cluster::start_with_http(3, &gateway("old", 200), ", trusted_proxies: [127.0.0.0/8]", "");

    // given 200 clients
    let get = |node: usize, client: usize| {
        let from = format!("10.0.0.{client}");
        let answer = request(cluster.nodes[node].http, "GET", "/a", &[("x-forwarded-for", &from)], "");
        answer.expect("the node runs")
    };
    let clients_getting = |node: usize, body: &str| -> BTreeSet<usize> {
        (0..200).filter(|client| get(node, *client).body == body).collect()
    };

    // when a canary covers a quarter of them
    write(&cluster, "new.yaml", &gateway("new", 200));
    let output = stdout(&cluster.run(&["apply", "new.yaml", "--canary", "25%"]));
    assert!(
        output.contains(
            "on trial as a canary, and rolls back to revision 1 unless you run `quorumgate confirm`"
        )
    );

    // then a drain, which would promote the canary, is rejected
    let drained = cluster.run(&["upstreams", "drain", "a", &cluster.upstream.address.to_string()]);
    assert!(
        String::from_utf8_lossy(&drained.stderr).contains("The active revision is unconfirmed"),
        "{drained:?}"
    );

    // and every node selects the same clients
    let canary_clients = clients_getting(0, "new");
    assert!((25..75).contains(&canary_clients.len()), "{canary_clients:?}");
    assert!(clients_getting(1, "new") == canary_clients && clients_getting(2, "new") == canary_clients);

    // and when it is confirmed, all clients get it
    stdout(&cluster.run(&["confirm"]));
    for node in 0..3 {
        cluster.wait(node, "/v1/status", "without a trial", |_| clients_getting(node, "new").len() == 200);
    }

    // when the next canary returns errors, then it is rolled back automatically
    write(&cluster, "broken.yaml", &gateway("broken", 500));
    stdout(&cluster.run(&["apply", "broken.yaml", "--canary", "25%"]));
    assert!(!clients_getting(0, "broken").is_empty());
    cluster.wait(1, "/v1/status", "rolled back", |answer| {
        clients_getting(0, "new");
        answer.json()["serving_revision"] == 4
    });
    cluster.wait(0, "/v1/status", "serving the baseline to all clients", |_| {
        clients_getting(0, "new").len() == 200
    });
    let history = stdout(&cluster.run(&["history"]));
    assert!(
        history.contains("rollback to revision 2: ")
            && history.contains(" canary requests failed, compared with 0 of "),
        "{history}"
    );
}
