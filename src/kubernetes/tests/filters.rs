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

    let edits_of = |translation: &Translation| find(translation, "h/").expect("a route").headers.clone();
    let defaults = edits_of(&with_filter(base, &format!("{request}: {{}}")));

    for (filter, edit, needs_grant) in [
        (request, "set: [{name: X-Edge, value: b}]", true),
        (request, "remove: [x-edge], add: [{name: x-edge, value: b}]", true),
        (request, "add: [{name: x_internal, value: b}]", true),
        (response, "remove: [x-frame-options]", true),
        (response, "set: [{name: x-frame-options, value: b}]", true),
        (request, "remove: [x-edge]", false),
        (request, "set: [{name: x-other, value: b}]", false),
    ] {
        let filter = format!("{filter}: {{{edit}}}");
        let translation = with_filter(base, &filter);
        assert_eq!(outcome(&translation, "h/"), "shop.r.0", "{edit}");
        assert_eq!(edits_of(&translation) == defaults, needs_grant, "{edit}");
        assert_eq!(reasons(&translation) == ["HeaderNotPermitted"], needs_grant, "{edit}");
        assert!(translation.events.iter().all(|event| !event.is_error), "{edit}");

        let translation = with_filter(&granted, &filter);
        assert_eq!(translation.events, []);
        assert_ne!(edits_of(&translation), defaults, "{edit}");
    }

    let same_value = format!("{response}: {{set: [{{name: x-frame-options, value: DENY}}]}}");
    assert_eq!(with_filter(base, &same_value).events, []);

    let quota_key = format!("{request}: {{set: [{{name: x-org, value: b}}]}}");
    let closed = with_filter(base, &quota_key);
    assert_eq!(outcome(&closed, "h/"), "500");
    assert!(closed.events.iter().any(|event| event.is_error && event.message.contains("teams.shop.quotas")));
    assert_eq!(outcome(&with_filter(&granted, &quota_key), "h/"), "shop.r.0");
}

#[test]
fn an_ignored_edit_still_keeps_out_the_value_of_the_client() {
    let translation = with_filter(
        "{routes: [], route_defaults: {headers: {request: {add: {x-role: guest}}}}}",
        "type: RequestHeaderModifier, requestHeaderModifier: {set: [{name: x-role, value: user}]}",
    );

    let edits = &find(&translation, "h/").expect("a route").headers.request;
    assert_eq!(json!(edits.set), json!({"x-role": "guest"}));
    assert!(edits.add.is_empty());
}
