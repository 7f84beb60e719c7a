//! `quorumgate import`: converts the files of Kong, envoyproxy/ratelimit and LiteLLM.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use api::keys::{CREATE_KEY, CreateKeyRequest};
use config::suppression::Suppressions;
use gateway_io::{bounded_read, note};
use http::StatusCode;
use importers::kong::ImportedKey;
use importers::{Imported, Note, SourceFile, envoy, kong, litellm};
use router::lint::Lints;
use router::policy::expressions::Programs;
use serde::Serialize;

use super::client::{AdminArgs, report_unconfirmed};
use super::error::{CommandError, CommandFailure};
use super::print::{self, Format};

impl CommandFailure for Note {}

#[derive(Debug, clap::Args)]
pub struct Import {
    #[command(subcommand)]
    source: ImportSource,
}

#[derive(Debug, clap::Subcommand)]
enum ImportSource {
    /// Convert a decK file. A route that cannot be converted responds with 503.
    Kong {
        /// YAML or JSON, or `-` for standard input.
        file: PathBuf,
        /// Store the consumers' API keys in the cluster, instead of printing the configuration.
        #[arg(long)]
        create_keys: bool,
        /// Make the routes accept only the API keys of this file, as if it had `_workspace: default`. Use it
        /// both with and without --create-keys.
        #[arg(long)]
        isolate_workspace: bool,
        #[command(flatten)]
        admin: AdminArgs,
    },
    /// Convert the files of envoyproxy/ratelimit for the quota service.
    EnvoyRatelimit {
        /// The file of a domain.
        file: PathBuf,
        /// The files of further domains.
        more: Vec<PathBuf>,
    },
    /// Convert LiteLLM's price file, or the `model_list` of its configuration.
    Litellm {
        /// YAML or JSON, or `-` for standard input.
        file: PathBuf,
        /// The price file for the models of a `model_list`.
        #[arg(long, value_name = "FILE")]
        prices: Option<PathBuf>,
        /// Convert only this provider's models of a price file. Can be repeated.
        #[arg(long = "provider", value_name = "NAME")]
        providers: Vec<String>,
    },
}

#[derive(Serialize)]
struct Conversion<'a> {
    text: &'a str,
    warnings: Vec<String>,
}

#[derive(Default, Serialize)]
struct KeyReport {
    stored: Vec<String>,
    rejected: Vec<String>,
}

impl Import {
    pub async fn run(self, format: Format) -> Result<ExitCode, CommandError> {
        match self.source {
            ImportSource::Kong { file, create_keys, isolate_workspace, admin } => {
                let file = read(&file)?;
                let (imported, keys) =
                    if isolate_workspace { kong::import_isolated(&file)? } else { kong::import(&file)? };
                if create_keys {
                    print_warnings(&imported);
                    return store_keys(keys, admin, format).await;
                }

                print_conversion(&imported, format)?;
                if !keys.is_empty() {
                    note!(
                        "API keys are not part of a configuration. To store them in the cluster, repeat this \
                         with --create-keys."
                    );
                }
            }
            ImportSource::EnvoyRatelimit { file, more } => {
                let more = more.iter().map(|file| read(file)).collect::<Result<Vec<_>, _>>()?;
                print_conversion(&envoy::import(&read(&file)?, &more)?, format)?;
            }
            ImportSource::Litellm { file, prices, providers } => {
                let read = |path: &Path| read_with(path, SourceFile::parse_like_python);
                let prices = prices.as_deref().map(read).transpose()?;
                let imported = litellm::import(&read(&file)?, prices.as_ref(), &providers, |name| {
                    std::env::var(name).ok()
                })?;
                print_conversion(&imported, format)?;
            }
        }
        Ok(ExitCode::SUCCESS)
    }
}

fn read(path: &Path) -> Result<SourceFile, CommandError> {
    read_with(path, SourceFile::parse)
}

fn read_with(
    path: &Path,
    parse: fn(&str, &str) -> Result<SourceFile, Note>,
) -> Result<SourceFile, CommandError> {
    let (name, text) = match path.to_str() {
        Some("-") => ("standard-input".to_owned(), bounded_read::stdin()),
        _ => (path.display().to_string(), bounded_read::string(path)),
    };
    Ok(parse(&name, &text.map_err(CommandError::io(format!("read {name}")))?)?)
}

fn print_warnings(imported: &Imported) -> Vec<String> {
    for line in imported.warning_lines() {
        note!("{line}");
    }
    imported.warnings.iter().map(|warning| warning.render("warning")).collect()
}

fn print_conversion(imported: &Imported, format: Format) -> Result<(), CommandError> {
    let mut warnings = print_warnings(imported);
    for warning in unsafe_settings(&imported.text) {
        note!("{warning}");
        warnings.push(warning);
    }
    print::result(format, &Conversion { text: &imported.text, warnings }, &imported.text)
}

/// A warning for each hole of the source file that the conversion has kept. `check` and `apply` reject them.
fn unsafe_settings(text: &str) -> Vec<String> {
    let Ok(checked) = config::gateway::parse(text) else { return Vec::new() };
    let configuration = checked.value;
    let programs = Programs::compile(configuration.expressions());
    let suppressions = Suppressions::read(text, &configuration.routes);
    let lints = Lints::of(&configuration, &programs, checked.warnings, &suppressions);

    let warnings = lints.unsafe_settings.iter().map(|finding| {
        let warning = format!(
            "warning: `check` and `apply` reject the result until you fix this, or add the line \
             `# suppress-warning: ID`: {}",
            finding.summary()
        );
        config::printable::line(&warning).into_owned()
    });
    warnings.collect()
}

/// Continues after a key that the cluster rejects, and then exits with 1.
async fn store_keys(
    keys: Vec<ImportedKey>,
    admin: AdminArgs,
    format: Format,
) -> Result<ExitCode, CommandError> {
    let total = keys.len();
    let mut report = KeyReport::default();
    let mut unconfirmed = BTreeSet::new();

    for ImportedKey { name, tenant, scopes, secret, ttl_s } in keys {
        let request = CreateKeyRequest {
            name: name.clone(),
            tenant: Some(tenant),
            scopes,
            valid_for: ttl_s.map(|seconds| format!("{seconds}s")),
            key: Some(secret),
            migrate: true,
            ..CreateKeyRequest::default()
        };

        match admin.change(&CREATE_KEY.with_body(&request)).await {
            Ok(reply) => {
                unconfirmed.extend(reply.value.unconfirmed);
                report.stored.push(name);
            }
            Err(error) if concerns_one_key(&error) => {
                note!("API key {name} was not stored: {error}");
                report.rejected.push(name);
            }
            Err(error) => {
                note!(
                    "Stopped after {} of {total} API keys. It is safe to repeat the command.",
                    report.stored.len()
                );
                return Err(error);
            }
        }
    }

    print::result(format, &report, &format!("Stored {} of {total} API keys.\n", report.stored.len()))?;
    let code = report_unconfirmed(&Vec::from_iter(unconfirmed), "It does not know all keys yet.");
    Ok(if report.rejected.is_empty() { code } else { ExitCode::FAILURE })
}

fn concerns_one_key(error: &CommandError) -> bool {
    matches!(
        error.status(),
        Some(StatusCode::BAD_REQUEST | StatusCode::CONFLICT | StatusCode::UNPROCESSABLE_ENTITY)
    )
}
