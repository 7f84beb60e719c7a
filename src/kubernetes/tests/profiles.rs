use config::profile::Profile;
use config::route::Accept;

use super::*;

fn connections_max(translation: &Translation, url: &str) -> Option<u32> {
    let route = find(translation, url).expect("a route");
    let mut upstreams = translation.configuration.upstreams.iter();
    let upstream = upstreams.find(|it| route.upstreams().any(|name| *name == it.name));
    route.effective_profile().connections_max(upstream.expect("an upstream"))
}

#[test]
fn routes_are_transparent_unless_the_installation_or_a_policy_overrides_that() {
    let mut cluster = TestCluster::new("{routes: [], route_defaults: {body_bytes_max: 2000}}");
    cluster.put(
        Kind::RoutePolicy,
        "shop/tight",
        "access: public, upgrades: [], body_bytes_max: 1000, connections_max: 256",
    );
    cluster.route("shop/r", "", &[rule("/", ""), rule("/tight", &with_policy("tight"))].join(", "));

    let translation = cluster.translate();
    let [plain, tight] = ["h/", "h/tight"].map(|url| find(&translation, url).expect("a route"));
    assert!(plain.allows_upgrade("SPDY/3.1") && plain.accepts(Accept::EncodedDots));
    assert!(!tight.allows_upgrades());
    assert_eq!([plain.body_limit(), tight.body_limit()], [Some(2000), Some(1000)]);
    assert_eq!(["h/", "h/tight"].map(|url| connections_max(&translation, url)), [None, Some(256)]);

    cluster.configure(Settings { profile: Profile::Strict, connections_max: Some(9), ..Settings::default() });
    let translation = cluster.translate();
    assert!(!find(&translation, "h/").expect("a route").allows_upgrades());
    assert_eq!(["h/", "h/tight"].map(|url| connections_max(&translation, url)), [Some(9), Some(256)]);
}

#[test]
fn a_policy_with_an_auth_service_accepts_ambiguous_paths_only_on_request() {
    let base = "
upstreams: {sso: {endpoints: 'http://sso.test'}}
issuers: {accounts: {service: {upstream: sso, path: /verify}}}
teams: {shop: {upstreams: [sso], issuers: [accounts]}}
routes: []
";
    let forward_auth = "access: public, forward_auth: {upstream: sso, path: /verify}";
    for (policy, accepts) in [
        (forward_auth, false),
        (&format!("{forward_auth}, profile: transparent"), false),
        ("access: {issuers: [accounts]}", false),
        (&format!("{forward_auth}, accept: [encoded-slashes, empty-segments, encoded-dots]"), true),
    ] {
        let mut cluster = TestCluster::new(base);
        cluster.put(Kind::RoutePolicy, "shop/p", policy);
        cluster.route("shop/r", "", &rule("/", &with_policy("p")));
        let translation = cluster.translate();

        assert_eq!(translation.events, [], "{policy}");
        let route = find(&translation, "h/").expect("a route");
        assert_eq!([Accept::EncodedSlashes, Accept::EmptySegments].map(|it| route.accepts(it)), [accepts; 2]);
        assert!(route.accepts(Accept::EncodedDots) && route.allows_upgrades(), "{policy}");
    }
}
