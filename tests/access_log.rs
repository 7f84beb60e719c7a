//! The access log has a line for each request, with who, what and why; and none is lost when its file is moved.

use serde_json::Value;

use crate::support::{self, Cluster, GATEWAY, quorumgate};

#[test]
fn every_request_has_its_line_wherever_the_file_goes() {
    support::in_calm(|| {
        // given a node with an access log
        let settings = "access_log: {file: access.log, query: true}\n";
        let mut cluster = Cluster::start_with(1, GATEWAY, settings);
        let token = cluster.token("acme", &["orders:read"]);
        let path = cluster.folder.path().join("access.log");
        let folder = cluster.folder.path().to_owned();
        let lines = |name: &str| -> Vec<Value> {
            let text = std::fs::read_to_string(folder.join(name)).unwrap_or_default();
            text.lines().map(|line| serde_json::from_str(line).expect("a line is JSON")).collect()
        };
        // when somebody asks, with a secret in the query, and somebody without a token
        cluster.get(0, "/orders/1?page=2&api_key=abc", Some(&token));
        cluster.get(0, "/orders/1", None);
        cluster.wait(0, "/livez", "written down", |_| lines("access.log").len() == 2);
        // then each line says who, what and why
        let all = lines("access.log");
        let good = &all[0];
        assert_eq!(
            (&good["tenant"], &good["status"], &good["reason"]),
            (&"acme".into(), &200.into(), &Value::Null),
            "{good}"
        );
        assert_eq!(
            (&good["path"], &good["attempts"]),
            (&"/orders/1?page=2&api_key=...".into(), &1.into()),
            "{good}"
        );
        assert_eq!(good["endpoint"], cluster.upstream.address.to_string());
        assert_eq!((&all[1]["status"], &all[1]["tenant"]), (&401.into(), &Value::Null), "{}", all[1]);
        assert!(all[1]["reason"].is_string(), "{}", all[1]);
        // when the file is moved, then it is made anew, and nothing is lost
        std::fs::rename(&path, cluster.folder.path().join("access.log.1")).expect("it is there");
        cluster.wait(0, "/livez", "written anew", |_| {
            cluster.get(0, "/orders/2", None);
            !lines("access.log").is_empty()
        });
        cluster.get(0, "/orders/3", None);
        cluster.terminate(0);
        assert_eq!(lines("access.log").last().map(|line| line["path"].clone()), Some("/orders/3".into()));
        // and a place where no file can be is told at the start
        cluster.edit_file(0, |text| text.replace("file: access.log", "file: nowhere/access.log"));
        let refused = quorumgate(cluster.folder.path(), &["run", "--config", "node-1.yaml"]);
        let said = String::from_utf8_lossy(&refused.stderr);
        assert!(refused.status.code() == Some(2) && said.contains("access_log.file: "), "{refused:?}");
    });
}
