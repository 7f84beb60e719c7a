//! Exercises each route of `config/examples/routing.yaml`: claims, partitions, mirrors, versions and feature
//! flags.

use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use crate::support::{Behavior, Cluster, Response, Upstream, quorumgate, request, until_decided, wait_until};

/// How long the mirror may be silent.
const SILENT: Duration = Duration::from_mins(1);

/// The example's upstreams, except the first, which the test cluster provides.
struct Upstreams {
    gold: Upstream,
    eu: Upstream,
    us: Upstream,
    /// Responds with an error once `shadow_release` is set.
    shadow: Upstream,
    shadow_release: Arc<OnceLock<()>>,
}

impl Upstreams {
    fn start() -> Self {
        let [gold, eu, us] = [(); 3].map(|()| Upstream::start());
        let shadow_release = Arc::<OnceLock<()>>::default();
        let released = shadow_release.clone();
        let shadow = Upstream::scripted(move |_, _| {
            released.wait();
            Behavior::Respond("500 No", String::new())
        });
        Self { gold, eu, us, shadow, shadow_release }
    }

    /// The example, with the addresses of these upstreams.
    fn gateway(&self) -> String {
        let text =
            include_str!("../../../config/examples/routing.yaml").replace("127.0.0.1:9000", "@UPSTREAM@");
        let others = [&self.gold, &self.eu, &self.us].map(|upstream| upstream.address);
        (9001..).zip(others.into_iter().chain([self.shadow.address])).fold(text, |text, (port, address)| {
            text.replace(&format!("127.0.0.1:{port}"), &address.to_string())
        })
    }
}

fn ask(cluster: &Cluster, node: usize, path: &str, headers: &[(&str, &str)]) -> Response {
    until_decided(|| request(cluster.nodes[node].http, "GET", path, headers, "").expect("the node runs"))
}

/// A development token of `tenant` with more claims.
fn token(cluster: &Cluster, tenant: &str, claims: &[&str]) -> String {
    let claims = claims.iter().flat_map(|claim| ["--claim", claim]);
    let args: Vec<&str> = ["token", "--tenant", tenant].into_iter().chain(claims).collect();
    let minted = quorumgate(cluster.folder.path(), &args);
    assert!(minted.status.success(), "{}", String::from_utf8_lossy(&minted.stderr));
    format!("Bearer {}", String::from_utf8_lossy(&minted.stdout).trim())
}

/// Whether the response came from `upstream`.
fn came_from(answer: &Response, upstream: &Upstream) -> bool {
    assert_eq!(answer.status, 200, "{}", answer.body);
    answer.body.contains(&format!("host: {}", upstream.address))
}

#[test]
fn routes_match_on_the_claims_of_valid_tokens_only() {
    let upstreams = Upstreams::start();
    let cluster = Cluster::start(3, &upstreams.gateway());
    for node in 0..3 {
        // when a token has one of the values, alone or in a list, then its route matches and charges the
        // request
        for claims in [&["plan=gold"][..], &["plan=silver", "plan=platinum"]] {
            let bearer = token(&cluster, "acme", claims);
            let answer = ask(&cluster, node, "/shop/1", &[("authorization", &bearer)]);
            assert!(came_from(&answer, &upstreams.gold), "{claims:?}");
            assert!(answer.header("ratelimit").is_some());
        }

        // and all others fall through to the public route: another plan, a forged token, no token
        let other = token(&cluster, "acme", &["plan=silver"]);
        let forged = format!("{}x", token(&cluster, "acme", &["plan=gold"]));
        for headers in [vec![("authorization", other.as_str())], vec![("authorization", &forged)], vec![]] {
            let answer = ask(&cluster, node, "/shop/1", &headers);
            assert!(came_from(&answer, &cluster.upstream), "{headers:?}");
        }
    }

    // and without another route, an invalid token gets 401, and a valid one with other claims 404
    let only = upstreams.gateway().replace("match: {path: /shop}", "match: {path: /other}");
    cluster.activate(&only);
    let silver = token(&cluster, "acme", &["plan=silver"]);
    let answer = ask(&cluster, 0, "/shop/1", &[]);
    assert_eq!(
        (answer.status, answer.json()["type"].as_str()),
        (401, Some("urn:quorumgate:problem:no-token"))
    );
    assert_eq!(ask(&cluster, 0, "/shop/1", &[("authorization", "Bearer a.b.c")]).status, 401);
    assert_eq!(ask(&cluster, 0, "/shop/1", &[("authorization", &silver)]).status, 404);
}

#[test]
fn every_node_sends_a_partition_to_its_upstream() {
    let upstreams = Upstreams::start();
    let cluster = Cluster::start(3, &upstreams.gateway());
    for node in 0..3 {
        // when a claim selects the partition
        for (claims, upstream) in [
            (&["region=eu"][..], Some(&upstreams.eu)),
            (&["region=uk"], Some(&upstreams.eu)),
            (&["region=us"], Some(&upstreams.us)),
            (&["region=asia"], None),
            (&["region=eu", "region=us"], None),
            (&[], None),
        ] {
            let bearer = token(&cluster, "acme", claims);
            let answer = ask(&cluster, node, "/accounts/1", &[("authorization", &bearer)]);
            match upstream {
                Some(upstream) => assert!(came_from(&answer, upstream), "{claims:?}"),
                // then an unknown partition is rejected and not charged
                None => {
                    let problem = answer.json();
                    assert_eq!(
                        (answer.status, problem["type"].as_str()),
                        (404, Some("urn:quorumgate:problem:no-partition"))
                    );
                    assert_eq!(answer.header("ratelimit"), None);
                }
            }
        }

        // and with a header, unknown partitions go to the default
        for (region, upstream) in [("eu", &upstreams.eu), ("us", &upstreams.us), ("asia", &upstreams.us)] {
            assert!(
                came_from(&ask(&cluster, node, "/catalogue", &[("x-region", region)]), upstream),
                "{region}"
            );
        }
    }
}

#[test]
fn a_mirror_gets_the_same_requests_and_neither_delays_nor_fails_them() {
    let upstreams = Upstreams::start();

    // given a mirror that does not respond during the test, and a quota that does not refill during it
    let gateway = upstreams.gateway().replace("timeout: 2s", &format!("timeout: {}s", SILENT.as_secs()));
    let cluster = Cluster::start(1, &gateway.replace("limit: 100/s", "limit: {rate: 1/h, burst: 100}"));
    let bearer = token(&cluster, "acme", &[]);
    let post = |body: &str| {
        let headers = [("authorization", bearer.as_str()), ("quorumgate-mirrored", "0")];
        until_decided(|| {
            request(cluster.nodes[0].http, "POST", "/search?q=1", &headers, body).expect("the node runs")
        })
    };

    // when requests are sent, one of them with a body above the mirror's limit
    let begin = Instant::now();
    let answers = ["first end", &format!("{} end", "x".repeat(1024)), "second end"].map(post);

    // then their own upstream responds, without waiting for the mirror
    assert!(begin.elapsed() < SILENT, "{:?}", begin.elapsed());
    for answer in &answers {
        assert!(
            came_from(answer, &cluster.upstream) && !answer.body.contains("quorumgate-mirrored"),
            "{}",
            answer.body
        );
    }

    // and the copies are not charged
    assert!(answers[2].header("ratelimit").is_some_and(|it| it.contains("r=97")), "{:?}", answers[2]);

    // and the mirror has seen the others, marked, with their bodies
    upstreams.shadow_release.get_or_init(|| ());
    let metrics = |outcome: &str, count: usize| {
        let line =
            format!("quorumgate_mirrored_requests_total{{route=\"search\",outcome=\"{outcome}\"}} {count}\n");
        cluster.wait(0, "/metrics", &line, |answer| answer.body.contains(&line));
    };
    metrics("5xx", 2);
    metrics("too-large", 1);
    wait_until("the mirror has both requests", || upstreams.shadow.served() >= 2);
    let mut seen = upstreams.shadow.requests();
    seen.sort_by_key(|text| text.ends_with("second end"));
    for (seen, body) in seen.iter().zip(["first end", "second end"]) {
        assert!(
            seen.starts_with("POST /search?q=1 HTTP/1.1\r\n") && seen.ends_with(&format!("\r\n\r\n{body}")),
            "{seen}"
        );
        assert!(seen.contains("quorumgate-mirrored: 1\r\n"), "{seen}");
    }
}

#[test]
fn versions_announce_their_sunset_return_410_after_it_and_list_their_callers() {
    let upstreams = Upstreams::start();
    let cluster = Cluster::start(1, &upstreams.gateway());
    let tokens = ["acme", "globex"].map(|tenant| token(&cluster, tenant, &[]));

    // when a version is past its sunset, then callers get 410 before authentication, with a link to the
    // successor
    let gone = ask(&cluster, 0, "/v0/orders", &[]);
    assert_eq!(
        (gone.status, gone.json()["type"].as_str()),
        (410, Some("urn:quorumgate:problem:version-gone"))
    );
    assert_eq!(gone.header("sunset"), Some("Fri, 01 Jan 2021 00:00:00 GMT"));
    assert_eq!(gone.header("link"), Some("<https://api.example/v1/orders>; rel=\"successor-version\""));

    // and a deprecated one is announced on every response
    for (bearer, count) in tokens.iter().zip([3, 1]) {
        for _ in 0..count {
            let answer = ask(&cluster, 0, "/v1/orders", &[("authorization", bearer)]);
            assert!(came_from(&answer, &cluster.upstream));
            assert_eq!(answer.header("deprecation"), Some("@1767225600"));
            assert_eq!(answer.header("sunset"), Some("Thu, 31 Dec 2099 12:00:00 GMT"));
            assert!(
                answer.header("link").is_some_and(|it| it.contains("rel=\"deprecation\", <https")),
                "{answer:?}"
            );
        }
    }
    assert!(ask(&cluster, 0, "/v1/orders", &[]).header("sunset").is_some(), "refusals tell it, too");

    // and others are chosen by header and by media type
    let by_header = ask(&cluster, 0, "/orders/1", &[("authorization", &tokens[0]), ("x-version", "2")]);
    assert!(came_from(&by_header, &cluster.upstream) && by_header.header("sunset").is_none());
    for (accept, status) in [
        ("application/vnd.acme.v3+json", 200),
        ("text/html, application/vnd.acme.v3+json;q=0.9, */*", 200),
        ("application/vnd.acme.v3+jsonp", 404),
        ("*/*", 404),
    ] {
        assert_eq!(ask(&cluster, 0, "/orders/1", &[("accept", accept)]).status, status, "{accept}");
    }

    // and operators see who calls what
    let message =
        quorumgate(cluster.folder.path(), &["versions", "--admin", &cluster.nodes[0].admin.to_string()]);
    let message = String::from_utf8_lossy(&message.stdout).into_owned();
    for line in [
        "  orders-v1 v1: 4 requests, deprecated Thu, 01 Jan 2026 00:00:00 GMT, sunset Thu, \
         31 Dec 2099 12:00:00 GMT\n    acme: 3, the last on ",
        "    globex: 1, the last on ",
        "  orders-v2 v2: 1 requests\n    acme: 1, ",
        "  orders-v3 v3: 2 requests\n    (no tenant): 2, ",
        "  orders-v0 v0: 0 requests, ",
    ] {
        assert!(message.contains(line), "{line} is missing in\n{message}");
    }
    let metrics = cluster.admin(0, "/metrics").body;
    assert!(
        metrics.contains("quorumgate_version_requests_total{route=\"orders-v1\",version=\"v1\"} 4\n"),
        "{metrics}"
    );
}

#[test]
fn an_upstream_receives_the_enabled_flags_and_never_a_clients_header() {
    let upstreams = Upstreams::start();
    let cluster = Cluster::start(3, &upstreams.gateway());
    let message = |node: usize, bearer: &str, more: &[(&str, &str)]| {
        let headers = [&[("authorization", bearer), ("quorumgate-flags", "old-search")], more].concat();
        let answer = ask(&cluster, node, "/checkout", &headers);
        assert!(came_from(&answer, &cluster.upstream));
        let head = answer.json()["head"].as_str().expect("a string").to_owned();
        let found: Vec<&str> =
            head.lines().filter_map(|line| line.strip_prefix("quorumgate-flags: ")).collect();
        found.join(" and ")
    };

    // when a tenant is named, or a tester names the flag
    let acme = token(&cluster, "acme", &[]);
    assert_eq!(message(0, &acme, &[]), "dark-mode, new-checkout");

    // then the percentage decides for all others, identically on every node and request
    let mut on = 0;
    for number in 0..60 {
        let bearer = token(&cluster, &format!("tenant-{number}"), &[]);
        let found = [0, 1, 2, 0].map(|node| message(node, &bearer, &[]));
        assert!(found.iter().all(|it| *it == found[0]), "{found:?}");
        on += usize::from(found[0] == "dark-mode, new-checkout");
        assert_eq!(message(1, &bearer, &[("x-beta", "new-checkout")]), "dark-mode, new-checkout");
    }
    // With 60 draws at 20 %, a count outside this range has a probability of one in a million.
    assert!((1..=30).contains(&on), "{on} of 60");
}
