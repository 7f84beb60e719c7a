//! `quorumgate run`: runs one node until it receives a shutdown signal.

pub(super) mod signals;

use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::str::FromStr;

use cluster::raft::LOG_TARGET;
use config::diagnostic::{Diagnostic, Parsed, Severity};
use config::node::{LogFile, NodeFile};
use config::suppression::Suppressions;
use gateway_io::log_queue::{self, QueuedStderr};
use gateway_io::log_writer::EscapingWriter;
use gateway_io::note;
use gateway_io::os::{cgroup, owner, systemd};
use loader::input::Input;
use telemetry::access_log::{self, StartError};
use tokio::sync::watch;
use tracing::Level;
use tracing_subscriber::EnvFilter;
use tracing_subscriber::filter::{Directive, Targets};
use world::fatal::Fatal;

use super::input::OverlayArgs;
use super::print;
use crate::command::error::{CommandError, CommandFailure};

/// An invalid configuration.
#[derive(Debug, thiserror::Error)]
pub enum ConfigError {
    /// Diagnostics, rendered with their source lines.
    #[error("{report}")]
    Invalid { report: String },
    #[error("{0}")]
    LogFilter(Box<Diagnostic>),
}

impl CommandFailure for ConfigError {}

impl ConfigError {
    pub fn invalid(name: &str, text: &str, diagnostics: &[Diagnostic]) -> Self {
        Self::Invalid { report: config::diagnostic::render(name, text, diagnostics) }
    }
}
#[derive(Debug, clap::Args)]
pub struct Run {
    /// The node configuration file.
    #[arg(long, value_name = "FILE")]
    config: PathBuf,
    #[command(flatten)]
    overlays: OverlayArgs,
}

impl Run {
    pub async fn run(self) -> Result<ExitCode, CommandError> {
        let reloads = signals::reloads().map_err(CommandError::io("install signal handlers"))?;
        let file = read_node_file(&self.config, &self.overlays)?;
        log_to_stderr(&file.log)?;
        Ok(node(file, reloads).await)
    }
}

/// Runs a node until it exits. On failure, the reason goes to standard error, and the exit code tells a
/// process supervisor whether a restart can help. `reloads` changes when the certificate files should be read
/// again.
pub async fn node(file: NodeFile, reloads: watch::Receiver<()>) -> ExitCode {
    let shutdowns = match signals::ignore_others().and_then(|()| signals::shutdowns()) {
        Ok(shutdowns) => shutdowns,
        Err(error) => {
            note!("quorumgate: cannot install signal handlers: {error}");
            return ExitCode::from(EX_SOFTWARE);
        }
    };
    if let Err(error) = gateway_io::os::process::raise_descriptor_limit() {
        tracing::warn!(%error, "cannot raise the limit on open files");
    }

    // The first use seeds the generator of TLS from CPU jitter, which takes about 60 ms of CPU time. On a
    // node that is short of CPU, the first handshakes would time out. If seeding fails, they report it.
    let _ = aws_lc_rs::rand::fill(&mut [0]);

    let result = match file.access_log.as_ref().map(access_log::start) {
        Some(Err(error)) => Err(access_log_failure(error)),
        _ => node::run(gateway_io::os::real(), file, shutdowns, reloads, systemd::notify_started).await,
    };
    access_log::flush();

    match result {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            note!("quorumgate: {error}");
            ExitCode::from(match error {
                Fatal::Setup(_) => 2,
                Fatal::Internal(_) => EX_SOFTWARE,
                Fatal::Storage(_) => EX_IOERR,
                Fatal::Restart(_) => EX_TEMPFAIL,
            })
        }
    }
}

fn access_log_failure(error: StartError) -> Fatal {
    let (path, source) = match error {
        StartError::Open { path, source } => (path, source),
        StartError::Thread(_) => return Fatal::Internal(error.to_string()),
    };

    let is_disk_full = matches!(source.kind(), ErrorKind::StorageFull | ErrorKind::QuotaExceeded);
    let source = owner::with_remedy(source, &path);
    let message = StartError::Open { path, source }.to_string();
    if is_disk_full { Fatal::Storage(message) } else { Fatal::Setup(message) }
}

/// As in BSD's sysexits.h.
const EX_SOFTWARE: u8 = 70;
/// As in BSD's sysexits.h.
const EX_IOERR: u8 = 74;
/// As in BSD's sysexits.h.
const EX_TEMPFAIL: u8 = 75;

/// Reads and validates a node configuration. Warnings go to standard error.
pub fn read_node_file(path: &Path, overlays: &OverlayArgs) -> Result<NodeFile, CommandError> {
    let name = path.display().to_string();
    let mut text = gateway_io::bounded_read::string(path)
        .map_err(|error| owner::with_remedy(error, path))
        .map_err(CommandError::io(format!("read the node configuration {name} (--config)")))?;
    for path in &overlays.overlays {
        let overlay = Input::load(path)?;
        print::notice(&overlay.warnings);
        config::yaml::overlay::append(&mut text, &overlay.name, &overlay.text);
    }
    // Relative paths in the file are resolved against its directory, not the working directory.
    let folder = std::path::absolute(path)
        .map(|path| path.parent().map_or_default(Path::to_owned))
        .map_err(CommandError::io(format!("resolve the path {name}")))?;
    let checked = parse_node_file(&text, &folder)
        .map_err(|diagnostics| ConfigError::invalid(&name, &text, &diagnostics))?;
    print::notice(&config::diagnostic::render(&name, &text, &checked.warnings));
    Ok(checked.value)
}

/// Parses a node configuration with the environment variables and the memory limit of this process. An
/// unsafe setting is an error, unless a comment suppresses it.
pub fn parse_node_file(text: &str, folder: &Path) -> Parsed<NodeFile> {
    let environment = |name: &str| std::env::var(name).ok();
    let mut checked = config::node::parse_for_process(text, folder, &environment, cgroup::memory_limit())?;

    let unsafe_settings = checked.warnings.extract_if(.., |it| it.severity == Severity::Unsafe).collect();
    let errors = Suppressions::read(text, &[]).apply(unsafe_settings);
    if errors.is_empty() { Ok(checked) } else { Err(errors) }
}

/// Validates `log.filter`, which only the logger can parse.
pub fn check_log(log: &LogFile) -> Result<(), Diagnostic> {
    filter(&log.directives()).map(drop)
}

/// Sends this process's log to standard error.
pub fn log_to_stderr(log: &LogFile) -> Result<(), CommandError> {
    let filter =
        filter(&log.directives()).map_err(|diagnostic| ConfigError::LogFilter(Box::new(diagnostic)))?;
    log_queue::start().map_err(CommandError::io("start the log thread"))?;

    // The logger reports a failed write with `eprintln!`, which panics once the terminal has closed.
    let lines = tracing_subscriber::fmt().log_internal_errors(false);
    let lines = lines.with_env_filter(filter).with_writer(|| EscapingWriter(QueuedStderr));
    if log.json {
        lines.json().init();
    } else {
        lines.with_ansi(false).init();
    }
    Ok(())
}

/// Default levels for noisy libraries. They apply unless the operator's filter names the library or enables
/// `debug` globally. The Raft library logs every step at every level, and the gateway logs the relevant
/// events itself. The actor library creates a span for each actor, which is wasted work for every new
/// connection handler.
const LIBRARY_LEVELS: [(&str, &str); 2] = [(LOG_TARGET, "off"), ("ractor", "warn")];

/// Parses the operator's filter, and adds the defaults for libraries.
fn filter(text: &str) -> Result<EnvFilter, Diagnostic> {
    let mut filter = EnvFilter::try_new(text).map_err(|error| Diagnostic {
        severity: Severity::Error,
        line: 0,
        column: 0,
        path: "log.filter".to_owned(),
        found: format!("{text:?}"),
        expected: "a filter such as `info`, or `info,quorumgate=debug`".to_owned(),
        help: Some(error.to_string()),
    })?;
    for (library, level) in LIBRARY_LEVELS {
        // A filter that names spans does not parse as targets. It is taken as a request for detail.
        let debugs = |targets: Targets| targets.would_enable(library, &Level::DEBUG);
        if !text.contains(library) && !text.parse().map_or(true, debugs) {
            let hides = Directive::from_str(&format!("{library}={level}")).expect("a valid directive");
            filter = filter.add_directive(hides);
        }
    }
    Ok(filter)
}

#[cfg(test)]
mod tests {
    use std::io;
    use std::sync::{Arc, Mutex};

    use super::*;

    #[test]
    fn an_unsafe_node_file_is_rejected_unless_a_comment_accepts_it() {
        let text = "name: a\ndata: d\ncluster: {listen: '127.0.0.1:2', plaintext: true}\n\
                    http: {listen: '0.0.0.0:80'}\nhttps: {listen: '0.0.0.0:443', client_ca: ca.pem}\n";

        let errors = parse_node_file(text, Path::new("/")).expect_err("the plaintext port serves routes");

        let (_, id) = errors[0].found.split_once("[ID ").expect("it has an ID");
        let accepted = format!("# suppress-warning: {}\n{text}", &id[..16]);
        assert_eq!(parse_node_file(&accepted, Path::new("/")).expect("it is accepted").warnings, []);
    }

    /// Captures log output.
    #[derive(Clone, Default)]
    struct Lines(Arc<Mutex<Vec<u8>>>);

    impl io::Write for Lines {
        fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
            self.0.lock().expect("no panic").write(bytes)
        }
        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    fn logged(text: &str) -> Vec<&'static str> {
        let lines = Lines::default();
        let writer = lines.clone();
        let subscriber = tracing_subscriber::fmt()
            .with_env_filter(filter(text).expect("a valid filter"))
            .with_writer(move || writer.clone())
            .finish();
        tracing::subscriber::with_default(subscriber, || {
            tracing::info!(target: "quorumgate_cluster::replica::slot", "ours");
            tracing::error!(target: LOG_TARGET, "its error");
            tracing::info!(target: LOG_TARGET, "its step");
        });
        let text = String::from_utf8(lines.0.lock().expect("no panic").clone()).expect("text");
        ["ours", "its error", "its step"].into_iter().filter(|line| text.contains(line)).collect()
    }

    #[test]
    fn library_logs_are_hidden_unless_requested() {
        assert_eq!(logged("info"), ["ours"]);
        assert_eq!(logged("info,quorumgate=debug"), ["ours"]);
        assert_eq!(logged("debug"), ["ours", "its error", "its step"]);
        assert_eq!(logged(&format!("info,{LOG_TARGET}=warn")), ["ours", "its error"]);
        let message = filter("info,quorumgate=loud").expect_err("no level").to_string();
        assert!(message.contains("a filter such as `info`"), "{message}");
    }

    #[test]
    fn level_names_of_other_programs_select_the_nearest_level() {
        let directives = |filter: &str| LogFile { filter: filter.to_owned(), json: false }.directives();
        assert_eq!(directives("WARNING, h2=crit"), "warn,h2=error");
        assert_eq!(logged(&directives("notice")), ["ours"]);
    }
}
