//! Endpoint selection, ejection and DNS updates.

use std::collections::BTreeMap;
use std::time::Duration;

use world::Service;

use super::outlier::Outcome;
use super::*;

const MS: u64 = 1_000_000;

fn upstream(text: &str) -> Arc<Upstream> {
    let text = format!(
        "upstreams:\n  shop: {text}\nroutes: [{{name: a, match: {{path: /}}, \
         upstream: shop, access: public}}]\n"
    );
    let checked = config::gateway::parse(&text);
    let configuration = checked.unwrap_or_else(|errors| panic!("{errors:?}")).value;
    Arc::new(configuration.upstreams[0].clone())
}

/// The hosts that the next `count` requests go to. Each request finishes immediately.
fn selected(endpoints: &Endpoints, count: usize, ms: u64) -> Vec<String> {
    let one = |_| {
        let address =
            endpoints.pick(&EndpointConstraints::default(), || BootNs(ms * MS)).expect("there is one");
        endpoints.advance_turn();
        address.location.host.to_string()
    };
    (0..count).map(one).collect()
}

fn fail(endpoints: &Endpoints, host: &str, times: usize, ms: u64) {
    let addresses = endpoints.addresses();
    let address = addresses.iter().find(|address| &*address.location.host == host).expect("it has it");
    (0..times).for_each(|_| endpoints.record(address, Outcome::Failed, None, BootNs(ms * MS)));
}

#[test]
fn failing_endpoints_are_ejected_except_the_last() {
    let endpoints =
        AllEndpoints::default().of(&upstream(r#"{endpoints: ["http://a", "http://b", "http://c"]}"#));
    assert_eq!(selected(&endpoints, 3, 0), ["a", "b", "c"]);
    fail(&endpoints, "b", 5, 0);
    assert_eq!(selected(&endpoints, 4, 1), ["c", "a", "c", "a"]);
    fail(&endpoints, "a", 5, 1);
    assert_eq!(selected(&endpoints, 2, 2), ["c", "c"]);
    fail(&endpoints, "c", 50, 2);
    assert_eq!(selected(&endpoints, 2, 3), ["c", "c"], "the last endpoint is never ejected");
    // and later all of them get requests again
    let later = selected(&endpoints, 30, 60_000);
    assert!(
        ["a", "b", "c"].iter().all(|host| later.iter().filter(|it| it == host).count() == 10),
        "{later:?}"
    );
}

#[test]
fn backup_endpoints_take_over_and_drained_ones_do_not() {
    let all =
        r#"{endpoints: ["http://a", "http://b", {url: "http://c", backup: true}], drained: ["http://b:80"]}"#;
    let endpoints = AllEndpoints::default().of(&upstream(all));
    assert_eq!(selected(&endpoints, 3, 0), ["a", "a", "a"]);
    let a = endpoints.addresses()[0].clone();
    endpoints.record(&a, Outcome::Unreachable, None, BootNs(0));
    assert_eq!(selected(&endpoints, 3, 1), ["c", "c", "c"]);
    let states = endpoints.addresses().iter().map(|it| it.report(BootNs(MS)).state).collect::<Vec<_>>();
    assert_eq!(states, ["unreachable", "drained", "standby"]);
}

#[test]
fn a_name_resolves_to_all_its_addresses_and_their_health_survives_updates() {
    let all = AllEndpoints::default();
    let one = upstream(r#"{endpoints: "http://shop.internal:81"}"#);
    let endpoints = all.of(&one);
    assert_eq!(selected(&endpoints, 1, 0), ["shop.internal"]);
    let found = |hosts: &[&str]| hosts.iter().map(|it| Location::of(&one.endpoints[0], *it)).collect();
    endpoints.apply_dns_result(&one.endpoints[0], found(&["10.0.0.2", "10.0.0.1"]), BootNs(1));
    assert_eq!(selected(&endpoints, 2, 0), ["10.0.0.2", "10.0.0.1"]);
    fail(&endpoints, "10.0.0.1", 5, 0);
    // when the service scales up, then the new address gets requests, and the ejected one none
    endpoints.apply_dns_result(&one.endpoints[0], found(&["10.0.0.1", "10.0.0.2", "10.0.0.3"]), BootNs(3));
    let hosts = selected(&endpoints, 10, 1);
    assert!(hosts.contains(&"10.0.0.3".to_owned()) && !hosts.contains(&"10.0.0.1".to_owned()), "{hosts:?}");
    // and a new revision keeps that state
    let next = upstream(r#"{endpoints: "http://shop.internal:81", connect_timeout: 2s}"#);
    let hosts = selected(&all.of(&next), 10, 1);
    assert!(hosts.contains(&"10.0.0.3".to_owned()) && !hosts.contains(&"10.0.0.1".to_owned()), "{hosts:?}");
    // and neither a late result of an older lookup nor an empty result changes the addresses
    endpoints.apply_dns_result(&one.endpoints[0], found(&["10.0.0.9"]), BootNs(2));
    endpoints.apply_dns_result(&one.endpoints[0], vec![], BootNs(4));
    assert_eq!(endpoints.addresses().len(), 3);
}

#[test]
fn endpoints_in_the_same_zone_are_preferred_until_they_are_busy() {
    let text = r#"{endpoints: [{url: "http://a", zone: north}, {url: "http://b", zone: south}, "http://c"]}"#;
    let endpoints = AllEndpoints::in_zone(Some("south")).of(&upstream(text));
    assert_eq!(selected(&endpoints, 4, 0), ["b", "c", "b", "c"]);
    let near: Vec<_> = endpoints.addresses()[1..].to_vec();
    let _busy: Vec<_> = near.iter().cycle().take(34).cloned().map(Load::new).collect();
    assert_eq!(selected(&endpoints, 2, 0), ["a", "a"]);
}

#[test]
fn srv_records_set_ports_weights_and_priorities() {
    let one = upstream(r#"{endpoints: "http://_web._tcp.shop.internal"}"#);
    let endpoints = AllEndpoints::default().of(&one);
    let service = |port, weight| Service { host: "pod.shop".into(), port, priority: 0, weight };
    let of = |host: &str, port, weight, is_first| {
        Location::of_service(&one.endpoints[0], &service(port, weight), host, is_first)
    };
    let found =
        vec![of("10.0.0.1", 8_001, 1, true), of("10.0.0.1", 8_002, 3, true), of("10.0.0.2", 8_003, 1, false)];
    endpoints.apply_dns_result(&one.endpoints[0], found, BootNs(1));
    let mut ports = BTreeMap::new();
    for _ in 0..100 {
        let address = endpoints.pick(&EndpointConstraints::default(), || BootNs(0)).expect("there is one");
        endpoints.advance_turn();
        *ports.entry(address.location.port).or_insert(0) += 1;
        assert_eq!(
            address.host_header.as_ref().expect("a host"),
            &format!("pod.shop:{}", address.location.port)
        );
    }
    assert!((20..30).contains(&ports[&8_001]) && ports[&8_002] == 100 - ports[&8_001], "{ports:?}");
}

const THREE: &str = r#"endpoints: ["http://a", "http://b", "http://c"]"#;

fn endpoints_with(keys: &str) -> Arc<Endpoints> {
    AllEndpoints::default().of(&upstream(&format!("{{{keys}}}")))
}

fn states(endpoints: &Endpoints, ms: u64) -> Vec<&'static str> {
    endpoints.addresses().iter().map(|it| it.report(BootNs(ms * MS)).state).collect()
}

/// Records `times` requests for `path` at the endpoint with this index.
fn record(endpoints: &Endpoints, index: usize, path: &str, outcome: Outcome, times: usize, ms: u64) {
    let address = &endpoints.addresses()[index];
    for _ in 0..times {
        endpoints.record_request(address, Some(PathHash::of(path)), None, outcome, None, BootNs(ms * MS));
    }
}

fn check(endpoints: &Endpoints, index: usize, passed: bool) {
    endpoints.record_check(&endpoints.addresses()[index], passed, BootNs(MS));
}

fn session(key: u64) -> EndpointConstraints {
    EndpointConstraints { key: Some(key), ..EndpointConstraints::default() }
}

#[test]
fn a_session_moves_only_while_its_endpoint_is_ejected() {
    let endpoints = endpoints_with(&format!("{THREE}, balance: {{hash: client}}"));
    let pick = |wish: &EndpointConstraints, ms: u64| endpoints.pick(wish, || BootNs(ms * MS));
    let home = pick(&session(3), 0).expect("an endpoint");
    let _busy: Vec<_> = (0..50).map(|_| Load::new(home.clone())).collect();
    assert_eq!(pick(&session(3), 0).map(|it| it.id), Some(home.id));
    // when an attempt fails, then no other endpoint is tried
    let tried = EndpointConstraints { tried: [home.id].into_iter().collect(), ..session(3) };
    assert!(pick(&tried, 0).is_none() && !endpoints.has_other(&tried, BootNs(0)));
    // unless its own is unreachable
    endpoints.record(&home, Outcome::Unreachable, None, BootNs(0));
    assert!(pick(&tried, 0).is_some_and(|it| it.id != home.id));
    // and during slow start the session returns exactly once
    endpoints.record_connection(&home, || BootNs(1_000 * MS));
    let is_home = |step: u64| {
        endpoints.advance_turn();
        pick(&session(3), 1_000 + step * 100).is_some_and(|it| it.id == home.id)
    };
    let mut phases: Vec<bool> = (0..120).map(is_home).collect();
    phases.dedup();
    assert_eq!(phases, [false, true]);
}

/// Records a failure at the first endpoint for each of `visitors`.
fn fail_for(endpoints: &Endpoints, visitors: &[u64]) {
    let address = &endpoints.addresses()[0];
    for visitor in visitors {
        endpoints.record_request(
            address,
            None,
            Some(VisitorHash(*visitor)),
            Outcome::Failed,
            None,
            BootNs(0),
        );
    }
}

#[test]
fn with_affinity_consecutive_failures_must_affect_several_visitors() {
    for affinity in ["sticky_cookie: {name: s}", "balance: {hash: address}"] {
        // given failures of other visitors before the last success
        let endpoints = endpoints_with(&format!("{THREE}, {affinity}"));
        fail_for(&endpoints, &[7, 8]);
        record(&endpoints, 0, "/", Outcome::Good, 1, 0);

        fail_for(&endpoints, &[1, 2].repeat(10));
        assert_eq!(states(&endpoints, 1)[0], "failing-in-use");
        fail_for(&endpoints, &[3]);
        assert_eq!(states(&endpoints, 1)[0], "failing");
    }
}

#[test]
fn a_lower_eject_after_ejects_for_one_visitor() {
    let endpoints = endpoints_with(&format!("{THREE}, sticky_cookie: {{name: s}}, eject_after: 4"));
    fail_for(&endpoints, &[1; 4]);
    assert_eq!(states(&endpoints, 1)[0], "failing");
}

#[test]
fn with_affinity_the_failure_rate_ignores_the_repeated_failures_of_a_visitor() {
    for (visitors, expected) in [
        ([1, 1, 1, 2, 1, 1, 1, 1, 1, 3], "good"),
        ([0, 1, 2, 3, 4, 5, 6, 7, 8, 9], "failing-more-than-others"),
    ] {
        let endpoints = endpoints_with(&format!("{THREE}, sticky_cookie: {{name: s}}"));
        record(&endpoints, 1, "/", Outcome::Good, 10, 0);
        for visitor in visitors {
            fail_for(&endpoints, &[visitor]);
            record(&endpoints, 0, "/", Outcome::Good, 1, 0);
        }

        endpoints.eject_outliers(&endpoints.addresses(), BootNs(MS));
        assert_eq!(states(&endpoints, 2)[0], expected);
    }
}

#[test]
fn a_path_that_fails_everywhere_ejects_no_endpoint() {
    let endpoints = endpoints_with(THREE);
    for index in (0..3).cycle().take(30) {
        record(&endpoints, index, "/report", Outcome::Failed, 1, 0);
    }
    assert_eq!(selected(&endpoints, 3, 1), ["a", "b", "c"]);
    // but once another endpoint serves it, the failures are the endpoint's
    record(&endpoints, 0, "/report", Outcome::Good, 1, 2);
    record(&endpoints, 1, "/report", Outcome::Failed, 1, 2);
    assert_eq!(states(&endpoints, 3)[1], "failing");
}

#[test]
fn an_endpoint_that_serves_other_paths_is_ejected_only_when_a_second_path_fails() {
    let endpoints = endpoints_with(THREE);
    record(&endpoints, 0, "/a", Outcome::Good, 10, 0);
    record(&endpoints, 1, "/a", Outcome::Good, 10, 0);
    record(&endpoints, 0, "/b", Outcome::Failed, 20, 1);
    // neither for consecutive failures nor for its failure rate
    endpoints.due_tasks(BootNs(2 * MS));
    assert_eq!(selected(&endpoints, 3, 2), ["a", "b", "c"]);
    record(&endpoints, 0, "/a", Outcome::Failed, 1, 3);
    assert_eq!(states(&endpoints, 4)[0], "failing");
}

#[test]
fn an_abandoned_request_counts_only_against_an_endpoint_that_hangs() {
    let state_after = |keys: &str, successes: &[(usize, &str)]| {
        let endpoints = endpoints_with(&format!("{THREE}{keys}"));
        successes.iter().for_each(|(index, path)| record(&endpoints, *index, path, Outcome::Good, 1, 9_000));
        let address = &endpoints.addresses()[0];
        for _ in 0..5 {
            endpoints.record_abandoned(
                address,
                PathHash::of("/poll"),
                Duration::from_secs(5),
                BootNs(10_000 * MS),
            );
        }
        states(&endpoints, 10_000)[0]
    };
    assert_eq!(state_after("", &[(1, "/poll")]), "failing");
    assert_eq!(state_after("", &[]), "unasked");
    assert_eq!(state_after("", &[(1, "/other")]), "unasked");
    assert_eq!(state_after("", &[(1, "/poll"), (0, "/other")]), "good");
    assert_eq!(state_after(", balance: {hash: client}", &[(1, "/poll")]), "unasked");
}

#[test]
fn a_hang_is_detected_when_every_path_has_another_id() {
    let endpoints = endpoints_with(r#"endpoints: ["http://a", "http://b"]"#);
    record(&endpoints, 1, "/orders/7/items", Outcome::Good, 1, 9_000);
    let address = &endpoints.addresses()[0];
    let is_hanging =
        |path| endpoints.is_hanging(address, PathHash::of(path), Duration::from_secs(5), BootNs(10_000 * MS));
    assert!(is_hanging("/orders/8f3a/items"));
    assert!(!is_hanging("/orders/8f3a/report"));
}

#[test]
fn a_backup_takes_over_once_every_primary_fails() {
    for primaries in [r#""http://a""#, r#""http://a", "http://b", "http://c", "http://d""#] {
        let endpoints =
            endpoints_with(&format!(r#"endpoints: [{primaries}, {{url: "http://z", backup: true}}]"#));
        let count = endpoints.addresses().len() - 1;
        for index in (0..count).cycle().take(count * 7) {
            record(&endpoints, index, "/pay", Outcome::Failed, 1, 0);
        }
        assert_eq!(selected(&endpoints, 2, 1), ["z", "z"], "{primaries}");
    }
}

#[test]
fn backups_from_srv_records_are_used_in_order_of_priority() {
    let one = upstream(r#"{endpoints: "http://_web._tcp.shop.internal"}"#);
    let endpoints = AllEndpoints::default().of(&one);
    let found = [("a", 10), ("b", 20), ("c", 30)].map(|(host, priority)| {
        let service = Service { host: host.into(), port: 80, priority, weight: 1 };
        Location::of_service(&one.endpoints[0], &service, host, priority == 10)
    });
    endpoints.apply_dns_result(&one.endpoints[0], found.into(), BootNs(1));
    for host in ["a", "b", "c"] {
        assert_eq!(selected(&endpoints, 2, 1), [host, host]);
        fail(&endpoints, host, 5, 1);
    }
}

#[test]
fn a_new_endpoint_gets_requests_after_its_first_passed_check() {
    let all = AllEndpoints::default();
    let old = all.of(&upstream(r#"{endpoints: ["http://a"], health_check: {path: /up}}"#));
    // without an alternative, an endpoint is used before its first check
    assert_eq!(selected(&old, 1, 0), ["a"]);
    let new = all.of(&upstream(&format!("{{{THREE}, health_check: {{path: /up}}}}")));
    assert_eq!(selected(&new, 2, 0), ["a", "a"], "and stays ahead of those that are added later");
    check(&old, 0, true);
    assert_eq!(selected(&new, 1, 1), ["a"]);
    check(&new, 1, true);
    check(&new, 2, false);
    assert_eq!(states(&new, 1), ["good", "good", "failing-checks"]);
    assert_eq!(selected(&new, 2, 1), ["b", "a"]);
    check(&new, 2, true);
    assert!(selected(&new, 3, 20_000).contains(&"c".to_owned()));
}

#[test]
fn an_address_that_dns_adds_is_checked_without_waiting_for_the_interval() {
    let one = upstream(r#"{endpoints: "http://shop.internal", health_check: {interval: 1m}}"#);
    let endpoints = AllEndpoints::default().of(&one);
    let found = |hosts: &[&str]| hosts.iter().map(|it| Location::of(&one.endpoints[0], *it)).collect();
    endpoints.apply_dns_result(&one.endpoints[0], found(&["10.0.0.1"]), BootNs(1));
    assert_eq!(endpoints.due_tasks(BootNs(MS)).check.len(), 1);
    check(&endpoints, 0, true);
    endpoints.apply_dns_result(&one.endpoints[0], found(&["10.0.0.1", "10.0.0.2"]), BootNs(2));
    let due = endpoints.due_tasks(BootNs(1_000 * MS)).check;
    assert_eq!(due.iter().map(ToString::to_string).collect::<Vec<_>>(), ["10.0.0.2:80"]);
    assert_eq!(selected(&endpoints, 2, 1_000), ["10.0.0.1", "10.0.0.1"]);
}

#[test]
fn health_survives_a_change_of_the_check_and_its_removal_ends_only_its_own_ejections() {
    let all = AllEndpoints::default();
    let with = |keys: &str| all.of(&upstream(&format!("{{{THREE}, eject_share: 100%{keys}}}")));
    let first = with(", health_check: {path: /up}");
    for (index, passed) in [true, false, true].into_iter().enumerate() {
        check(&first, index, passed);
    }
    fail(&first, "c", 5, 1);
    let second = with(", health_check: {path: /ready}");
    assert_eq!(states(&second, 2), ["good", "failing-checks", "failing"]);
    assert_eq!(selected(&second, 2, 2), ["a", "a"]);
    // the new check does not affect the baseline of a canary
    (0..3).for_each(|_| check(&second, 0, false));
    assert_eq!(states(&first, 2)[0], "good");
    let third = with("");
    assert_eq!(states(&third, 2), ["good", "good", "failing"]);
    assert_eq!(selected(&third, 2, 2), ["a", "b"]);
}

#[test]
fn the_reported_latency_of_an_idle_endpoint_does_not_decay() {
    let endpoints = AllEndpoints::default().of(&upstream(r#"{endpoints: "http://10.0.0.1"}"#));
    let address = endpoints.addresses()[0].clone();
    endpoints.record(&address, Outcome::Good, std::num::NonZeroU32::new(80_000), BootNs(0));
    for second in 1..=60 {
        endpoints.due_tasks(BootNs(second * 1_000 * MS));
    }
    assert_eq!(address.report(BootNs(60_000 * MS)).latency_us, 80_000);
}
