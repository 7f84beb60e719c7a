//! `quorumgate simulate` starts the simulator, whose own tests are in `simulation/tests`.

use std::os::unix::fs::symlink;
use std::process::Command;

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs the simulator")]
fn the_simulator_gets_the_arguments_or_the_error_says_how_to_install_it() {
    // given a gateway without a simulator beside it
    let folder = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let gateway = folder.path().join("quorumgate");
    std::fs::hard_link(env!("CARGO_BIN_EXE_quorumgate"), &gateway).unwrap();
    let simulate = || {
        let arguments = ["--output", "json", "simulate", "gateway.yaml", "--nodes", "5"];
        let ran = Command::new(&gateway).args(arguments).env("PATH", "/nowhere").output().unwrap();
        (ran.status.code(), String::from_utf8([ran.stdout, ran.stderr].concat()).unwrap())
    };
    let (code, output) = simulate();
    assert!(
        code == Some(2) && output.contains("cargo build --workspace --bin quorumgate-simulation"),
        "{output}"
    );

    // when a program of another version is there, then it runs after a warning
    symlink("/bin/echo", folder.path().join("quorumgate-simulation")).unwrap();
    let (code, output) = simulate();
    assert!(
        code == Some(0) && output.starts_with("simulate --output json gateway.yaml --nodes 5\n"),
        "{output}"
    );
    assert!(output.contains("Install both from the same release"), "{output}");
}

#[test]
#[cfg(not(target_os = "linux"))]
fn without_linux_the_error_says_how_to_use_the_image() {
    let ran =
        Command::new(env!("CARGO_BIN_EXE_quorumgate")).args(["simulate", "gateway.yaml"]).output().unwrap();

    assert_eq!(ran.status.code(), Some(2));
    assert!(String::from_utf8_lossy(&ran.stderr).contains("docker run"), "{ran:?}");
}
