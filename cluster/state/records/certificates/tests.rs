use super::*;
use crate::State;
use crate::command::{Command, Outcome};
use crate::tests::fixture::{Cluster, through_snapshot};

fn certificate(name: &str, host: &str, issued: u64) -> Arc<StoredCertificate> {
    Arc::new(StoredCertificate {
        name: name.to_owned(),
        hosts: vec![host.to_owned()],
        not_before: UnixMs(issued),
        not_after: UnixMs(issued + 1),
        chain: vec![Blob(vec![7])],
        key: Blob(vec![201; 2]),
    })
}

fn is_applied(state: &mut State, change: CertificateChange) -> bool {
    state.apply(9, 1, &Command::Certificates(change)) == Outcome::Certificates(Ok(9))
}

fn put(state: &mut State, name: &str, host: &str, issued: u64) -> bool {
    is_applied(state, CertificateChange::Put(certificate(name, host, issued)))
}

fn order(version: u64, url: &str) -> CertificateChange {
    let order =
        AcmeOrder { url: url.to_owned(), key: Blob(vec![201; 2]), key_authorization: Some("t.k".to_owned()) };
    let progress = AcmeHost { version, order: Some(order), ..AcmeHost::default() };
    CertificateChange::AcmeHost { host: "h".to_owned(), progress: Arc::new(progress), issued: None }
}

#[test]
fn a_host_has_its_newest_certificate_first_after_any_change_and_a_snapshot() {
    let names = |state: &State| -> String {
        through_snapshot(state).certificates().of_host("h").iter().map(|it| it.name.as_str()).collect()
    };
    let mut state = Cluster::bootstrapped().state;
    for (name, issued) in [("a", 1), ("c", 2), ("b", 2), ("b", 2)] {
        assert!(put(&mut state, name, "h", issued));
    }
    assert_eq!(names(&state), "bca");
    assert!(put(&mut state, "b", "other", 3));
    assert!(is_applied(&mut state, CertificateChange::Remove("a".to_owned())));
    assert_eq!(names(&state), "c");
    assert_eq!(through_snapshot(&state).certificates(), state.certificates());
}

#[test]
fn a_full_store_rejects_new_names_and_accepts_renewals() {
    let mut state = Cluster::bootstrapped().state;
    for name in (0..StoredCertificates::COUNT_MAX).map(|number| number.to_string()) {
        assert!(put(&mut state, &name, &name, 1));
    }
    assert!(!put(&mut state, "new", "h", 1));
    assert!(put(&mut state, "7", "h", 2));
}

#[test]
fn a_retried_step_of_an_order_succeeds_and_that_of_a_deposed_leader_fails() {
    let mut state = Cluster::bootstrapped().state;
    let steps = [order(1, "a"), order(1, "a"), order(1, "b"), order(2, "c"), order(1, "a")];
    assert_eq!(steps.map(|step| is_applied(&mut state, step)), [true, true, false, true, false]);
    let restored = through_snapshot(&state);
    let responses = [("h", "t"), ("h", "u"), ("g", "t")]
        .map(|(host, token)| restored.certificates().key_authorization(host, token));
    assert_eq!(responses, [Some("t.k"), None, None]);
}

#[test]
fn certificate_changes_keep_their_bytes_and_hide_their_keys() {
    let put = CertificateChange::Put(certificate("a", "h", 2));
    assert_eq!(encode(&put), [0, 1, b'a', 1, 1, b'h', 2, 3, 1, 1, 7, 2, 201, 201]);
    let order = order(5, "u");
    assert_eq!(
        encode(&order),
        [3, 1, b'h', 5, 0, 0, 0, 0, 0, 1, 1, b'u', 2, 201, 201, 1, 3, b't', b'.', b'k', 0, 0]
    );
    assert!(!format!("{put:?} {order:?}").contains("201"));
}

#[test]
fn a_backup_leaves_out_only_the_certificates_of_the_controller() {
    let mut state = Cluster::bootstrapped().state;
    assert!(put(&mut state, "k8s_with_hosts", "h", 1));
    for name in ["k8s_shop_tls", "listener"] {
        let without_hosts =
            StoredCertificate { hosts: Vec::new(), ..Arc::unwrap_or_clone(certificate(name, "h", 1)) };
        assert!(is_applied(&mut state, CertificateChange::Put(Arc::new(without_hosts))));
    }

    let restored = through_snapshot(&state.clone().for_backup());
    let kept = ["k8s_with_hosts", "listener", "k8s_shop_tls"]
        .map(|name| restored.certificates().get(name).is_some());
    assert_eq!(kept, [true, true, false]);
    assert_eq!(state.certificates().all().count(), 3);
}
