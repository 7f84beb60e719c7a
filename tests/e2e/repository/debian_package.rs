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
fn removal_stops_the_unit_without_disabling_it() {
    assert_eq!(commands("prerm", &["remove"], "enabled"), ["stop"]);
    assert!(commands("prerm", &["upgrade", "0.3.0"], "enabled").is_empty());
}
