use std::sync::Arc;

use config::ids::{EndpointSetName, NodeName};
use state::blob::Blob;
use state::cache_purges::{CachePurge, Selection};
use state::certificates::CertificateChange;
use state::codec::encode;
use state::command::{Command, Member};
use state::contracts::ContractChunk;
use state::endpoint_sets::{EndpointSetsChange, StoredEndpoint};
use state::idempotency::{IdempotencyChange, IdempotencyKey, StoredResponse};
use state::keyring::KeyringChange;
use state::secret::SecretKey;

use super::CommandV1;

#[test]
fn debug_output_of_log_entries_has_no_secret() {
    let secret = SecretKey::new([201; 16]);
    let founder = Member { name: NodeName::parse("n1").expect("a name"), address: "n1:1".into() };
    let blob = || Blob(secret.to_vec());
    let answer =
        StoredResponse { status: 200, headers: vec![("set-cookie".into(), blob())], body: Some(blob()) };
    for command in [
        Command::Bootstrap { cluster_id: 1, secret, founder },
        Command::Keyring(KeyringChange::RotateCookieKey(secret)),
        Command::Idempotency(IdempotencyChange::Complete {
            key: IdempotencyKey([1; 32]),
            attempt: 1,
            answer,
        }),
    ] {
        assert!(!format!("{:?}", CommandV1::from(&command)).contains("201, 201"));
    }
}

#[test]
fn a_contract_chunk_keeps_its_bytes() {
    let chunk = ContractChunk { sha256: "a".to_owned(), index: 2, count: 3, bytes: Blob(vec![4]) };
    assert_eq!(encode(&CommandV1::Contract(Arc::new(chunk))), [15, 1, b'a', 2, 3, 1, 4]);
}

#[test]
fn a_certificate_change_keeps_its_bytes() {
    assert_eq!(encode(&CommandV1::Certificates(CertificateChange::Remove("a".to_owned()))), [17, 1, 1, b'a']);
}

#[test]
fn a_cache_purge_keeps_its_bytes() {
    let route = config::ids::RouteName::parse("r").expect("a name");
    let upstream = config::ids::UpstreamName::parse("u").expect("a name");
    let purge = CachePurge(vec![
        Selection::Route { route, tenant: None, path: Some("/".to_owned()), group: None },
        Selection::Upstream { upstream, group: None },
    ]);
    assert_eq!(
        encode(&CommandV1::PurgeCache(purge.into())),
        [20, 2, 0, 1, b'r', 0, 1, 1, b'/', 0, 1, 1, b'u', 0]
    );
}

#[test]
fn a_change_of_endpoint_sets_keeps_its_bytes() {
    let name = EndpointSetName::parse("a").expect("a name");
    let endpoint =
        StoredEndpoint { address: ([10, 0, 0, 7], 80).into(), zone: Some("z".into()), is_terminating: true };
    let change = EndpointSetsChange { sets: [(name, Some([endpoint].into()))].into(), based_on: 9 };
    assert_eq!(
        encode(&CommandV1::EndpointSets(change)),
        [18, 1, 1, b'a', 1, 1, 0, 10, 0, 0, 7, 80, 1, 1, b'z', 1, 9]
    );
}
