//! The clone of the current commit to which mutants are applied. It shares compiled dependencies with the
//! repository, and never modifies the repository's sources.

use std::ffi::OsStr;
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};
use std::{env, fs};

use crate::error::FileError;
use crate::mutants::MutantError;
use crate::mutants::patch::{FOLDER, Mutant};
use crate::run::process::{ACTIVE_MUTANT, Program};

const PACKAGE: &str = "quorumgate-simulation";
/// Where each patch is written for git, from the root of the clone.
const EXPANDED_PATCH: &str = ".git/mutant.patch";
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
    tree: PathBuf,
    target: PathBuf,
    /// The repository's own build directory, for the dependencies.
    built: PathBuf,
    commit: String,
    sources: String,
    opt_level: u8,
}

/// What the simulator, the product and their tests are built from, and the plans of the mutants.
const SOURCES: [&str; 10] = [
    "HEAD:Cargo.lock",
    "HEAD:Cargo.toml",
    "HEAD:config",
    "HEAD:cluster",
    "HEAD:src",
    "HEAD:tests",
    "HEAD:simulation/Cargo.toml",
    "HEAD:simulation/src",
    "HEAD:simulation/mutants/plans",
    "HEAD:simulation/scenarios",
];

impl Scratch {
    /// Clones `root` under `dir`, unless that clone exists. [`Scratch::check_out`] writes its files.
    ///
    /// # Errors
    /// If git or the file system fails.
    pub fn of(root: &Path, dir: &Path, opt_level: u8) -> Result<Self, MutantError> {
        fs::create_dir_all(dir).map_err(FileError::at(dir))?;
        let dir = dir.canonicalize().map_err(FileError::at(dir))?;
        let tree = dir.join("tree");
        let target = dir.join("target");
        let built = env::var_os("CARGO_TARGET_DIR").map_or_else(|| root.join("target"), PathBuf::from);

        let commit = git(root, ["rev-parse", "HEAD"])?;
        if !tree.exists() {
            let clone = ["clone", "--quiet", "--shared", "--no-checkout"].map(OsStr::new);
            git(root, clone.into_iter().chain([root.as_os_str(), tree.as_os_str()]))?;
        }

        let ids = git(root, ["rev-parse"].into_iter().chain(SOURCES))?;
        let sources = ids.lines().map(|id| id.get(..12).unwrap_or(id)).collect::<Vec<_>>().join("-");
        Ok(Self { tree, target, built, commit, sources, opt_level })
    }

    /// Identifies the sources: another commit with the same sources gives the same results.
    pub fn sources(&self) -> &str {
        &self.sources
    }

    pub fn tree(&self) -> &Path {
        &self.tree
    }

    /// Checks out the commit with all of these patches.
    ///
    /// The patches are applied in a second index, so only files whose result differs from the last checkout
    /// are written. Cargo would rebuild every crate with a newly written file.
    ///
    /// # Errors
    /// If a patch does not apply.
    pub fn check_out(&self, mutants: &[Mutant]) -> Result<(), MutantError> {
        let index = self.tree.join(".git/mutants.index");
        let in_index =
            |args: &[&str]| git_output(self.command("git").env("GIT_INDEX_FILE", &index).args(args));
        in_index(&["read-tree", &self.commit])?;

        let patch = self.tree.join(EXPANDED_PATCH);
        for mutant in mutants {
            fs::write(&patch, mutant.expanded()).map_err(FileError::at(&patch))?;
            in_index(&["apply", "--cached", EXPANDED_PATCH]).map_err(|error| MutantError::StalePatch {
                name: mutant.name.clone(),
                commit: self.commit.clone(),
                source: Box::new(error),
            })?;
        }

        let patched = in_index(&["write-tree"])?;
        git(&self.tree, ["read-tree", "--reset", "-u", patched.as_str()]).map(drop)
    }

    /// Builds the simulator.
    ///
    /// # Errors
    /// If it does not compile.
    pub fn build(&self) -> Result<(), MutantError> {
        let built =
            execute(self.command("cargo").args(["build", "--quiet", "--workspace", "--bin", PACKAGE]))?;
        if !built.is_success {
            return Err(MutantError::Build { output: last(&built.output) });
        }
        Ok(())
    }

    /// The result of [`Scratch::build`], with this mutant active.
    pub fn simulator(&self, mutant: &Mutant) -> Program {
        Program { path: self.target.join("debug").join(PACKAGE), mutant: Some(mutant.name.clone()) }
    }

    /// Runs a shell command in the clone, with one active mutant or none.
    ///
    /// # Errors
    /// If there is no shell.
    pub fn shell(&self, command: &str, mutant: Option<&Mutant>) -> Result<Finished, MutantError> {
        let active = mutant.map_or("", |mutant| mutant.name.as_str());
        execute(self.command("sh").args(["-c", command]).env(ACTIVE_MUTANT, active))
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
            // The level applies only to the workspace's crates, so the libraries are those that `cargo test`
            // has built. Tests get the same level, so that they reuse the crates of the simulator's build.
            .env("CARGO_PROFILE_DEV_OPT_LEVEL", self.opt_level.to_string())
            .env("CARGO_PROFILE_DEV_DEBUG", "false")
            // Several units would be optimized twice. `lto = "off"` also prevents that, but rebuilds every
            // library.
            .env("CARGO_PROFILE_DEV_CODEGEN_UNITS", "1")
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
    git_output(Command::new("git").arg("-C").arg(dir).args(args))
}

fn git_output(command: &mut Command) -> Result<String, MutantError> {
    let Finished { is_success, output } = execute(command)?;
    if is_success { Ok(output.trim().to_owned()) } else { Err(MutantError::Git { output }) }
}
