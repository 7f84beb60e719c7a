//! The pool while an endpoint set changes.

use config::ids::{EndpointSetName, NodeName};
use state::State;
use state::command::{Command, Member};
use state::endpoint_sets::{EndpointSetsChange, StoredEndpoint};
use state::secret::SecretKey;
use state::view::View;
use tokio::sync::watch;

use super::*;

struct Fixture {
    state: Mutex<State>,
    views: watch::Sender<Arc<View>>,
    hosts: Arc<Hosts>,
    pool: Arc<Pool>,
    upstream: Arc<Upstream>,
}

impl Fixture {
    fn new() -> Self {
        let mut state = State::default();
        let founder = Member { name: NodeName::parse("n1").expect("a name"), address: "n1:1".into() };
        state.apply(1, 1, &Command::Bootstrap { cluster_id: 1, secret: SecretKey::new([1; 16]), founder });
        let (views, receiver) = watch::channel(Arc::default());
        let hosts = Arc::new(Hosts::default());
        let world = World { net: hosts.clone(), ..TestWorld::new().world() };
        let pool = Pool::new(world, "/".into(), AllEndpoints::default().with_sets(receiver));
        let upstream = Upstream { endpoint_set: EndpointSetName::parse("pods").ok(), ..upstream(&[]) };
        Self { state: Mutex::new(state), views, hosts, pool, upstream: Arc::new(upstream) }
    }

    fn set(&self, ready: &[&str], terminating: &[&str]) {
        let endpoints = ready.iter().chain(terminating).map(|host| StoredEndpoint {
            address: SocketAddr::new(host.parse().expect("an address"), 80),
            zone: None,
            is_terminating: terminating.contains(host),
        });
        let sets =
            [(self.upstream.endpoint_set.clone().expect("it has one"), Some(endpoints.collect()))].into();
        let mut state = self.state.lock();
        let based_on = state.endpoint_sets().changed_at();
        state.apply(based_on + 2, 1, &Command::EndpointSets(EndpointSetsChange { sets, based_on }));
        self.views
            .send_replace(Arc::new(View { endpoint_sets: state.endpoint_sets().clone(), ..View::default() }));
    }

    /// The hosts that six requests reach.
    async fn used(&self) -> Vec<String> {
        let mut hosts = BTreeSet::new();
        for _ in 0..6 {
            hosts.insert(send_request(&self.pool, &self.upstream).await);
        }
        hosts.into_iter().collect()
    }

    async fn rejection(&self) -> &'static str {
        let wish = EndpointConstraints::default();
        let result =
            self.pool.checkout(&self.upstream, Traffic::Requests, &tenant("acme"), false, &wish).await;
        result.expect_err("no endpoint is reachable").slug()
    }

    fn states(&self) -> Vec<&'static str> {
        let addresses = self.pool.endpoints(&self.upstream, Traffic::Requests).addresses();
        addresses.iter().map(|address| address.report(self.pool.now()).state).collect()
    }
}

const A: &str = "10.0.0.1";
const B: &str = "10.0.0.2";
const C: &str = "fd00::3";

#[tokio::test(start_paused = true)]
async fn a_change_closes_only_the_connections_of_removed_endpoints() {
    let fixture = Fixture::new();
    fixture.set(&[A, B], &[]);
    assert_eq!(fixture.used().await, [A, B]);
    fixture.set(&[B, C], &[]);
    assert_eq!(fixture.used().await, [B, C]);
    sleep(2 * SECOND).await;
    let mut made = fixture.hosts.made.lock();
    assert_eq!(made.len(), 3);
    for (host, stream) in made.iter_mut() {
        assert_eq!(stream.read_u8().now_or_never().is_some(), host == A, "{host}");
    }
}

#[tokio::test(start_paused = true)]
async fn an_endpoint_keeps_its_health_through_changes_and_revisions() {
    let mut fixture = Fixture::new();
    fixture.hosts.silent.lock().insert(A.to_owned());
    fixture.set(&[A, B], &[]);
    assert_eq!(fixture.used().await, [B]);
    fixture.set(&[A, B, C], &[]);
    assert_eq!(fixture.states(), ["unreachable", "good", "unasked"]);
    fixture.upstream = Arc::new(Upstream { retries_max: 1, ..Upstream::clone(&fixture.upstream) });
    assert_eq!(fixture.states(), ["unreachable", "good", "unasked"]);
    // A pod that has stopped as planned raises no alert.
    fixture.set(&[B], &[A]);
    assert_eq!(fixture.states(), ["good", "standby"]);
}

#[tokio::test(start_paused = true)]
async fn a_request_waits_for_the_replacement_of_the_only_endpoint() {
    let fixture = Fixture::new();
    fixture.hosts.silent.lock().insert(A.to_owned());
    fixture.set(&[A], &[]);
    let rollout = async {
        sleep(SECOND * 3 / 2).await;
        fixture.set(&[], &[]);
        sleep(SECOND / 2).await;
        fixture.set(&[B], &[]);
    };
    let (host, ()) = tokio::join!(send_request(&fixture.pool, &fixture.upstream), rollout);
    assert_eq!(host, B);
}

#[tokio::test(start_paused = true)]
async fn requests_do_not_wait_for_an_empty_set_or_one_that_stays_down() {
    let fixture = Fixture::new();
    assert_eq!(fixture.rejection().now_or_never(), Some("no-endpoints"));
    fixture.hosts.silent.lock().insert(A.to_owned());
    fixture.set(&[A], &[]);
    assert_eq!(fixture.rejection().await, "upstream-unreachable");
    let begun = Instant::now();
    assert_eq!(fixture.rejection().await, "upstream-unreachable");
    assert_eq!(begun.elapsed(), fixture.upstream.connect_timeout);
}
