use config::route::Accept;

use super::*;
use crate::tests::translate_with;
use crate::{HostSharing, Settings};

#[test]
fn an_ingress_is_transparent_but_drops_underscores_as_nginx_does() {
    let served = serve(&[ingress("shop").prefix("a.test/", "web")]);
    let route = served.route("a.test/").expect("a route");
    assert!(route.allows_upgrade("SPDY/3.1") && route.accepts(Accept::EncodedDots));
    assert!(!route.accepts(Accept::Underscores));
    assert_eq!(route.effective_profile().connections_max(&served.0.configuration.upstreams[0]), None);
}

#[test]
fn an_ingress_accepts_another_case_only_on_request_and_still_drops_underscores() {
    for (base, expected) in [("", false), ("{routes: [], route_defaults: {accept: other-case}}", true)] {
        let served = serve_with(base, "", &[ingress("shop").prefix("a.test/", "web")]);
        let route = served.route("a.test/").expect("a route");
        assert_eq!(route.accepts(Accept::OtherCase), expected);
        assert!(route.accepts(Accept::EncodedDots) && !route.accepts(Accept::Underscores));
    }
}

#[test]
fn namespaces_share_a_host_only_on_request_and_while_no_team_reserves_it() {
    let both = [ingress("shop").prefix("a.test/", "web"), ingress("blog").prefix("a.test/api", "api")];
    let exclusive = serve(&both);
    exclusive.assert_routes(&[("a.test/api/x", "shop.web")]);
    let message = &exclusive.0.events[0].message;
    assert!(
        message.contains("go to Ingress shop/i0") && message.contains("controller.hostSharing: merge"),
        "{message}"
    );

    let settings = Settings { host_sharing: HostSharing::Merge, ..Settings::default() };
    let merged = Served(translate_with(settings.clone(), "", &manifests(&both)));
    merged.assert_routes(&[("a.test/api/x", "blog.api"), ("a.test/", "shop.web")]);
    merged.assert_events(&[]);

    let reserved =
        Served(translate_with(settings, "{routes: [], teams: {shop: {hosts: [a.test]}}}", &manifests(&both)));
    reserved.assert_routes(&[("a.test/api/x", "shop.web")]);
    reserved.assert_events(&["i1 error HostConflict"]);
}

#[test]
fn a_second_class_gets_a_warning_about_the_shared_address() {
    let internal = ingress("shop").prefix("b.test/", "admin").spec("ingressClassName", json!("internal"));
    let all = manifests(&[ingress("shop").prefix("a.test/", "web"), internal])
        + &class("internal", CONTROLLER_NAME, false);
    let settings = Settings { ingress_classes: ["ours".to_owned()].into(), ..Settings::default() };
    Served(translate_with(settings, "", &all))
        .assert_events(&["internal warning SharedAddress", "i1 warning SharedAddress"]);
}

#[test]
fn the_service_can_have_a_fixed_address_and_node_ports() {
    let fixed = r#"{"loadBalancerIP": "192.0.2.7", "nodePort": 30080, "httpsNodePort": 30443}"#;
    let settings =
        Settings { ingress_service: serde_json::from_str(fixed).expect("valid"), ..Settings::default() };
    let translation = translate_with(settings, "", &manifests(&[ingress("shop").prefix("a.test/", "web")]));

    let spec = &translation.services[0].manifest["spec"];
    assert_eq!(spec["loadBalancerIP"], "192.0.2.7");
    assert_eq!(spec["ports"][0]["nodePort"], 30080);
    assert_eq!(spec["ports"][1]["nodePort"], 30443);
}

#[test]
fn the_client_address_header_yields_to_the_defaults_and_may_key_a_default_quota() {
    for base in [
        "{routes: [], route_defaults: {headers: {request: {remove: [x-real-ip]}}}}",
        "{routes: [], quotas: {q: {key: {header: x-real-ip}, limit: 9/s}}, route_defaults: {quotas: [q]}}",
    ] {
        serve_with(base, "", &[ingress("shop").prefix("a.test/", "web")])
            .assert_routes(&[("a.test/", "shop.web")]);
    }
}

#[test]
fn a_decision_by_address_gets_a_warning_only_if_the_service_hides_the_address() {
    let hiding = Settings { uses_peer_address: true, ..Settings::default() };
    let internal = Settings { service_type: "ClusterIP".to_owned(), ..hiding.clone() };
    let mut with_external_ip = internal.clone();
    with_external_ip.ingress_service.external_ips.push([192, 0, 2, 7].into());
    let mut local = hiding.clone();
    local.service_spec.insert("externalTrafficPolicy".to_owned(), json!("Local"));
    let behind_proxy = Settings { uses_peer_address: false, ..hiding.clone() };

    let site = || ingress("shop").prefix("a.test/", "web");
    let listed = || site().annotate("whitelist-source-range", "10.0.0.0/8");
    let default_rule = r#"{routes: [], route_defaults: {require: {r: "request.address != '192.0.2.1'"}}}"#;
    let default_quota =
        "{routes: [], quotas: {q: {key: address, limit: 9/s}}, route_defaults: {quotas: [q]}}";
    for (settings, base, ingress, warns) in [
        (&hiding, "", listed(), true),
        (&hiding, "", listed().annotate("satisfy", "any").annotate("auth-url", "http://api.shop/"), true),
        (&hiding, "", site().annotate("limit-rps", "5"), true),
        (&hiding, "", site().annotate("upstream-hash-by", "$remote_addr"), true),
        (&hiding, default_rule, site(), true),
        (&hiding, default_quota, site(), true),
        (&hiding, "{routes: [], ip_restriction: {deny: [192.0.2.0/24]}}", site(), true),
        (&with_external_ip, "", listed(), true),
        (&hiding, "", site(), false),
        (&internal, "", listed(), false),
        (&local, "", listed(), false),
        (&behind_proxy, "", listed(), false),
    ] {
        let served = Served(translate_with(settings.clone(), base, &manifests(&[ingress])));
        served.assert_events(warns.then_some("i0 warning ClientAddressHidden").as_slice());
    }
}
