use std::path::Path;

use auth::Authenticator;
use config::route::Access;
use message::body::ClientBody;
use message::caller::Caller;
use message::credential::find as find_credential;
use message::received::Arrival;
use message::request_id::RequestId;
use state::ids::Revision;
use world::testing::TestWorld;
use world::{Disk, UnixMs};

use super::*;
use crate::compile::tests::{document, find};

/// A supervisor that outlives its child.
struct Parent;

impl Actor for Parent {
    type Msg = ();
    type State = ();
    type Arguments = ();
    async fn pre_start(&self, _: ActorRef<()>, (): ()) -> Result<(), ActorProcessingErr> {
        Ok(())
    }
}

struct Fixture {
    small: Arc<TestWorld>,
    views: watch::Sender<Arc<View>>,
    routes: Routes,
    reported: watch::Receiver<Serving>,
}

async fn fixture(secret: Option<Vec<u8>>) -> Fixture {
    let small = TestWorld::new();
    if let Some(secret) = secret {
        put_secret(&small, &secret);
    }
    let world = small.world();
    let (views, seen) = watch::channel(Arc::new(View::default()));
    let (report, reported) = watch::channel(Serving::default());
    let report = Box::new(move |serving| drop(report.send_replace(serving)));
    let routes = Routes::new(world, std::path::PathBuf::new(), seen, report);
    let (parent, _) = Actor::spawn(None, Parent, ()).await.expect("a parent starts");
    routes.start(parent.get_cell()).await.expect("the manager starts");
    Fixture { small, views, routes, reported }
}

fn put_secret(small: &TestWorld, secret: &[u8]) {
    small.write(Path::new("dev.secret"), secret).expect("there is room");
}

impl Fixture {
    fn apply(&self, revision: u64) {
        let document = Some(Arc::new(document()));
        let view = View {
            revision: Revision(revision),
            configuration: document,
            secret: Some(state::secret::SecretKey::new([7; 16])),
            ..View::default()
        };
        self.views.send_replace(Arc::new(view));
    }

    /// Waits, on the paused clock, until `seen` holds.
    async fn until(&self, seen: impl Fn(&Routes) -> bool) {
        let looked = async {
            while !seen(&self.routes) {
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
        };
        tokio::time::timeout(Duration::from_mins(1), looked).await.expect("seen within a minute");
    }

    fn reported(&self) -> Serving {
        self.reported.borrow().clone()
    }

    fn revision(&self) -> Option<u64> {
        self.routes.load().map(|published| published.revision.0)
    }
}

#[tokio::test(start_paused = true)]
async fn each_revision_is_published_atomically() {
    // given a node without a configuration
    let fixture = fixture(Some(vec![b's'; 32])).await;
    assert_eq!(fixture.revision(), None);
    // when two revisions come
    for revision in [1, 2] {
        fixture.apply(revision);
        // then each becomes active, and its routes use the keys published with them
        fixture.until(|routes| routes.load().is_some_and(|published| published.revision.0 == revision)).await;
        let published = fixture.routes.load().expect("active");
        let rule = find(&published);
        assert_eq!(rule.newest_revision().0, revision);
        let auth::AccessRule::Credential(access) = &rule.access else { panic!("the route wants a token") };
        assert!(Arc::ptr_eq(&access.verifiers, &published.verifiers));
    }
    assert_eq!(fixture.routes.problem(), None);
}

#[tokio::test(start_paused = true)]
async fn a_revision_with_a_missing_secret_is_activated_and_recovers() {
    // given a node without the secret
    let fixture = fixture(None).await;
    // when a revision comes that needs it
    fixture.apply(1);
    fixture.until(|routes| routes.problem().is_some()).await;
    // then it is active, and the problem is reported locally and to the cluster
    let problem = fixture.routes.problem().expect("a problem");
    assert_eq!(fixture.revision(), Some(1));
    assert!(problem.contains("issuers.ours.keys[0]") && problem.contains("dev.secret"), "{problem}");
    assert_eq!(fixture.reported(), Serving::new(Revision(1), Some(&problem)));
    // when the secret is put in place
    put_secret(&fixture.small, &[b's'; 32]);
    // then the problem clears without intervention
    fixture.until(|routes| routes.problem().is_none()).await;
    assert_eq!((fixture.revision(), fixture.reported()), (Some(1), Serving::new(Revision(1), None)));
    assert!(fixture.routes.load().is_some_and(|published| published.verifiers.is_fully_usable()));
}

#[tokio::test(start_paused = true)]
async fn a_revision_with_problems_still_replaces_the_previous_one() {
    // given a node with revision 1 active
    let fixture = fixture(Some(vec![b's'; 32])).await;
    fixture.apply(1);
    fixture.until(|routes| routes.load().is_some()).await;

    // when revision 2 requires another scope on its route, and a secret that this node does not have
    let mut changed = document();
    changed.issuers[0].keys[0].kid = Some("new".into());
    let Access::Credential(access) = &mut changed.routes[0].access else { panic!("it wants a token") };
    access.scopes = vec!["admin".into()];
    let configuration = Some(Arc::new(changed));
    let view = View {
        revision: Revision(2),
        configuration,
        secret: Some(state::secret::SecretKey::new([7; 16])),
        ..View::default()
    };
    put_secret(&fixture.small, &[b'x'; 32]);
    fixture.views.send_replace(Arc::new(view));

    // then revision 2 is active, and the problem is reported
    fixture.until(|routes| routes.problem().is_some()).await;
    let published = fixture.routes.load().expect("active");
    let auth::AccessRule::Credential(access) = &find(&published).access else { panic!("it wants a token") };
    assert_eq!((published.revision, access.scopes.join(" ")), (Revision(2), "admin".to_owned()));
    assert!(fixture.reported().problem.is_some_and(|problem| problem.contains("fingerprint")));
}

#[tokio::test(start_paused = true)]
async fn unrelated_view_changes_cause_no_recompilation() {
    // given a revision with a problem
    let fixture = fixture(None).await;
    fixture.apply(1);
    fixture.until(|routes| routes.problem().is_some()).await;
    let before = fixture.routes.load();
    // when the secret is put in place, and the view changes, but not its configuration
    put_secret(&fixture.small, &[b's'; 32]);
    for applied_index in 1..20 {
        fixture.views.send_modify(|view| *view = Arc::new(View { applied_index, ..(**view).clone() }));
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    // then it is recompiled only after the retry interval
    assert!(before.zip(fixture.routes.load()).is_some_and(|(before, now)| Arc::ptr_eq(&before, &now)));
    fixture.until(|routes| routes.problem().is_none()).await;
}

#[tokio::test(start_paused = true)]
async fn unauthenticated_requests_to_a_claims_route_are_charged_and_rejected() {
    // given a route with claims that is counted by address, and no other
    let fixture = fixture(Some(vec![b's'; 32])).await;
    let mut document = document();
    let matches = &mut document.routes[0].matches;
    matches.claims = [("plan".to_owned(), vec!["gold".to_owned()])].into();
    matches.methods = vec!["GET".to_owned()];
    let configuration = Some(Arc::new(document));
    let view = View {
        revision: Revision(1),
        configuration,
        secret: Some(state::secret::SecretKey::new([7; 16])),
        ..View::default()
    };
    fixture.views.send_replace(Arc::new(view));
    fixture.until(|routes| routes.load().is_some()).await;

    // when requests come without a token, or with a bad one
    let tokens = Authenticator::without_keyring(10);
    for (method, token) in [("GET", None), ("GET", Some("Bearer a.b.c")), ("PUT", Some("Bearer a.b.c"))] {
        let mut request = http::Request::builder().method(method).uri("/api/x").header("host", "h");
        if let Some(token) = token {
            request = request.header("authorization", token);
        }
        let (parts, ()) = request.body(()).expect("well-formed").into_parts();
        let caller = Arc::new(Caller::plain(([127, 0, 0, 1], 4000).into()));
        let arrival = Arrival { id: RequestId(7), caller, at: tokio::time::Instant::now() };
        let received = Received::check(parts, ClientBody::empty(), arrival).expect("well-formed");

        let Ok(Found::NeedsToken(pre_routing_auth)) = fixture.routes.find(&received, None) else {
            panic!("the route wants claims")
        };
        let verifiers = &pre_routing_auth.verifiers;
        let places = &pre_routing_auth.places;
        let credential = |places: &[_]| find_credential(places, received.headers(), None);
        let verification = tokens.verify_for_routing(verifiers, places, credential(places), UnixMs(0));
        let Ok(Found::Route(rule)) = fixture.routes.find(&received, Some(&verification)) else {
            panic!("the route")
        };

        // then the route's own quota is charged, and the first verification's result rejects them
        assert_eq!(rule.pre_auth_charges.buckets.len(), 1);
        let result = tokens.authenticate(&rule.access, credential, Some(verification), None, UnixMs(0));
        assert!(result.is_err(), "{method} {token:?}: {result:?}");
    }
}
