use super::*;

/// The endpoints of `shop/cart`, computed without a translation, and the number of events.
fn endpoints(base: &str, slices: &[&str]) -> (Vec<String>, usize) {
    let mut cluster = TestCluster::new(base);
    cluster.route("shop/r", "", &rule("/", ""));
    let before = cluster.translate();
    for (index, endpoints) in slices.iter().enumerate() {
        for (namespace, port) in [("shop", 3000), ("blog", 4000)] {
            let id = format!("{namespace}/s{index}, labels: {{kubernetes.io/service-name: cart}}");
            let fields = format!(
                "ports: [{{name: metrics, port: 80}}, {{name: http, port: {port}}}], endpoints: {endpoints}"
            );
            cluster.apply(&manifest(Kind::EndpointSlice, &id, &fields));
        }
    }
    let result = before.backends.endpoint_sets(&cluster.objects);
    let after = cluster.translate();
    assert!(after.configuration == before.configuration && after.endpoint_sets == result);
    let name = before.configuration.upstreams[0].endpoint_set.as_ref().expect("an endpoint set");
    let shown = result.sets[name.as_str()]
        .iter()
        .map(|it| format!("{}{}", it.address, if it.terminating { " terminating" } else { "" }));
    (shown.collect(), result.events.len())
}

#[test]
fn conditions_decide_which_endpoints_of_all_slices_are_used() {
    let first = "[{addresses: [10.0.0.1, 10.9.9.9], conditions: {ready: null}}, {addresses: [10.0.0.2], \
                 conditions: {ready: false}},
        {addresses: [10.0.0.3], conditions: {ready: false, terminating: true}},
        {addresses: [10.0.0.4], conditions: {ready: false, serving: false, terminating: true}},
        {addresses: [10.0.0.5], conditions: {ready: true, serving: false, terminating: true}}]";
    let second = "[{addresses: [10.0.0.1], conditions: {ready: false, terminating: true}}]";
    assert_eq!(
        endpoints("", &[first, second, "null"]).0,
        ["10.0.0.1:3000", "10.0.0.3:3000 terminating", "10.0.0.5:3000"]
    );
}

#[test]
fn the_second_address_family_is_only_a_fallback() {
    let ipv6 = "[{addresses: ['2001:db8::1']}]";
    assert_eq!(endpoints("", &[ipv6, "[{addresses: [10.0.0.1]}]"]).0, ["10.0.0.1:3000"]);
    assert_eq!(endpoints("", &[ipv6, "[]"]).0, ["[2001:db8::1]:3000"]);
}

#[test]
fn local_addresses_and_those_outside_the_teams_networks_are_dropped() {
    for address in ["127.0.0.2", "::1", "::ffff:127.0.0.1", "0.0.0.0", "169.254.1.1", "fe80::1", "a.test"] {
        assert_eq!(
            endpoints("", &[&format!("[{{addresses: ['{address}']}}]")]),
            (Vec::new(), 1),
            "{address}"
        );
    }
    let base = "{routes: [], teams: {shop: {endpoint_networks: [10.1.0.0/16]}}}";
    assert_eq!(endpoints(base, &["[{addresses: [10.1.0.1]}, {addresses: [10.2.0.1]}]"]).0, ["10.1.0.1:3000"]);
}

#[test]
fn renaming_a_port_never_empties_its_endpoint_set() {
    let labels = "kubernetes.io/service-name: cart, endpointslice.kubernetes.io/managed-by: \
                  endpointslice-controller.k8s.io";
    let mut cluster = TestCluster::new("");
    cluster.route("shop/r", "", &rule("/", ""));
    let backends = cluster.translate().backends;
    for (in_service, in_slice, size) in
        [("web", "http", None), ("http", "web", None), ("web", "web", Some(1)), ("web", "metrics", Some(0))]
    {
        let ports = format!("[{{name: {in_service}, port: 80}}, {{name: metrics, port: 90}}]");
        cluster.put(Kind::Service, "shop/cart", &format!("selector: {{app: cart}}, ports: {ports}"));
        let fields =
            format!("ports: [{{name: {in_slice}, port: 3000}}], endpoints: [{{addresses: [10.0.0.1]}}]");
        cluster.apply(&manifest(Kind::EndpointSlice, &format!("shop/s, labels: {{{labels}}}"), &fields));
        let sets = backends.endpoint_sets(&cluster.objects).sets;
        assert_eq!(sets.values().next().map(Vec::len), size, "{in_service} {in_slice}");
    }
}

#[test]
fn with_quorum_loss_an_upstream_falls_back_to_the_current_address_of_its_service() {
    let mut cluster = TestCluster::new("quorum_loss: {serve_for: 1h}\nroutes: []");
    cluster.route("shop/r", "", &rule("/", ""));

    for (ip, expected) in
        [("10.96.0.7", Some("10.96.0.7:80")), ("fd00::7", Some("[fd00::7]:80")), ("None", None)]
    {
        cluster.put(
            Kind::Service,
            "shop/cart",
            &format!("clusterIPs: ['{ip}'], ports: [{{name: http, port: 80}}]"),
        );
        let fallback = cluster.translate().configuration.upstreams[0].quorum_loss_endpoint;
        assert_eq!(fallback.map(|address| address.to_string()).as_deref(), expected);
    }
}
