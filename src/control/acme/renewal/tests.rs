use auth::tls::selection::{ActiveAcme, Candidate, Selection};
use config::ids::NodeName;
use state::State;
use state::command::{Command, Member};
use state::secret::SecretKey;

use super::*;
use crate::certificate_report::CertificateReport;

const DAY_MS: u64 = 86_400_000;

fn day(number: u64) -> UnixMs {
    UnixMs(number * DAY_MS)
}

fn certificate(host: &str) -> StoredCertificate {
    StoredCertificate {
        name: StoredCertificate::acme_name(host),
        hosts: vec![host.to_owned()],
        not_before: day(0),
        not_after: day(90),
        chain: Vec::new(),
        key: Default::default(),
    }
}

struct Cluster {
    state: State,
    view: View,
}

impl Cluster {
    fn with_hosts(hosts: &str) -> Self {
        let mut cluster = Self { state: State::default(), view: View::default() };
        let founder = Member { name: NodeName::parse("n1").expect("a name"), address: String::new() };
        cluster.state.apply(
            1,
            1,
            &Command::Bootstrap { cluster_id: 1, secret: SecretKey::new([1; 16]), founder },
        );
        cluster.state.apply(2, 1, &Command::SetProtocol(state::PROTOCOL_MAX));
        cluster.configure(hosts, "staging");
        cluster
    }

    fn configure(&mut self, hosts: &str, ca: &str) {
        let text = format!("routes: []\nacme: {{hosts: [{hosts}], directory: 'http://127.0.0.1:1/{ca}'}}");
        self.view.configuration = Some(config::gateway::parse(&text).expect("it is valid").value.into());
    }

    fn schedule(&self) -> Schedule<'_> {
        Schedule::of(&self.view).expect("ACME is configured")
    }

    fn apply(&mut self, change: CertificateChange) {
        self.state.apply(3, 1, &Command::Certificates(change));
        self.view.certificates = self.state.certificates().clone();
    }

    fn attempt(&mut self, host: &str, error: Option<AcmeError>, now: UnixMs) {
        let mut progress = self.schedule().progress(host).into_owned();
        progress.version += 1;
        begin(&mut progress.backoff, HOST_DELAY_MAX, now);
        match &error {
            Some(error) => fail(&mut progress.backoff, error, HOST_DELAY_MAX, now),
            None => succeed(&mut progress, &certificate(host), now),
        }
        let issued = error.is_none().then(|| certificate(host).into());
        self.apply(CertificateChange::AcmeHost { host: host.to_owned(), progress: progress.into(), issued });
    }

    fn orders(&self, now: UnixMs) -> String {
        self.schedule()
            .due(now)
            .0
            .into_iter()
            .filter(|(_, task)| *task == Task::Order)
            .map(|(host, _)| host)
            .collect()
    }
}

#[test]
fn a_failing_host_is_tried_five_times_in_the_first_hour_and_later_every_four_hours() {
    let mut cluster = Cluster::with_hosts("a");
    let mut now = UnixMs(0);
    let minutes = [(); 8].map(|()| {
        now = cluster.schedule().order_at("a", now);
        cluster.attempt("a", Some(AcmeError::Invalid(None)), now);
        now.0 / 60_000
    });
    assert_eq!(minutes, [0, 0, 1, 5, 21, 85, 325, 565]);
}

#[test]
fn renewals_precede_new_hosts_and_failing_hosts_come_last() {
    let mut cluster = Cluster::with_hosts("a, b, c, d, e");
    cluster.attempt("a", Some(AcmeError::Invalid(None)), day(0));
    cluster.attempt("e", None, day(0));
    assert_eq!([59, 60].map(|number| cluster.orders(day(number))), ["bcda", "ebcd"]);
}

#[test]
fn another_ca_replaces_a_certificate_and_a_rollback_does_not() {
    let mut cluster = Cluster::with_hosts("a");
    cluster.attempt("a", None, day(0));
    cluster.configure("a", "production");
    assert_eq!(cluster.orders(day(1)), "a");
    cluster.attempt("a", Some(AcmeError::Invalid(None)), day(1));
    cluster.configure("", "staging");
    assert_eq!([89, 91].map(|number| obsolete(&cluster.view, day(number)).len()), [0, 1]);
    cluster.configure("a", "staging");
    assert_eq!(cluster.orders(day(2)), "");
}

#[test]
fn an_operator_skips_the_backoff_but_not_retry_after() {
    let mut cluster = Cluster::with_hosts("a, b, c");
    cluster.attempt("a", None, day(1));
    cluster.attempt("b", Some(AcmeError::Invalid(None)), day(1));
    cluster.attempt("c", Some(AcmeError::Pending { retry_after: Some(Duration::from_hours(48)) }), day(1));
    assert_eq!(cluster.orders(day(1)), "");
    for host in ["a", "b", "c"] {
        cluster.schedule().renew_now(host).into_iter().for_each(|change| cluster.apply(change));
    }
    assert_eq!([1, 2, 3].map(|number| cluster.orders(day(number))), ["ab", "ab", "abc"]);
}

#[test]
fn a_backoff_from_a_clock_that_was_ahead_does_not_block_the_host() {
    let mut cluster = Cluster::with_hosts("a");
    cluster.attempt("a", Some(AcmeError::Invalid(None)), day(400));
    assert_eq!(cluster.orders(day(1)), "a");
}

#[test]
fn the_renewal_follows_a_valid_window_and_precedes_the_expiry() {
    let mut renewal =
        Renewal { directory: String::new(), at: day(60), is_suggested: false, check_at: day(0) };
    for (window, random, expected) in
        [([9, 9], 1, 60), ([58, 62], 1, 59), ([58, 62], 3, 59), ([1, 2], 0, 1), ([95, 99], 0, 81)]
    {
        follow_window(&mut renewal, window.map(day), &certificate("a"), random * DAY_MS);
        assert_eq!(renewal.at, day(expected), "{window:?}");
    }
}

#[test]
fn a_failed_renewal_alerts_at_once_and_becomes_critical_before_the_expiry() {
    let alerts = |cluster: &Cluster, number| -> Vec<String> {
        let alerts = CertificateReport::of(&cluster.view, day(number)).alerts();
        alerts.iter().map(|alert| format!("{:?} {}", alert.severity, alert.key)).collect()
    };
    let mut cluster = Cluster::with_hosts("a");
    cluster.attempt("a", None, day(0));
    assert!(alerts(&cluster, 60).is_empty());
    cluster.attempt("a", Some(AcmeError::Invalid(None)), day(60));
    assert_eq!(alerts(&cluster, 60), ["Warning acme"]);
    assert_eq!(alerts(&cluster, 70), ["Warning stored-certificate", "Warning acme"]);
    assert_eq!(alerts(&cluster, 84), ["Critical stored-certificate", "Warning acme"]);
    cluster.configure("", "staging");
    assert!(alerts(&cluster, 84).is_empty());
}

#[test]
fn a_certificate_whose_host_or_ca_was_removed_is_only_the_last_resort() {
    let served = |cluster: &Cluster, number| {
        let acme = ActiveAcme::of(&cluster.view);
        let stored = Some((cluster.view.certificates.as_ref(), &acme));
        match (Selection { stored, files: &Default::default(), now: day(number) }).candidates("www.a")[0] {
            Candidate::Stored(certificate) => certificate.name.clone(),
            Candidate::File(file) => panic!("{file:?}"),
        }
    };
    let mut cluster = Cluster::with_hosts("www.a");
    let bought = StoredCertificate { name: "bought".to_owned(), not_after: day(30), ..certificate("*.a") };
    cluster.apply(CertificateChange::Put(bought.into()));
    cluster.attempt("www.a", None, day(0));
    cluster.schedule().renew_now("www.a").into_iter().for_each(|change| cluster.apply(change));
    assert_eq!(served(&cluster, 1), "acme:www.a");

    for (hosts, ca) in [("", "staging"), ("www.a", "production")] {
        cluster.configure(hosts, ca);
        assert_eq!([1, 31].map(|number| served(&cluster, number)), ["bought", "acme:www.a"]);
    }
}
