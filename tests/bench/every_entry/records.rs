//! The entries that concern neither tenants nor API keys. Their own tables are nearly empty.

use std::sync::Arc;

use config::ids::{EndpointSetName, RouteName};
use state::PROTOCOL_MAX;
use state::audit::AuditEntry;
use state::blob::Blob;
use state::cache_purges::CachePurge;
use state::certificates::{AcmeClient, AcmeHost, CertificateChange, StoredCertificate};
use state::command::Command;
use state::contracts::ContractChunk;
use state::endpoint_sets::{EndpointSetsChange, StoredEndpoint};
use state::idempotency::{Fingerprint, IdempotencyChange, IdempotencyKey, Origin, Selection, StoredResponse};
use state::keyring::operators::{Operator, OperatorChange, OperatorName, Role};
use state::keyring::{KeyHash, KeyringChange};
use state::revisions::{ChangeKind, RevisionNote};
use state::secret::SecretKey;
use world::UnixMs;
use world::capacity::Owner;

use crate::Bench;
use crate::large_state::{SECRET, member, parse, tenant_id};

pub fn change_all(bench: &mut Bench) {
    confirm_trial(bench);
    change_operators(bench);
    store_responses(bench);
    store_certificates(bench);

    let audit = AuditEntry { at: UnixMs(1), by: "root".into(), what: "tenant import".into(), refused: None };
    let chunk = ContractChunk {
        sha256: "0".repeat(64),
        index: 0,
        count: 1,
        bytes: Blob(vec![0; ContractChunk::TEXT_BYTES]),
    };
    let endpoint = StoredEndpoint { address: ([127, 0, 0, 1], 80).into(), zone: None, is_terminating: false };
    let name = EndpointSetName::parse("api").expect("a valid name");
    let endpoints = EndpointSetsChange { sets: [(name, Some([endpoint].into()))].into(), based_on: 0 };

    for (name, command) in [
        ("audit entry", Command::Audit(audit)),
        ("part of a contract", Command::Contract(Arc::new(chunk))),
        ("endpoint set", Command::EndpointSets(endpoints)),
        ("cache purge", Command::PurgeCache(Arc::new(CachePurge(Vec::new())))),
        ("repeated protocol switch", Command::SetProtocol(PROTOCOL_MAX)),
        (
            "repeated bootstrap",
            Command::Bootstrap { cluster_id: 1, secret: SecretKey::new(SECRET), founder: member("n1") },
        ),
    ] {
        bench.measure(name, &command);
    }
}

fn confirm_trial(bench: &mut Bench) {
    let text = crate::configuration_text().replace("plans:", "plans:\n  unused: {limits: {}}");
    let mut command = bench.large.configuration_entry(&parse(&text));
    if let Command::Stamped(entry) = &mut command
        && let Some(change) = &mut entry.document
    {
        let lasting = ChangeKind::Trial { within_ms: 60_000, clients: None };
        let note = RevisionNote {
            at: UnixMs(1),
            by: "root".into(),
            message: String::new(),
            text: Some(text),
            lasting,
        };
        change.note = Some(Arc::new(note));
    }

    bench.measure("new plan on trial", &command);
    bench.measure("confirmation of a trial", &Command::Confirm(bench.large.state.revision()));
}

fn change_operators(bench: &mut Bench) {
    let operator = |name, role, secret| Operator {
        name: OperatorName::parse(name).expect("a valid name"),
        role,
        team: None,
        external: None,
        hash: KeyHash([secret; 32]),
        created: UnixMs(1),
        expires: None,
    };

    for change in [
        KeyringChange::Operator(OperatorChange::Add(operator("root", Role::Owner, 1))),
        KeyringChange::AddProvisioner(Box::new(operator("portal", Role::Provisioner, 2)), Vec::new()),
        KeyringChange::RotateCookieKey(SecretKey::new([1; 16])),
    ] {
        bench.measure("operators and the cookie key", &Command::Keyring(change));
    }
}

fn store_responses(bench: &mut Bench) {
    let [first, second, third] = [1, 2, 3].map(|byte| IdempotencyKey([byte; 32]));
    let payload = [0; 32];
    let fingerprint = Fingerprint::new(payload, [0; 32]);
    let within_ns = 1_000_000_000;
    let keep_ns = 60 * within_ns;
    let origin = Origin {
        route: RouteName::parse("orders").expect("a valid name"),
        owner: Owner::Tenant(tenant_id(0)),
    };
    let answer = StoredResponse { status: 200, headers: Vec::new(), body: Some(Blob(vec![0; 1024])) };

    for change in [
        IdempotencyChange::Begin { key: first, payload, attempt: 1, within_ns, keep_ns },
        IdempotencyChange::BeginLegacy { key: second, payload, attempt: 1, within_ns, keep_ns },
        IdempotencyChange::BeginOwned {
            key: second,
            payload,
            attempt: 1,
            within_ns,
            keep_ns,
            origin: origin.clone(),
        },
        IdempotencyChange::BeginWithCredentials {
            key: third,
            fingerprint,
            attempt: 1,
            within_ns,
            keep_ns,
            origin,
        },
        IdempotencyChange::Complete { key: third, attempt: 1, answer },
        IdempotencyChange::Release { key: first, attempt: 1 },
        IdempotencyChange::Purge(Selection { route: None, owner: None }),
    ] {
        bench.measure("idempotency key", &Command::Idempotency(change));
    }
}

fn store_certificates(bench: &mut Bench) {
    let host = "api.example".to_owned();
    let certificate = StoredCertificate {
        name: "api".to_owned(),
        hosts: vec![host.clone()],
        not_before: UnixMs(1),
        not_after: UnixMs(2),
        chain: vec![Blob(vec![0; 1024])],
        key: Blob(vec![0; 128]),
    };
    let progress = Arc::new(AcmeHost { version: 1, ..AcmeHost::default() });

    for change in [
        CertificateChange::Put(Arc::new(certificate)),
        CertificateChange::Remove("api".to_owned()),
        CertificateChange::AcmeClient(Arc::new(AcmeClient { version: 1, ..AcmeClient::default() })),
        CertificateChange::AcmeHost { host: host.clone(), progress, issued: None },
        CertificateChange::ForgetAcmeHost { host, version: 1 },
    ] {
        bench.measure("certificate", &Command::Certificates(change));
    }
}
