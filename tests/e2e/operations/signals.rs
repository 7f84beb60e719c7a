//! No signal that operators and their tools send to a server kills a node without a drain.

use rustix::process::Signal;

use crate::support::{Cluster, loopback, ok, port, quorumgate};

const GATEWAY: &str = "upstreams: {}\n\
                       routes: [{name: all, match: {path: /}, respond: {status: 200, body: ok}, \
                       access: public}]";

#[test]
fn sighup_reopens_the_access_log_and_reloads_certificates() {
    // given a node with an access log and all three kinds of certificates
    let files = "certificate: pki/node-1.pem, key: pki/node-1.key";
    let https = format!("https: {{listen: \"{}\", certificates: [{{{files}}}]}}\n", loopback(port()));
    let mut cluster = Cluster::start_with(1, GATEWAY, &format!("{https}access_log: {{file: access.log}}\n"));
    cluster.terminate(0);
    let admin = format!("admin: {{https: {{listen: \"{}\", {files}}}, ", loopback(port()));
    cluster.edit_file(0, |text| text.replace("admin: {", &admin));
    cluster.start_node(0);
    cluster.wait_until_ready();

    // when the log is rotated, the certificate is renewed, and the node gets SIGHUP
    let access_log = cluster.folder.path().join("access.log");
    std::fs::rename(&access_log, access_log.with_extension("1")).expect("the log exists");
    ok(&quorumgate(cluster.folder.path(), &["pki", "--renew", "--out", "pki", "node-1"]));
    cluster.signal(0, Signal::HUP);

    // then it keeps running with the new files
    cluster.wait(0, "/livez", "reloaded", |_| {
        let log = cluster.log(0);
        log.contains("reloading certificates")
            && log.contains("loaded new certificate files")
            && log.matches("reloaded the listener certificate files").count() == 2
            && access_log.exists()
    });
    assert_eq!(cluster.get(0, "/after", None).status, 200);
    assert!(cluster.terminate(0).success());
    assert!(std::fs::read_to_string(access_log).expect("the new log").contains("/after"));
}

#[test]
fn user_signals_do_not_stop_a_node_and_sigquit_drains_it() {
    let mut cluster = Cluster::start(1, GATEWAY);
    cluster.signal(0, Signal::USR2);
    cluster.signal(0, Signal::USR1);
    cluster.wait(0, "/livez", "reloaded", |_| cluster.log(0).contains("reloading certificates"));
    assert_eq!(cluster.get(0, "/", None).status, 200);
    cluster.signal(0, Signal::QUIT);
    assert!(cluster.wait_for_exit(0, |_| {}).success(), "{}", cluster.log(0));
    assert!(!cluster.log(0).contains("actor failed"), "{}", cluster.log(0));
}
