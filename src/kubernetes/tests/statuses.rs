use super::*;

#[test]
fn nothing_is_written_while_nothing_changes() {
    let mut cluster = TestCluster::new("");
    cluster.route("shop/r", "", &rule("/", ""));
    assert_eq!(condition(status(&cluster.reconcile(), "web"), "Programmed"), "False AddressNotAssigned");
    let settled = cluster.reconcile();
    assert_eq!(condition(status(&settled, "web"), "Programmed"), "True Programmed");
    assert_eq!(status(&settled, "web")["addresses"], json!([{"type": "IPAddress", "value": "192.0.2.1"}]));
    cluster.observed.now.0 += 60_000;
    let later = cluster.translate();
    assert!(later.services[0].is_current && !later.statuses.iter().any(|update| update.is_changed()));

    cluster.route("shop/r", "", &rule("/new", ""));
    let edited = cluster.translate();
    let accepted = &status(&edited, "r")["parents"][0]["conditions"][0];
    assert_eq!(accepted["observedGeneration"], 2);
    assert_eq!(accepted["lastTransitionTime"], api::rfc3339(NOW));
}

#[test]
fn what_the_nodes_do_not_serve_is_not_programmed() {
    let mut cluster = TestCluster::new("");
    cluster.route("shop/old", "", &rule("/a", ""));
    let listener = cluster.reconcile().configuration.listeners[0].name.to_string();
    cluster.route("shop/new", "", &rule("/b", ""));
    cluster.observed.pending = Some("The cluster has no quorum.".to_owned());
    let pending = cluster.translate();
    assert_eq!(
        ["old", "new"].map(|name| route_condition(&pending, name, "Programmed")),
        ["True Programmed", "False Pending"]
    );
    cluster.observed.pending = None;
    cluster.observed.failed_listeners.insert(listener, "The port is in use.".to_owned());
    assert_eq!(condition(status(&cluster.translate(), "web"), "Programmed"), "False Pending");
}

#[test]
fn our_stale_parents_are_dropped_and_those_of_other_controllers_stay() {
    let mut cluster = TestCluster::new("");
    let parents =
        "[{namespace: infra, name: web, port: 80}, {namespace: infra, name: web, sectionName: http}]";
    let foreign = json!({"controllerName": "other.test/controller", "parentRef": {"name": "other"}});
    cluster.apply(&manifest(
        Kind::HttpRoute,
        "shop/r",
        &format!("spec: {{parentRefs: {parents}}}, status: {{parents: [{foreign}]}}"),
    ));
    let attached = cluster.reconcile();
    assert_eq!(items(&status(&attached, "r")["parents"]).len(), 3);
    assert_eq!(status(&attached, "web")["listeners"][0]["attachedRoutes"], 1);
    cluster.put(Kind::HttpRoute, "shop/r", "parentRefs: [{name: other}]");
    assert_eq!(status(&cluster.reconcile(), "r")["parents"], json!([foreign]));
}

#[test]
fn a_gateway_follows_its_class() {
    let mut cluster = TestCluster::new("");
    cluster.reconcile();
    cluster.put(
        Kind::GatewayClass,
        "/ours",
        "controllerName: quorumgate.dev/controller, parametersRef: {name: a}",
    );
    for name in ["ours", "web"] {
        assert_eq!(condition(status(&cluster.translate(), name), "Accepted"), "False InvalidParameters");
    }
    cluster.objects.replace(Kind::GatewayClass, None, Vec::new());
    assert_eq!(condition(status(&cluster.translate(), "web"), "Programmed"), "False Invalid");
    cluster.put(Kind::GatewayClass, "/ours", "controllerName: other.test/controller");
    assert_eq!(cluster.translate().statuses, []);
}
