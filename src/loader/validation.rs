//! Validates a gateway configuration locally, as a node would.

use std::collections::BTreeSet;
use std::path::Path;

use api::config::ConfigSource;
use auth::secrets::{self, Secret};
use config::diagnostic::{Severity, render, render_all_at};
use config::gateway::GatewayConfiguration;
use config::identity::{KeyMaterial, SecretSource};
use config::suppression::Suppressions;
use gateway_io::bounded_read;
use gateway_io::unusable::Unusable;
use router::compile::prepare;
use router::lint::Lints;
use router::policy::expressions::{self, Programs};

use super::contract_files::ContractFiles;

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
    let lints = Lints::of(&document, &programs, checked.warnings, &suppressions).located_in(text);
    if !lints.unsafe_settings.is_empty() {
        return Err(ValidationError::Invalid { diagnostics: lints.render_unsafe_settings(name, text) });
    }
    let mut warnings = render(name, text, &lints.warnings);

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

#[cfg(test)]
mod tests {
    use super::*;

    const ADMIN: &str = "- {name: admin, match: {path: /admin}, upstream: u, access: {api_keys: true}}\n";

    fn detour(name: &str) -> String {
        format!(
            "- {{name: {name}, match: {{path: /{name}}}, upstream: u, access: public, strip_prefix: true}}\n"
        )
    }

    fn findings(routes: &str) -> String {
        let text = format!("upstreams: {{u: {{endpoints: \"http://127.0.0.1:1\"}}}}\nroutes:\n{routes}");
        match validate("gateway.yaml", Path::new(""), &text, Secrets::Elsewhere) {
            Ok((_, warnings)) => warnings,
            Err(error) => error.to_string(),
        }
    }

    #[test]
    fn a_suppression_follows_its_route_and_hides_no_later_finding() {
        let first = detour("v1");
        let found = findings(&format!("{ADMIN}{first}"));
        let (_, id) = found.split_once("[ID ").expect(&found);
        let comment = format!("# suppress-warning: {} (reviewed)\n", &id[..16]);
        assert_eq!(findings(&format!("{first}{comment}{ADMIN}")), "");

        let later = findings(&format!("{comment}{ADMIN}{first}{}", detour("v2")));
        assert!(later.contains("/v2/admin") && !later.contains("/v1/admin"), "{later}");
    }
}
