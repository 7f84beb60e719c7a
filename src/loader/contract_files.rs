//! Reads OpenAPI documents from this machine, and compiles them as a node would.

use std::io;
use std::path::{Path, PathBuf};

use config::diagnostic::{DIAGNOSTICS_MAX, Severity};
use config::gateway::GatewayConfiguration;
use gateway_io::bounded_read;
use gateway_io::unusable::Unusable;
use openapi::contract::CompiledContract;
use openapi::contract::store::ContractSet;
use openapi::{Bundle, Finding, Findings};
use state::contracts::ContractStore;

use config::suppression::Suppressions;

#[derive(Debug, thiserror::Error)]
pub enum ContractError {
    #[error("cannot read {}: {source}", .path.display())]
    Unreadable { path: PathBuf, source: io::Error },
    /// One diagnostic per error, each with its position.
    #[error("{diagnostics}")]
    Invalid { diagnostics: String },
}

/// A valid document.
pub struct ContractFile {
    pub bundle: Bundle,
    pub compiled: CompiledContract,
    warnings: Vec<Finding>,
    /// Whether a warning may be about a mistake, such as a misspelled reference.
    has_mistakes: bool,
}

impl ContractFile {
    pub fn read(path: &Path) -> Result<Self, ContractError> {
        let mut findings = Findings::default();
        let bundle = Bundle::read(path, &|path| bounded_read::string(path), &mut findings)
            .map_err(|source| ContractError::Unreadable { path: path.to_owned(), source })?;
        match CompiledContract::compile(&bundle.document, bundle.document.to_string(), &mut findings) {
            Some(compiled) => Ok(Self {
                bundle,
                compiled,
                has_mistakes: findings.has_mistakes,
                warnings: findings.warnings,
            }),
            None => {
                Err(ContractError::Invalid { diagnostics: bundle.render(Severity::Error, &findings.errors) })
            }
        }
    }

    /// Like [`Suppressions::apply`], for the warnings of the contract `name`.
    fn suppress(&mut self, name: &str, suppressions: &Suppressions) {
        if self.warnings.len() > DIAGNOSTICS_MAX {
            return;
        }
        self.warnings.retain_mut(|finding| {
            // A finding stands for its repetitions too, so another repetition changes its ID.
            let place = format!("contracts.{name}#{}+{}", finding.pointer, finding.repeats);
            let Some(message) = suppressions.label(&place, &finding.message) else { return false };
            finding.message = message;
            true
        });
    }

    /// What is not validated, with its positions.
    pub fn warnings(&self) -> String {
        self.bundle.render(Severity::Warning, &self.warnings)
    }
}

/// The contracts of a gateway configuration.
#[derive(Default)]
pub struct ContractFiles {
    pub compiled: ContractSet,
    /// Rendered diagnostics of the documents.
    pub errors: String,
    pub warnings: String,
    pub unreadable: Vec<Unusable>,
}

impl ContractFiles {
    /// Reads the documents relative to `folder`, and fills in their hashes. Finding the positions of warnings
    /// takes time, so they are optional for a document without mistakes.
    pub fn read(
        configuration: &mut GatewayConfiguration,
        folder: &Path,
        has_warnings: bool,
        suppressions: &Suppressions,
    ) -> Self {
        let mut files = Self::default();
        for contract in &mut configuration.contracts {
            match ContractFile::read(&folder.join(&contract.file)) {
                Ok(mut file) => {
                    // Otherwise the keys are sorted, so that reordering them is no change.
                    if contract.publish.is_some() {
                        file.compiled.text = file.bundle.ordered_json();
                    }
                    file.suppress(contract.name.as_str(), suppressions);
                    if has_warnings || file.has_mistakes {
                        files.warnings += &file.warnings();
                    }
                    contract.sha256 = Some(files.compiled.insert(file.compiled));
                }
                Err(ContractError::Invalid { diagnostics }) => files.errors += &diagnostics,
                Err(error) => {
                    files.unreadable.push(Unusable {
                        path: format!("contracts.{}.file", contract.name),
                        why: error.to_string(),
                    });
                }
            }
        }

        // This applies the limit on their total size.
        files.compiled = files.compiled.load(configuration, &[], &ContractStore::default());
        files
    }
}
