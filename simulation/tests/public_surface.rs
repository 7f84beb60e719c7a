//! The simulator accepts the commands and flags of the previous release. The root crate's test of the same name
//! covers its plan files.

#[path = "../../tests/e2e/repository/public_surface/flags.rs"]
mod flags;
#[path = "../../tests/e2e/repository/public_surface/released.rs"]
mod released;

#[test]
fn public_surface_of_the_command_line_is_kept() {
    let root = std::path::Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
    flags::assert_accepted(&root, "simulator-flags", env!("CARGO_BIN_EXE_quorumgate-simulation"));
}
