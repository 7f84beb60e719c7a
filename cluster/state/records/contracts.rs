//! The documents of OpenAPI contracts, by content hash. A configuration revision holds only their hashes, so
//! an unchanged document is replicated and stored once.
//!
//! A document can be larger than a log entry, so it is proposed in chunks, before the revision that refers to
//! it. It is kept as long as any revision of the history does. The chunks are opaque to this crate.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use config::contract::Contract;
use config::gateway::GatewayConfiguration;
use config::ids::ContractName;
use serde::{Deserialize, Serialize};

use super::{EntryContext, Parts, Record};
use crate::blob::Blob;
use crate::digest::Digester;
use crate::ids::Revision;
use crate::revisions::RevisionHistory;
use crate::snapshot::PartV1;

/// The limit for documents that no revision refers to yet. Beyond it, the next new document replaces them.
const UNREFERENCED_BYTES_MAX: usize = 2 * Contract::TOTAL_BYTES_MAX;

/// One part of a document.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ContractChunk {
    /// Of the whole document, in hexadecimal.
    pub sha256: String,
    pub index: u32,
    /// The number of chunks of the document.
    pub count: u32,
    pub bytes: Blob,
}

impl ContractChunk {
    /// The part of a document that one chunk encodes.
    pub const TEXT_BYTES: usize = 256 << 10;

    pub fn is_within_limits(&self) -> bool {
        self.sha256.len() == 64
            && self.index < self.count
            && self.count as usize <= Contract::BYTES_MAX / Self::TEXT_BYTES
            && self.bytes.0.len() <= 2 * Self::TEXT_BYTES
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ContractStore(BTreeMap<String, Document>);

#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Document {
    chunks: BTreeMap<u32, Arc<ContractChunk>>,
    /// The revisions of the history that refer to it.
    revisions: BTreeSet<Revision>,
}

impl ContractStore {
    /// The chunks of a document in their order. `None` unless all of them are stored.
    pub fn chunks(&self, sha256: &str) -> Option<impl Iterator<Item = &[u8]>> {
        let chunks = &self.0.get(sha256)?.chunks;
        let is_complete = chunks.values().all(|chunk| chunk.count as usize == chunks.len());
        is_complete.then(|| chunks.values().map(|chunk| chunk.bytes.0.as_slice()))
    }

    /// A contract of `configuration` whose document is not stored.
    pub(crate) fn missing<'c>(&self, configuration: &'c GatewayConfiguration) -> Option<&'c ContractName> {
        let is_stored =
            |contract: &&Contract| contract.sha256.as_ref().is_some_and(|it| self.chunks(it).is_some());
        configuration.contracts.iter().find(|contract| !is_stored(contract)).map(|contract| &contract.name)
    }

    /// Must follow each new revision. Drops the documents that no revision of `history` refers to.
    pub(crate) fn retain(&mut self, history: &RevisionHistory) {
        let active = history.configuration().into_iter().flat_map(|active| &active.contracts);
        let active: BTreeSet<&String> = active.filter_map(|contract| contract.sha256.as_ref()).collect();
        self.0.retain(|sha256, Document { revisions, .. }| {
            revisions.retain(|revision| history.history().iter().any(|stored| stored.revision == *revision));
            revisions.extend(active.contains(sha256).then(|| history.revision()));
            !revisions.is_empty()
        });
    }

    fn insert(&mut self, chunk: Arc<ContractChunk>) {
        self.0.entry(chunk.sha256.clone()).or_default().chunks.entry(chunk.index).or_insert(chunk);
    }
}

impl Record for ContractStore {
    type Change = Arc<ContractChunk>;
    type Outcome = ();

    fn apply(&mut self, chunk: &Arc<ContractChunk>, _: EntryContext) {
        if !chunk.is_within_limits() {
            return;
        }
        let unreferenced =
            self.0.values().filter(|it| it.revisions.is_empty()).flat_map(|it| it.chunks.values());
        if !self.0.contains_key(&chunk.sha256)
            && unreferenced.map(|chunk| chunk.bytes.0.len()).sum::<usize>() > UNREFERENCED_BYTES_MAX
        {
            self.0.retain(|_, document| !document.revisions.is_empty());
        }
        self.insert(Arc::clone(chunk));
    }

    fn digest(&self, into: &mut Digester) {
        for (sha256, document) in &self.0 {
            into.bytes(sha256.as_bytes());
            let sizes =
                document.chunks.values().flat_map(|chunk| [chunk.index.into(), chunk.bytes.0.len() as u64]);
            for number in sizes.chain(document.revisions.iter().map(|revision| revision.0)) {
                into.number(number);
            }
        }
    }

    fn parts(&self) -> Parts<'_> {
        Box::new(self.0.iter().flat_map(|(sha256, document)| {
            let revisions = PartV1::ContractRevisions(sha256.clone(), document.revisions.clone());
            document.chunks.values().cloned().map(PartV1::ContractChunk).chain([revisions])
        }))
    }

    fn restore(&mut self, part: PartV1) -> Option<PartV1> {
        match part {
            PartV1::ContractChunk(chunk) => self.insert(chunk),
            PartV1::ContractRevisions(sha256, revisions) => {
                self.0.entry(sha256).or_default().revisions = revisions
            }
            part => return Some(part),
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;
    use crate::codec::encode;
    use crate::command::{Command, ConfigChangeError};
    use crate::tests::fixture::{Cluster, through_snapshot};

    fn chunk(document: u32, index: u32, count: u32, bytes: usize) -> Arc<ContractChunk> {
        Arc::new(ContractChunk {
            sha256: format!("{document:064}"),
            index,
            count,
            bytes: Blob(vec![7; bytes]),
        })
    }

    fn upload(cluster: &mut Cluster, chunk: Arc<ContractChunk>) {
        cluster.state.apply(1, 1, &Command::Contract(chunk));
    }

    fn apply(cluster: &mut Cluster, document: u32) -> Result<Revision, ConfigChangeError> {
        let text = "{upstreams: {}, routes: [], contracts: {api: {file: api.yaml}}}";
        let mut configuration = config::gateway::parse(text).expect("it is valid").value;
        configuration.contracts[0].sha256 = Some(format!("{document:064}"));
        cluster.document(0, &configuration)
    }

    fn is_stored(cluster: &Cluster, document: u32) -> bool {
        cluster.state.contracts().chunks(&format!("{document:064}")).is_some()
    }

    #[test]
    fn a_contract_is_kept_from_its_last_chunk_until_its_last_revision_is_evicted() {
        let mut cluster = Cluster::bootstrapped();
        upload(&mut cluster, chunk(1, 1, 2, 10));
        upload(&mut cluster, chunk(1, 1, 2, 10));
        assert_matches!(apply(&mut cluster, 1), Err(ConfigChangeError::ContractMissing(_)));
        cluster.state = through_snapshot(&cluster.state);
        upload(&mut cluster, chunk(1, 0, 2, 10));
        assert_eq!(apply(&mut cluster, 1), Ok(Revision(1)));
        upload(&mut cluster, chunk(2, 0, 1, 10));
        upload(&mut cluster, chunk(3, 0, 1, 10));
        for _ in 0..31 {
            apply(&mut cluster, 2).expect("it is stored");
        }
        cluster.state = through_snapshot(&cluster.state);
        assert_eq!([1, 2, 3].map(|document| is_stored(&cluster, document)), [true, true, false]);
        apply(&mut cluster, 2).expect("it is stored");
        assert_eq!([1, 2].map(|document| is_stored(&cluster, document)), [false, true]);
    }

    #[test]
    fn contracts_that_are_never_applied_are_bounded() {
        let mut cluster = Cluster::bootstrapped();
        upload(&mut cluster, chunk(0, 0, 1, 10));
        apply(&mut cluster, 0).expect("it is stored");
        let count = (UNREFERENCED_BYTES_MAX / ContractChunk::TEXT_BYTES) as u32 + 2;
        (1..=count)
            .for_each(|document| upload(&mut cluster, chunk(document, 0, 1, ContractChunk::TEXT_BYTES)));
        assert_eq!([0, 1, count].map(|document| is_stored(&cluster, document)), [true, false, true]);
    }

    #[test]
    fn contract_records_keep_their_bytes() {
        let chunk =
            Arc::new(ContractChunk { sha256: "a".to_owned(), index: 2, count: 3, bytes: Blob(vec![4]) });
        assert_eq!(encode(&PartV1::ContractChunk(chunk)), [22, 1, b'a', 2, 3, 1, 4]);
        assert_eq!(
            encode(&PartV1::ContractRevisions("a".to_owned(), [Revision(5)].into())),
            [23, 1, b'a', 1, 5]
        );
    }
}
