//! Validates a gateway configuration locally, as a node would.

use std::collections::BTreeSet;
use std::path::Path;

use api::config::ConfigSource;
use auth::secrets::{self, Secret};
use config::diagnostic::{Diagnostic, Severity, locate, render, render_all_at};
use config::gateway::GatewayConfiguration;
use config::identity::{KeyMaterial, SecretSource};
use gateway_io::bounded_read;
use gateway_io::unusable::Unusable;
use router::compile::prepare;
use router::matching::lint;
use router::policy::expressions::{self, Programs};

use super::contract_files::ContractFiles;
use super::suppression::Suppressions;

/// Where the secrets of a gateway configuration are.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Secrets {
    /// On this machine. A missing secret is a warning.
    Here,
    /// Perhaps on this machine, which runs a pipeline. A missing secret is ignored.
    Optional,
    /// On another machine, whose node validates them.
    Elsewhere,
}

#[derive(Debug, thiserror::Error)]
pub enum ValidationError {
    /// One diagnostic per error, each with its position.
    #[error("{diagnostics}")]
    Invalid { diagnostics: String },
    #[error(
        "{name}: error: This is a list of tenants, not a gateway configuration. \
         `quorumgate tenant import` validates it against the active plans and quotas, and then imports it.\n"
    )]
    TenantList { name: String },
    #[error("{name}: {source}")]
    BaseDirectory { name: String, source: std::io::Error },
}

/// Parses a gateway configuration, reads its contracts and public key files, and checks that a node could use
/// all of it. Returns it with its rendered warnings.
///
/// `name` is the file name in diagnostics, and relative paths are resolved against `folder`.
pub fn validate(
    name: &str,
    folder: &Path,
    text: &str,
    secrets: Secrets,
) -> Result<(ConfigSource, String), ValidationError> {
    validate_without(name, folder, text, secrets, &[])
}

/// Like [`validate`], but the contracts and public key files at the paths of `stored` are left to the node,
/// with those warnings.
pub fn validate_without(
    name: &str,
    folder: &Path,
    text: &str,
    secrets: Secrets,
    stored: &[Unusable],
) -> Result<(ConfigSource, String), ValidationError> {
    let checked = config::gateway::parse(text).map_err(|errors| {
        if config::tenants::is_list(text) {
            return ValidationError::TenantList { name: name.to_owned() };
        }
        ValidationError::Invalid { diagnostics: render(name, text, &errors) }
    })?;
    let mut document = checked.value;

    let programs = Programs::compile(document.expressions());
    let errors = expressions::lint::errors(&document, &programs, text);
    if !errors.is_empty() {
        return Err(ValidationError::Invalid { diagnostics: render(name, text, &errors) });
    }

    let suppressions = Suppressions::read(text, &document.routes);
    let is_suppressed = |warning: &Diagnostic| suppressions.contains(warning);
    let conflicts =
        locate(text, lint::warnings_except(&document.listeners, &document.routes, &is_suppressed));
    let of_expressions = locate(text, expressions::lint::warnings(&document, &programs));
    let mut warnings =
        render(name, text, &suppressions.apply([conflicts, checked.warnings, of_expressions].concat()));

    let report = |severity, problems: &[Unusable]| {
        let messages = problems.iter().map(|problem| (problem.path.as_str(), problem.why.as_str()));
        render_all_at(name, text, severity, messages)
    };
    let warn = |problems: &[Unusable]| {
        let label = |problem: &Unusable| {
            Some(Unusable {
                path: problem.path.clone(),
                why: suppressions.label(&problem.path, &problem.why)?,
            })
        };
        let labeled: Vec<Unusable> = problems.iter().filter_map(label).collect();
        report(Severity::Warning, &labeled)
    };
    warnings += &warn(stored);

    let is_required = |problem: &Unusable| stored.iter().all(|file| file.path != problem.path);
    let mut contracts =
        ContractFiles::read(&mut document, folder, secrets != Secrets::Elsewhere, &suppressions);
    contracts.unreadable.retain(is_required);
    if !contracts.errors.is_empty() || !contracts.unreadable.is_empty() {
        let diagnostics = report(Severity::Error, &contracts.unreadable) + &contracts.errors;
        return Err(ValidationError::Invalid { diagnostics });
    }
    warnings += &contracts.warnings;
    warnings += &warn(&router::policy::contract_lint::warnings(&document, &contracts.compiled));

    // Compile the configuration as a node would, with a placeholder for each secret that is absent.
    let folder = std::path::absolute(folder.join("."))
        .map_err(|source| ValidationError::BaseDirectory { name: name.to_owned(), source })?;
    let read_file = |file: &str| bounded_read::bytes(folder.join(file));
    let disk = gateway_io::os::real().disk;
    let mut absent = BTreeSet::new();
    let read_secret = |source: &SecretSource| {
        let found = match secrets {
            Secrets::Here | Secrets::Optional => secrets::find(source, &folder, disk.as_ref())?,
            Secrets::Elsewhere => None,
        };
        if let Some(secret) = found {
            return Ok(secret);
        }
        absent.insert(source.clone());
        Secret::from_bytes(vec![0; Secret::LEN_BYTES_MIN])
    };
    let mut problems = if stored.is_empty() {
        prepare(&mut document.clone(), &contracts.compiled, None, read_file, read_secret)
    } else {
        // Only the node can compile the routes.
        secrets::resolve_public_files(&mut document, read_file)
    };
    problems.retain(is_required);
    if !problems.is_empty() {
        return Err(ValidationError::Invalid { diagnostics: report(Severity::Error, &problems) });
    }

    let missing = if secrets == Secrets::Here { uses_of_absent(&document, &absent) } else { Vec::new() };
    warnings += &warn(&missing);

    let unread = secrets::resolve_public_files(&mut document, read_file);
    debug_assert!(!unread.iter().any(is_required), "these files were read above");
    let contracts = contracts.compiled.documents().map(|(_, text)| text.to_owned()).collect();
    Ok((ConfigSource { document, text: Some(text.to_owned()), contracts }, warnings))
}

/// The issuer keys and upstream credentials whose secrets are `absent`.
fn uses_of_absent(configuration: &GatewayConfiguration, absent: &BTreeSet<SecretSource>) -> Vec<Unusable> {
    let mut missing = Vec::new();
    for issuer in &configuration.issuers {
        for (index, key) in issuer.keys.iter().enumerate() {
            if let KeyMaterial::Secret { source, .. } = &key.material
                && absent.contains(source)
            {
                missing.push(Unusable::of_key(&issuer.name, index, describe_absent(source)));
            }
        }
    }

    for upstream in &configuration.upstreams {
        if let Some(credential) = &upstream.credential
            && absent.contains(&credential.source)
        {
            missing.push(Unusable::of_credential(&upstream.name, describe_absent(&credential.source)));
        }
    }
    missing
}

fn describe_absent(source: &SecretSource) -> String {
    match source {
        SecretSource::File(file) => {
            format!("secret file {file} does not exist on this machine; every node needs it")
        }
        SecretSource::Env(name) => {
            format!("secret variable {name} is not set in this environment; every node needs it")
        }
    }
}
