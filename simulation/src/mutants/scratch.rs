//! The clone of the current commit to which mutants are applied. It shares compiled dependencies with the
//! repository, and never modifies the repository's sources.

use std::env;
use std::ffi::OsStr;
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};

use crate::error::FileError;
use crate::mutants::MutantError;
use crate::mutants::patch::{FOLDER, Mutant};

const PACKAGE: &str = "quorumgate-simulation";
/// How many lines of a failed command's output are shown.
const LAST: usize = 40;

/// The repository of the working directory.
///
/// # Errors
/// If there is none, or no git.
pub fn root() -> Result<PathBuf, MutantError> {
    let here = env::current_dir()?;
    let found = git(&here, ["rev-parse", "--show-toplevel"]).map(PathBuf::from)?;
    if found.join(FOLDER).is_dir() {
        return Ok(found);
    }
    Err(MutantError::NotInRepository { root: found })
}

pub struct Scratch {
    root: PathBuf,
    tree: PathBuf,
    target: PathBuf,
    /// The repository's own build directory, for the dependencies.
    built: PathBuf,
    commit: String,
    sources: String,
}

/// What the simulator, the product and their tests are built from.
const SOURCES: [&str; 9] = [
    "HEAD:Cargo.lock",
    "HEAD:Cargo.toml",
    "HEAD:config",
    "HEAD:cluster",
    "HEAD:src",
    "HEAD:tests",
    "HEAD:simulation/Cargo.toml",
    "HEAD:simulation/src",
    "HEAD:simulation/mutants/plans",
];

impl Scratch {
    /// Makes or updates the copy of `root`'s commit under `dir`.
    ///
    /// # Errors
    /// If git or the file system fails.
    pub fn of(root: &Path, dir: &Path) -> Result<Self, MutantError> {
        std::fs::create_dir_all(dir).map_err(FileError::at(dir))?;
        let dir = dir.canonicalize().map_err(FileError::at(dir))?;
        let tree = dir.join("tree");
        let target = dir.join("target");
        let built = env::var_os("CARGO_TARGET_DIR").map_or_else(|| root.join("target"), PathBuf::from);

        let commit = git(root, ["rev-parse", "HEAD"])?;
        if !tree.exists() {
            let clone = ["clone", "--quiet", "--shared", "--no-checkout"].map(OsStr::new);
            git(root, clone.into_iter().chain([root.as_os_str(), tree.as_os_str()]))?;
        }
        git(&tree, ["checkout", "--quiet", "--force", "--detach", &commit])?;

        let ids = git(root, ["rev-parse"].into_iter().chain(SOURCES))?;
        let sources = ids.lines().map(|id| id.get(..12).unwrap_or(id)).collect::<Vec<_>>().join("-");
        Ok(Self { root: root.to_owned(), tree, target, built, commit, sources })
    }

    /// Identifies the sources: another commit with the same sources gives the same results.
    pub fn sources(&self) -> &str {
        &self.sources
    }

    pub fn tree(&self) -> &Path {
        &self.tree
    }

    /// Reverts the previous mutant and applies this one.
    ///
    /// # Errors
    /// If the patch does not fit the commit.
    pub fn apply(&self, mutant: &Mutant) -> Result<(), MutantError> {
        git(&self.tree, ["checkout", "--quiet", "--force", "--", "."])?;
        let file = self.root.join(FOLDER).join(format!("{}.patch", mutant.name));
        git(&self.tree, [OsStr::new("apply"), file.as_ref()])
            .map(drop)
            .map_err(|error| MutantError::StalePatch { commit: self.commit.clone(), source: Box::new(error) })
    }

    /// Builds the simulator and returns its binary.
    ///
    /// # Errors
    /// If it does not compile.
    pub fn build(&self, opt_level: u8) -> Result<PathBuf, MutantError> {
        let mut cargo = self.command("cargo");
        // The level applies only to the workspace's crates, so the libraries are those that `cargo test` has
        // built.
        cargo.args(["build", "--quiet", "--workspace", "--bin", PACKAGE]);
        cargo.env("CARGO_PROFILE_DEV_OPT_LEVEL", opt_level.to_string());
        let built = execute(&mut cargo)?;
        if !built.is_success {
            return Err(MutantError::Build { output: last(&built.output) });
        }
        Ok(self.target.join("debug").join(PACKAGE))
    }

    /// Runs a shell command in the clone.
    ///
    /// # Errors
    /// If there is no shell.
    pub fn shell(&self, command: &str) -> Result<Finished, MutantError> {
        execute(self.command("sh").args(["-c", command]))
    }

    fn command(&self, program: &str) -> Command {
        let mut command = Command::new(program);
        command
            .current_dir(&self.tree)
            .env("CARGO_TARGET_DIR", &self.target)
            .env("CARGO_BUILD_BUILD_DIR", &self.built)
            // Cargo gives the crates of two clones the same file names, so the repository's next build would
            // link a mutant. A wrapper changes those names, and `env` does nothing else.
            .env("RUSTC_WORKSPACE_WRAPPER", "env")
            .env("CARGO_PROFILE_DEV_DEBUG", "false")
            .env("CARGO_INCREMENTAL", "1")
            // From the repository's own configuration, which a copy inside of the repository would read
            // twice.
            .env("RUSTFLAGS", "--cfg tokio_unstable")
            .env("CARGO_TERM_COLOR", "never");
        command.stdin(Stdio::null());
        command
    }
}

/// The last lines of a command's output.
pub fn last(output: &str) -> String {
    let lines: Vec<&str> = output.lines().collect();
    lines[lines.len().saturating_sub(LAST)..].join("\n")
}

pub struct Finished {
    pub is_success: bool,
    /// Standard error, followed by standard output.
    pub output: String,
}

fn execute(command: &mut Command) -> Result<Finished, MutantError> {
    let program = command.get_program().to_string_lossy().into_owned();
    let Output { status, stdout, stderr } =
        command.output().map_err(|source| MutantError::Spawn { program, source })?;
    let output = format!("{}{}", String::from_utf8_lossy(&stderr), String::from_utf8_lossy(&stdout));
    Ok(Finished { is_success: status.success(), output })
}

fn git<A: AsRef<OsStr>>(dir: &Path, args: impl IntoIterator<Item = A>) -> Result<String, MutantError> {
    let Finished { is_success, output } = execute(Command::new("git").arg("-C").arg(dir).args(args))?;
    if is_success { Ok(output.trim().to_owned()) } else { Err(MutantError::Git { output }) }
}
