use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper_util::rt::TokioIo;
use tokio::net::TcpListener;

use super::*;

/// The cache after one attempt against an API server that gives these responses for the list and for the CRD,
/// and fails each watch.
async fn cache_after(kind: Kind, list: (u16, &str), crd: (u16, &str)) -> Cache {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
    let url = format!("http://{}", listener.local_addr().expect("an address"));
    let service = hyper::service::service_fn(|request: http::Request<Incoming>| {
        let (status, body) = match request.uri().to_string() {
            target if target.contains("customresourcedefinitions") => crd,
            target if target.contains("watch=true") => (500, ""),
            _ => list,
        };
        std::future::ready(http::Response::builder().status(status).body(body.to_owned()))
    });
    let serve = async {
        while let Ok((stream, _)) = listener.accept().await {
            let _ = http1::Builder::new()
                .keep_alive(false)
                .serve_connection(TokioIo::new(stream), &service)
                .await;
        }
    };

    let api_server = ApiServer::new(kube::Config::new(url.parse().expect("a URL"))).expect("a client");
    let cache = Cache::new(&crate::scope::WatchScope::default());
    let watcher = Watcher {
        api_server: &api_server,
        cache: &cache,
        health: &Health::default(),
        collection: kind.into(),
    };

    tokio::select! {
        () = serve => panic!("the server has stopped"),
        _ = watcher.attempt() => {}
    }
    cache
}

#[tokio::test]
async fn only_a_missing_crd_counts_as_an_empty_list() {
    let installed = r#"{"spec": {"versions": [{"name": "v1", "served": true, "storage": true}]}}"#;
    for (kind, list, crd, is_synced) in [
        (Kind::HttpRoute, 404, (404, ""), true),
        (Kind::HttpRoute, 404, (200, installed), false),
        (Kind::HttpRoute, 404, (503, ""), false),
        (Kind::HttpRoute, 403, (404, ""), false),
        (Kind::HttpRoute, 503, (404, ""), false),
        (Kind::Ingress, 404, (404, ""), false),
    ] {
        let cache = cache_after(kind, (list, ""), crd).await;
        assert_eq!(cache.snapshot(&[kind]).is_some(), is_synced, "{kind}, {list}, {crd:?}");
    }
}

#[tokio::test]
async fn an_older_crd_is_watched_in_the_version_that_it_serves() {
    let crd = r#"{"spec": {"versions": [{"name": "v1alpha3", "served": true, "storage": true}]}}"#;
    let cache = cache_after(Kind::BackendTlsPolicy, (404, ""), (200, crd)).await;
    assert_eq!(cache.version(Kind::BackendTlsPolicy), "v1alpha3");
}

#[tokio::test]
async fn a_deeply_nested_object_does_not_fail_its_list() {
    let nested = "[".repeat(500) + &"]".repeat(500);
    let items =
        format!(r#"[{{"metadata": {{"name": "a"}}, "spec": {nested}}}, {{"metadata": {{"name": "b"}}}}]"#);
    let list = format!(r#"{{"metadata": {{"resourceVersion": "1"}}, "items": {items}}}"#);
    let cache = cache_after(Kind::RoutePolicy, (200, &list), (500, "")).await;
    assert_eq!(cache.snapshot(&[]).expect("needs no kind").of_kind(Kind::RoutePolicy).count(), 2);
}
