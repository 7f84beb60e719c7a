//! Documents as the cluster stores them, and the compiled contracts of one revision.
//!
//! Each chunk is compressed on its own. Chunks that different nodes or versions propose for the same document
//! therefore fit together.

use std::collections::BTreeMap;
use std::io::Read;
use std::sync::Arc;

use config::contract::Contract;
use config::gateway::GatewayConfiguration;
use data_encoding::HEXLOWER;
use flate2::Compression;
use flate2::read::{DeflateDecoder, DeflateEncoder};
use state::blob::Blob;
use state::contracts::{ContractChunk, ContractStore};

use super::CompiledContract;
use crate::{Finding, Findings};

/// Why the document of a contract is not available.
#[derive(Clone, Debug, thiserror::Error)]
pub enum LoadError {
    #[error("the cluster does not have this document; `quorumgate apply` reads and uploads it")]
    Missing,
    #[error("the stored document does not match its hash")]
    Damaged,
    #[error("the document is not JSON: {0}")]
    Syntax(Arc<serde_json::Error>),
    #[error("{}", .0.iter().map(Finding::to_string).collect::<Vec<_>>().join("; "))]
    Invalid(Vec<Finding>),
    #[error(
        "the contracts of a configuration may have at most {} MiB in total, as JSON",
        Contract::TOTAL_BYTES_MAX >> 20
    )]
    TooLarge,
}

/// The name under which a document is stored.
pub fn sha256(text: &str) -> String {
    let digest = aws_lc_rs::digest::digest(&aws_lc_rs::digest::SHA256, text.as_bytes());
    HEXLOWER.encode(digest.as_ref())
}

pub fn chunks(text: &str) -> Vec<ContractChunk> {
    let sha256 = sha256(text);
    let count = text.len().div_ceil(ContractChunk::TEXT_BYTES) as u32;
    let chunk = |(index, part): (u32, &[u8])| {
        let mut bytes = Vec::new();
        DeflateEncoder::new(part, Compression::new(3))
            .read_to_end(&mut bytes)
            .expect("compressing in memory cannot fail");
        ContractChunk { sha256: sha256.clone(), index, count, bytes: Blob(bytes) }
    };
    (0..).zip(text.as_bytes().chunks(ContractChunk::TEXT_BYTES)).map(chunk).collect()
}

/// The stored document of a contract.
///
/// # Errors
/// [`LoadError::Missing`] or [`LoadError::Damaged`].
pub fn read(store: &ContractStore, contract: &Contract) -> Result<String, LoadError> {
    let hash = contract.sha256.as_ref().ok_or(LoadError::Missing)?;
    let mut bytes = Vec::new();
    for chunk in store.chunks(hash).ok_or(LoadError::Missing)? {
        let mut decoder = DeflateDecoder::new(chunk).take(ContractChunk::TEXT_BYTES as u64);
        decoder.read_to_end(&mut bytes).map_err(|_| LoadError::Damaged)?;
    }
    String::from_utf8(bytes).ok().filter(|text| sha256(text) == *hash).ok_or(LoadError::Damaged)
}

/// Compiled contracts by the hash of their document. Cheap to clone.
#[derive(Clone, Debug, Default)]
pub struct ContractSet(BTreeMap<String, Result<Arc<CompiledContract>, LoadError>>);

impl ContractSet {
    /// The contracts of `configuration`. Those that this set lacks are compiled from `uploaded` documents, or
    /// else from `store`.
    #[must_use]
    pub fn load(
        &self,
        configuration: &GatewayConfiguration,
        uploaded: &[String],
        store: &ContractStore,
    ) -> Self {
        let uploaded: BTreeMap<String, &String> = uploaded.iter().map(|text| (sha256(text), text)).collect();
        let mut set = Self::default();
        let mut bytes = 0;

        for contract in &configuration.contracts {
            let Some(hash) = &contract.sha256 else { continue };
            if set.0.contains_key(hash) {
                continue;
            }

            let loaded = match self.get(contract) {
                _ if bytes > Contract::TOTAL_BYTES_MAX => Err(LoadError::TooLarge),
                Ok(known) => Ok(Arc::clone(known)),
                Err(_) => match uploaded.get(hash) {
                    Some(text) => compile((*text).clone()),
                    None => read(store, contract).and_then(compile),
                },
            };

            bytes += loaded.as_ref().map_or(0, |loaded| loaded.text.len());
            let loaded = if bytes > Contract::TOTAL_BYTES_MAX { Err(LoadError::TooLarge) } else { loaded };
            set.0.insert(hash.clone(), loaded);
        }
        set
    }

    /// Returns the hash of its document.
    pub fn insert(&mut self, contract: CompiledContract) -> String {
        let hash = sha256(&contract.text);
        self.0.insert(hash.clone(), Ok(Arc::new(contract)));
        hash
    }

    /// # Errors
    /// Why the contract could not be loaded.
    pub fn get(&self, contract: &Contract) -> Result<&Arc<CompiledContract>, LoadError> {
        let loaded = contract.sha256.as_ref().and_then(|hash| self.0.get(hash)).ok_or(LoadError::Missing)?;
        loaded.as_ref().map_err(LoadError::clone)
    }

    /// Each document with its hash.
    pub fn documents(&self) -> impl Iterator<Item = (&str, &str)> {
        self.0.iter().filter_map(|(hash, loaded)| Some((hash.as_str(), loaded.as_ref().ok()?.text.as_str())))
    }
}

fn compile(text: String) -> Result<Arc<CompiledContract>, LoadError> {
    let document =
        config::json::parse(text.as_bytes()).map_err(|error| LoadError::Syntax(Arc::new(error)))?;
    let mut findings = Findings::default();
    CompiledContract::compile(&document, text, &mut findings)
        .map(Arc::new)
        .ok_or(LoadError::Invalid(findings.errors))
}
