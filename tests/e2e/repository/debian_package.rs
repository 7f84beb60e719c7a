//! The package's maintainer scripts keep the operator's choice of whether the unit is enabled.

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
fn removal_stops_the_unit_without_disabling_it() {
    assert_eq!(commands("prerm", &["remove"], "enabled"), ["stop"]);
    assert!(commands("prerm", &["upgrade", "0.3.0"], "enabled").is_empty());
}
