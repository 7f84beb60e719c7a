//! Contracts and public key files that this machine lacks, but the cluster has.
//!
//! `show` prints the YAML without the files that it names. An edited copy is therefore sent without their
//! contents, and the node takes them from the active revision.

use std::collections::BTreeSet;

use config::identity::KeyMaterial;
use gateway_io::unusable::Unusable;
use loader::input::Input;

use crate::command::client::AdminAddress;
use crate::command::revisions::fetch_yaml;

/// One warning for each file that does not exist, and that the active revision names in the same place. Empty
/// if the node is unreachable.
pub(super) async fn find(node: AdminAddress, input: &Input) -> Vec<Unusable> {
    let mut missing = named_files(&input.text);
    missing.retain(|(_, file)| matches!(input.folder.join(file).try_exists(), Ok(false)));
    if missing.is_empty() {
        return Vec::new();
    }
    let active = named_files(&fetch_yaml(node, None).await.unwrap_or_default());
    let warning = |(path, file): &(String, String)| Unusable {
        path: path.clone(),
        why: format!("{file} does not exist on this machine, so the cluster keeps the version that it has"),
    };
    missing.intersection(&active).map(warning).collect()
}

/// Each file's place in the configuration, and its name.
fn named_files(yaml: &str) -> BTreeSet<(String, String)> {
    let document = config::gateway::parse(yaml).map_or_default(|checked| checked.value);
    let mut files: BTreeSet<_> =
        document.contracts.into_iter().map(|it| (format!("contracts.{}.file", it.name), it.file)).collect();
    for issuer in document.issuers {
        for (index, key) in issuer.keys.into_iter().enumerate() {
            if let KeyMaterial::PublicFile(file) = key.material {
                files.insert((format!("issuers.{}.keys[{index}]", issuer.name), file));
            }
        }
    }
    files
}
