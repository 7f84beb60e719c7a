//! `quorumgate check`: validates configuration files offline, and reports all their errors at once.

mod service_user;

use std::path::{Path, PathBuf};
use std::process::ExitCode;

use auth::tls::files::CertificateStore;
use cluster::credentials;
use config::diagnostic::{Severity, render, render_at};
use config::suppression::{self, Suppressions};
use loader::input::Input;
use loader::validation::{self, Secrets};
use serde::Serialize;

use self::service_user::ServiceUser;
use super::input::OverlayArgs;
use super::print::Format;
use super::{print, run};
use crate::command::error::CommandError;

#[derive(Debug, clap::Args)]
pub struct Check {
    /// Node and gateway configuration files, in any order. A directory is read as one gateway configuration.
    #[arg(required = true, value_name = "FILE")]
    files: Vec<PathBuf>,
    #[command(flatten)]
    overlays: OverlayArgs,
    /// Fail if a file has a warning. The secrets of a gateway configuration need not exist on this machine.
    #[arg(long)]
    deny_warnings: bool,
}

#[derive(Serialize)]
struct Report {
    files: Vec<FileReport>,
}

#[derive(Serialize)]
struct FileReport {
    file: String,
    #[serde(rename = "good")]
    is_valid: bool,
    /// Rendered diagnostics.
    messages: String,
}

enum Validation {
    Valid { warnings: String },
    Invalid { errors: String },
}

impl Check {
    /// Exits with 1 if any file has an error.
    pub fn run(self, format: Format) -> Result<ExitCode, CommandError> {
        let report = Report { files: self.files.iter().map(|path| FileReport::of(path, &self)).collect() };
        print::result(format, &report, &report.files.iter().map(FileReport::text).collect::<String>())?;
        Ok(if report.files.iter().all(|file| file.is_valid) { ExitCode::SUCCESS } else { ExitCode::FAILURE })
    }
}

impl FileReport {
    fn of(path: &Path, args: &Check) -> Self {
        let file = path.display().to_string();
        let secrets = if args.deny_warnings { Secrets::Optional } else { Secrets::Here };
        match validate(path, &args.overlays, secrets) {
            Validation::Valid { warnings } if args.deny_warnings && !warnings.is_empty() => {
                let messages = format!(
                    "{warnings}{file}: error: there are warnings, and --deny-warnings is set\n  {}\n",
                    suppression::HELP
                );
                Self { file, is_valid: false, messages }
            }
            Validation::Valid { warnings } => Self { file, is_valid: true, messages: warnings },
            Validation::Invalid { errors } => Self { file, is_valid: false, messages: errors },
        }
    }

    fn text(&self) -> String {
        if self.is_valid { format!("{}{}: valid\n", self.messages, self.file) } else { self.messages.clone() }
    }
}

/// Validates a file, and reads the files that it refers to as a node would.
fn validate(path: &Path, overlays: &OverlayArgs, secrets: Secrets) -> Validation {
    let Input { name, folder, text, warnings: skipped } = match Input::load_with(path, &overlays.overlays) {
        Ok(input) => input,
        Err(error) => {
            return Validation::Invalid { errors: format!("{error}\n").replacen(": ", ": error: ", 1) };
        }
    };
    if loader::looks_like_a_node_file(&text) {
        return validate_node(path, &folder, &name, &text);
    }

    match validation::validate(&name, &folder, &text, secrets) {
        Ok((_, warnings)) => Validation::Valid { warnings: skipped + &warnings },
        Err(errors) => Validation::Invalid { errors: format!("{skipped}{errors}") },
    }
}

fn validate_node(file: &Path, folder: &Path, name: &str, text: &str) -> Validation {
    let folder = match std::path::absolute(folder.join(".")) {
        Ok(folder) => folder,
        Err(error) => return Validation::Invalid { errors: format!("{name}: {error}\n") },
    };
    let checked = match run::parse_node_file(text, &folder) {
        Ok(checked) => checked,
        Err(diagnostics) => return Validation::Invalid { errors: render(name, text, &diagnostics) },
    };
    let node = &checked.value;
    if let Err(diagnostic) = run::check_log(&node.log) {
        return Validation::Invalid { errors: render(name, text, &[diagnostic]) };
    }

    // Unusable certificates of the cluster and of the client listeners are errors.
    let world = gateway_io::os::real();
    let error_at = |path: &str, error: &dyn std::fmt::Display| {
        render_at(name, text, Severity::Error, path, &error.to_string())
    };
    let mut errors = String::new();
    if let Some(Err(error)) =
        node.cluster.tls.as_ref().map(|files| credentials::validate(&world, &node.certificate_name(), files))
    {
        errors += &error_at("cluster.tls", &error);
    }
    if let Some(Err(error)) = node.https.as_ref().map(|https| CertificateStore::read(&world, https)) {
        errors += &error_at("https.certificates", &error);
    }
    for (listener, https) in node.mutual_tls_listeners() {
        if let Err(error) = CertificateStore::read(&world, &https) {
            errors += &error_at(&format!("listeners.{listener}.client_ca"), &error);
        }
    }

    // Those of the other listeners are warnings.
    let suppressions = Suppressions::read(text, &[]);
    let mut warnings = render(name, text, &suppressions.apply(checked.warnings));
    let quota_service = node.quota_service.as_ref().and_then(|service| service.https());
    let controller = node.admin_controller.as_ref().map(|controller| controller.https());
    for (path, https) in [
        ("admin.https", &node.admin_https),
        ("admin.controller", &controller),
        ("quota_service.tls", &quota_service),
    ] {
        let Some(Err(error)) = https.as_ref().map(|https| CertificateStore::read(&world, https)) else {
            continue;
        };

        // The ID must be the same wherever the files are checked out.
        let error = error.to_string();
        let base = folder.join("").display().to_string();
        if let Some(message) = suppressions.label(path, error.trim_prefix(base.as_str())) {
            warnings += &render_at(name, text, Severity::Warning, path, &message);
        }
    }

    // Not an error, because the file may be for another machine that uses the same path.
    let conflict = cluster::identity_conflict(&world, node)
        .map(|error| format!("the node would not start on this machine: {error}"));
    if let Some(message) = conflict.or_else(|| nested_data_warning(&node.data))
        && let Some(message) = suppressions.label("data", &message)
    {
        warnings += &render_at(name, text, Severity::Warning, "data", &message);
    }

    if let Some(user) = ServiceUser::of(&node.data) {
        for (path, message) in user.problems(file, node) {
            if user.is_certain() {
                errors += &error_at(path, &message);
            } else if let Some(message) = suppressions.label(path, &message) {
                warnings += &render_at(name, text, Severity::Warning, path, &message);
            }
        }
    }
    if errors.is_empty() { Validation::Valid { warnings } } else { Validation::Invalid { errors } }
}

/// The Debian package stores its data in `/var/lib/quorumgate/node`, and many node files name the parent.
fn nested_data_warning(data: &Path) -> Option<String> {
    let has_identity = |directory: &Path| directory.join("identity").is_file();
    let nested = data.join("node");
    if has_identity(data) || !has_identity(&nested) {
        return None;
    }

    Some(format!(
        "this directory holds no cluster data, but {} does; to keep that cluster, set `data` to that path",
        nested.display()
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_parent_of_a_data_directory_gets_a_warning() {
        let directory = tempfile::tempdir().expect("a directory");
        let data = directory.path();
        std::fs::create_dir(data.join("node")).expect("a subdirectory");
        assert_eq!(nested_data_warning(data), None);

        std::fs::write(data.join("node/identity"), "").expect("a file");
        assert!(nested_data_warning(data).expect("a warning").contains("set `data`"));

        std::fs::write(data.join("identity"), "").expect("a file");
        assert_eq!(nested_data_warning(data), None);
    }
}
