//! The package's maintainer scripts keep the operator's files, and the choice of whether the unit is enabled.

use std::fs;
use std::process::Command;

use super::tidy::root;

/// Stand-ins for the programs that the scripts call. `is-enabled` prints the state, and fails unless it is
/// `enabled`.
const STUBS: &str = r#"
getent() { :; }
install() { :; }
systemctl() {
    case $1 in
    is-enabled) echo "$state"; [ "$state" = enabled ] ;;
    enable) state=enabled; echo "$1" ;;
    daemon-reload) ;;
    *) echo "$1" ;;
    esac
}
. "$script"
"#;

/// Runs a maintainer script while the unit is in `state`. Returns the `systemctl` commands that change the
/// unit.
fn commands(script: &str, arguments: &[&str], state: &str) -> Vec<String> {
    let system = tempfile::tempdir().expect("a temporary directory");
    fs::create_dir_all(system.path().join("run/systemd/system")).expect("a directory");
    let output = Command::new("sh")
        .args(["-c", STUBS, script])
        .args(arguments)
        .env("script", root().join("config/deploy/debian").join(script))
        .env("state", state)
        .env("DPKG_ROOT", system.path())
        .output()
        .expect("a shell");
    assert!(output.status.success(), "{output:?}");
    String::from_utf8_lossy(&output.stdout).lines().map(str::to_owned).collect()
}

#[test]
fn only_the_first_installation_enables_the_unit() {
    assert_eq!(commands("postinst", &["configure", ""], "disabled"), ["enable", "restart"]);
    assert_eq!(commands("postinst", &["configure", "0.1.0"], "enabled"), ["restart"]);
    assert_eq!(commands("postinst", &["configure", "0.1.0"], "disabled"), ["try-restart"]);
    assert!(commands("postinst", &["configure", ""], "masked").is_empty());
}

#[test]
#[cfg(target_os = "linux")]
fn log_rotation_starts_only_on_a_new_host_and_existing_files_are_kept() {
    const ROTATION: &str = "etc/logrotate.d/quorumgate";
    const ENVIRONMENT: &str = "etc/default/quorumgate";

    for (previous_version, existing, expected) in [
        ("", ENVIRONMENT, [Some("packaged"), Some("own")]),
        ("", ROTATION, [Some("own"), Some("packaged")]),
        ("", "var/log/quorumgate/access.log", [None, Some("packaged")]),
        ("0.4.0", ENVIRONMENT, [None, Some("own")]),
    ] {
        let system = tempfile::tempdir().expect("a temporary directory");
        fs::create_dir_all(system.path().join("var/lib/quorumgate")).expect("a directory");
        for (path, content) in [
            ("usr/share/quorumgate/default", "packaged"),
            ("usr/share/quorumgate/logrotate", "packaged"),
            (existing, "own"),
        ] {
            let file = system.path().join(path);
            fs::create_dir_all(file.parent().expect("a parent")).expect("a directory");
            fs::write(file, content).expect("a file");
        }

        let output = Command::new("sh")
            .args(["-c", r#"getent() { :; }; . "$script""#, "postinst", "configure", previous_version])
            .env("script", root().join("config/deploy/debian/postinst"))
            .env("DPKG_ROOT", system.path())
            .output()
            .expect("a shell");
        assert!(output.status.success(), "{output:?}");

        let found = [ROTATION, ENVIRONMENT].map(|path| fs::read_to_string(system.path().join(path)).ok());
        assert_eq!(found.each_ref().map(Option::as_deref), expected, "{previous_version} {existing}");
    }
}

#[test]
#[cfg(target_os = "linux")]
fn the_packaged_node_file_gets_certificates_once_and_another_gets_none() {
    use std::os::unix::fs::{MetadataExt, symlink};

    use crate::support::{ok, quorumgate};

    // given an unpacked package
    let system = tempfile::tempdir().expect("a temporary directory");
    let path = |path: &str| system.path().join(path);
    for directory in ["etc/quorumgate", "usr/bin"] {
        fs::create_dir_all(path(directory)).expect("a directory");
    }
    symlink(env!("CARGO_BIN_EXE_quorumgate"), path("usr/bin/quorumgate")).expect("a link");
    let run = |script: &str, arguments: &[&str]| {
        let stubs = r#"getent() { :; }; install() { :; }; chgrp() { :; }; . "$script""#;
        let output = Command::new("sh")
            .args(["-c", stubs, script])
            .args(arguments)
            .env("script", root().join("config/deploy/debian").join(script))
            .env("DPKG_ROOT", system.path())
            .output();
        ok(&output.expect("a shell"));
    };
    let certificates = path("etc/quorumgate/single-node");

    // when an upgrade keeps the operator's node file, then nothing is created
    fs::write(path("etc/quorumgate/node.yaml"), "cluster: {plaintext: true}").expect("a file");
    run("postinst", &["configure", "0.6.0"]);
    assert!(!certificates.exists());

    // when the packaged file is installed, then it is valid, and the group can read only the node's key
    fs::copy(root().join("config/deploy/node.yaml"), path("etc/quorumgate/node.yaml")).expect("a file");
    run("postinst", &["configure", ""]);
    ok(&quorumgate(system.path(), &["check", "etc/quorumgate/node.yaml"]));
    let mode = |name: &str| fs::metadata(certificates.join(name)).expect("it exists").mode() & 0o777;
    assert_eq!([".", "node-1.key", "ca.key"].map(mode), [0o750, 0o640, 0o600]);

    // and an upgrade keeps the certificates, and a purge deletes them
    let key = || fs::read(certificates.join("node-1.key")).expect("a key");
    let first_key = key();
    run("postinst", &["configure", "0.7.0"]);
    assert_eq!(key(), first_key);
    run("postrm", &["purge"]);
    assert!(!certificates.exists());
}

#[test]
fn removal_stops_the_unit_without_disabling_it() {
    assert_eq!(commands("prerm", &["remove"], "enabled"), ["stop"]);
    assert!(commands("prerm", &["upgrade", "0.3.0"], "enabled").is_empty());
}
