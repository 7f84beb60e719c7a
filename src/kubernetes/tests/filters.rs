use super::*;

fn with_filter(base: &str, filter: &str) -> Translation {
    let mut cluster = TestCluster::new(base);
    cluster.route("shop/r", "", &rule("/", &format!("filters: [{{{filter}}}]")));
    cluster.translate()
}

#[test]
fn a_cors_filter_allows_only_what_it_lists() {
    let translate =
        |fields: &str| with_filter("", &format!("type: CORS, cors: {{allowCredentials: true, {fields}}}"));

    let listed = translate("allowOrigins: ['https://*.a.test'], exposeHeaders: [X-Total]");
    let cors = listed.configuration.routes[0].cors.as_ref().expect("a policy");
    assert!(cors.credentials);
    assert_eq!(cors.methods, ["GET", "HEAD", "POST"]);
    assert_eq!(cors.headers, ["accept"]);
    assert_eq!(cors.expose, ["x-total"]);
    assert_eq!(cors.max_age.as_secs(), 5);

    let any = translate("allowOrigins: ['*'], allowMethods: ['*'], allowHeaders: ['*'], maxAge: 1728000");
    let cors = any.configuration.routes[0].cors.as_ref().expect("a policy");
    assert!(!cors.credentials && cors.methods.is_empty());
    assert_eq!(reasons(&any), ["UnsupportedValue"]);
}

#[test]
fn default_headers_and_the_keys_of_default_quotas_need_a_grant() {
    let base = "
routes: []
quotas: {orgs: {key: {header: x-org}, limit: 10/s}}
route_defaults:
  quotas: [orgs]
  headers: {request: {set: {x-edge: a}, remove: [x-internal]}, response: {always: {x-frame-options: DENY}}}
";
    let granted =
        format!("{base}teams: {{shop: {{quotas: [orgs], headers: [x-edge, x-internal, x-frame-options]}}}}");
    let request = "type: RequestHeaderModifier, requestHeaderModifier";
    let response = "type: ResponseHeaderModifier, responseHeaderModifier";

    for (filter, edit, expected) in [
        (request, "set: [{name: X-Edge, value: b}]", "500"),
        (request, "add: [{name: x_internal, value: b}]", "500"),
        (request, "set: [{name: x-org, value: b}]", "500"),
        (response, "remove: [x-frame-options]", "500"),
        (response, "set: [{name: x-frame-options, value: b}]", "500"),
        (request, "remove: [x-edge]", "shop.r.0"),
        (request, "set: [{name: x-other, value: b}]", "shop.r.0"),
    ] {
        let filter = format!("{filter}: {{{edit}}}");
        let translation = with_filter(base, &filter);
        assert_eq!(outcome(&translation, "h/"), expected, "{edit}");
        assert!(translation.events.iter().all(|event| event.message.contains("`teams.shop.")), "{edit}");
        assert_eq!(outcome(&with_filter(&granted, &filter), "h/"), "shop.r.0", "{edit}");
    }
}
