//! Short logs whose result depends on one old rule.

use std::assert_matches;
use std::sync::Arc;

use config::gateway::GatewayConfiguration;
use config::ids::TenantId;
use world::UnixMs;

use crate::accounts::fixture::{Ledger, START};
use crate::accounts::{
    AccountCommand, AccountId, AdjustmentKind, Label, Minute, Registration, Report, ReportItem,
};
use crate::audit::{AuditEntry, AuditTrail};
use crate::command::{ConfigChange, Stamped};
use crate::ids::Revision;
use crate::keyring::tests::entry;
use crate::records::Record;
use crate::revisions::{ChangeKind, RevisionNote};
use crate::scheduled_changes::tests::{Downgrades, FEBRUARY, TENANTS};
use crate::tenants::{TenantRecord, Tenants, TenantsChange, TenantsError};
use crate::tests::fixture::{Cluster, S, document, item, key_of, limit, stamped};

#[test]
pub(super) fn only_protocols_2_to_8_withhold_allowances() {
    let bursts = [1, 2, 8, 9].map(|protocol| {
        let mut cluster = Cluster::with_protocol(protocol).limited(320, 320);
        cluster.session(1);
        let bucket = cluster.state.shadow(key_of("a"), cluster.state.cluster_time());
        bucket.expect("the quota exists").limit().burst
    });

    assert_eq!(bursts, [320, 310, 310, 320]);
}

#[test]
pub(super) fn protocol_3_keeps_the_level_of_a_raised_limit() {
    let levels = [3, 4].map(|protocol| {
        let mut cluster = Cluster::with_protocol(protocol).limited(1, 100);
        let session = cluster.session(1);
        let lid = cluster.one(0, session, item(key_of("a"), None, 0, 0, 40, S)).lid;
        cluster.one(0, session, item(key_of("a"), lid, 0, 40, 0, S));

        cluster = cluster.limited(1, 1_000);
        cluster.state.shadow(key_of("a"), cluster.state.cluster_time()).expect("the quota exists").central()
    });

    assert_eq!(levels, [60, 960]);
}

#[test]
pub(super) fn protocol_3_evicts_the_oldest_audit_entry_of_any_operator() {
    let request = |at, by: &str, refused: Option<&str>| AuditEntry {
        at: UnixMs(at),
        by: by.to_owned(),
        what: "POST /v1/keys".to_owned(),
        refused: refused.map(str::to_owned),
    };
    let mut trail = AuditTrail::new();
    let first = request(0, "anna", None);
    trail.apply(&first, entry(1, 3));

    // Rejected requests have their own bound, and a repeated entry is ignored.
    for at in (1..500).chain([499]) {
        trail.apply(&request(at, "paul", Some("no")), entry(1, 3));
    }
    assert_eq!((trail.len(), trail.front()), (101, Some(&first)));

    for at in 500..1_400 {
        trail.apply(&request(at, "paul", None), entry(1, 3));
    }
    assert_eq!(trail.len(), 1_000);
    assert!(!trail.contains(&first));
}

fn apply_with_note(cluster: &mut Cluster, document: &GatewayConfiguration, lasting: ChangeKind) -> Revision {
    let note =
        RevisionNote { at: UnixMs(0), by: "anna".to_owned(), message: String::new(), text: None, lasting };
    let change = ConfigChange {
        json: serde_json::to_string(document).expect("plain data").into(),
        expected: None,
        request_id: 1_000 + u128::from(cluster.state.revision().0),
        note: Some(Arc::new(note)),
    };
    let outcome = cluster.apply(Stamped { document: Some(change), ..stamped(0) });
    outcome.document.expect("it was proposed").expect("it is accepted")
}

#[test]
pub(super) fn protocol_3_keeps_key_refreshes_like_other_revisions() {
    let lengths = [3, 4].map(|protocol| {
        let mut cluster = Cluster::with_protocol(protocol);
        for burst in 1..=40 {
            apply_with_note(&mut cluster, &document(limit(1, burst), &[]), ChangeKind::KeyRefresh);
        }
        cluster.state.revisions().history().len()
    });

    assert_eq!(lengths, [32, 8]);
}

#[test]
pub(super) fn protocol_3_creates_no_revision_for_the_json_of_format_1() {
    let text = r#"
upstreams: {api: {endpoints: ["http://api.example"]}}
routes: [{name: api, match: {path: /}, upstream: api, access: {api_keys: true}}]"#;
    let document = config::gateway::parse(text).expect("a valid configuration").value;

    let revisions = [3, 4].map(|protocol| {
        let mut cluster = Cluster::with_protocol(protocol);
        cluster.document(0, &document).expect("a valid configuration");
        apply_with_note(&mut cluster, &document, ChangeKind::Permanent)
    });

    assert_eq!(revisions, [Revision(1), Revision(2)]);
}

/// A ledger in which each node has a holder.
fn with_holders(protocol: u16, nodes: usize, quotas: &str) -> Ledger {
    let mut ledger = Ledger::with_protocol(protocol, nodes, quotas);
    for (nonce, node) in (1..).zip(ledger.nodes.clone()) {
        ledger.commit(None, vec![AccountCommand::Register(Registration { node, nonce, replaces: None })]);
    }
    ledger
}

fn report(ledger: &mut Ledger, node: usize, seq: u64, settled_until: Minute, items: Vec<ReportItem>) {
    let holder = ledger.accounts().holder_on(ledger.nodes[node]).expect("it has registered");
    let report = Report {
        node: holder.node,
        holder: holder.id,
        seq,
        synced_version: ledger.accounts().version(),
        settled_until,
        items,
        is_last: false,
    };
    ledger.commit(None, vec![AccountCommand::Report(report)]);
}

fn item_of_acme(account: AccountId) -> ReportItem {
    ReportItem { label: Some(Label::of_tenant("acme")), ..ReportItem::empty(account) }
}

const MONTHLY: &str = "q: {key: tenant, limit: 10, period: month}";

#[test]
pub(super) fn protocol_4_books_a_report_after_a_missing_one() {
    let used = [4, 5].map(|protocol| {
        let mut ledger = with_holders(protocol, 1, MONTHLY);
        let item = ReportItem { used: 3, ..item_of_acme(ledger.row("q", "acme").id) };
        report(&mut ledger, 0, 2, START, vec![item]);
        ledger.row("q", "acme").used
    });

    assert_eq!(used, [3, 0]);
}

#[test]
pub(super) fn a_place_in_a_queue_keeps_a_bill_of_protocol_8_open() {
    let is_final = [8, 9].map(|protocol| {
        let mut ledger = with_holders(protocol, 1, MONTHLY);
        let account = ledger.row("q", "acme").id;
        let prefetch = ReportItem::QUEUED + 1;
        let queued = ReportItem { used: 10, needed: 1, needed_min: 1, prefetch, ..item_of_acme(account) };
        report(&mut ledger, 0, 1, START, vec![queued]);

        ledger.advance(FEBRUARY);
        report(&mut ledger, 0, 2, FEBRUARY, Vec::new());
        ledger.accounts().is_final(account)
    });

    assert_eq!(is_final, [false, true]);
}

#[test]
pub(super) fn protocol_10_recalls_no_credit_for_a_waiting_request() {
    let quotas = "q: {key: tenant, limit: 10, period: month, overflow: credit}, \
                  credit: {key: tenant, limit: 0, period: never}";

    let is_recalled = [10, 11].map(|protocol| {
        // given a node that has leased all credit
        let mut ledger = with_holders(protocol, 2, quotas);
        ledger.adjust("a", "credit", "acme", AdjustmentKind::Grant(1_000)).expect("it is accepted");
        let credit = ledger.row("credit", "acme").id;
        let prefetch = ReportItem { needed: 1, needed_min: 1, prefetch: 100, ..item_of_acme(credit) };
        report(&mut ledger, 0, 1, START, vec![prefetch]);

        // when a request at another node needs more than is free
        let item = item_of_acme(ledger.row("q", "acme").id);
        report(&mut ledger, 1, 1, START, vec![ReportItem { needed: 1_005, needed_min: 1_005, ..item }]);
        ledger.accounts().position(credit.key).expect("an account").balance.is_constrained
    });

    assert_eq!(is_recalled, [false, true]);
}

#[test]
pub(super) fn protocol_10_applies_all_due_changes_in_one_entry() {
    let mut cluster = Downgrades::new(10);

    cluster.0.advance(FEBRUARY);

    assert_eq!(cluster.on_plan("free").len(), TENANTS);
}

#[test]
fn protocol_10_has_room_for_250_000_tenant_records() {
    let record = |number: usize| {
        TenantRecord::new(TenantId::parse(&format!("t{number}")).expect("a valid ID"), None, Vec::new())
    };
    let mut tenants = Tenants::default();
    for first in (0..250_000).step_by(TenantsChange::TENANTS_MAX) {
        let change = TenantsChange::Set((first..first + TenantsChange::TENANTS_MAX).map(record).collect());
        assert_eq!(tenants.apply(&change, entry(1, 10)), Ok(()));
    }

    let one_more = TenantsChange::Set(vec![record(250_000)]);
    assert_matches!(tenants.apply(&one_more, entry(1, 10)), Err(TenantsError::Full { .. }));
    assert_eq!(tenants.apply(&one_more, entry(1, 11)), Ok(()));
}
