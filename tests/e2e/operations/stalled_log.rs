//! A node keeps working while nothing reads its standard error.

use std::fs::File;
use std::io::Write;

use rustix::fs::{CWD, Mode, OFlags};

use crate::support::Cluster;

const GATEWAY: &str = "
upstreams: {closed: {endpoints: \"127.0.0.1:1\"}}
routes:
  - {name: failing, match: {path: /failing}, upstream: closed, access: public}
  - {name: working, match: {path: /working}, respond: {status: 204}, access: public}
";

#[test]
fn a_node_whose_log_is_a_full_pipe_serves_requests_and_exits() {
    // given a node whose log is a full pipe
    let mut cluster = Cluster::start_with(1, GATEWAY, "log: {filter: \"info,quorumgate=debug\"}\n");
    cluster.terminate(0);
    let log = cluster.folder.path().join("node-1.log");
    std::fs::remove_file(&log).expect("the log exists");
    rustix::fs::mkfifoat(CWD, &log, Mode::RWXU).expect("a named pipe");
    let flags = OFlags::RDWR | OFlags::NONBLOCK | OFlags::CLOEXEC;
    let mut pipe = File::from(rustix::fs::open(&log, flags, Mode::empty()).expect("the pipe opens"));
    while pipe.write_all(b"\n").is_ok() {}
    cluster.start_node(0);
    // A failing test reads the log, which must not block.
    std::fs::remove_file(&log).expect("the pipe exists");
    File::create(&log).expect("an empty log");
    cluster.wait_until_ready();

    // when requests make it log, then they get their responses
    assert_eq!(cluster.get(0, "/failing", None).status, 502);
    assert_eq!(cluster.get(0, "/working", None).status, 204);

    // and the unwritten lines do not keep it from exiting
    cluster.signal(0, rustix::process::Signal::TERM);
    assert!(cluster.wait_for_exit(0, |_| {}).success());
}
