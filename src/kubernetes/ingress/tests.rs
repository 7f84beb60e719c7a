//! Translates Ingresses, and routes requests with the gateway's own route table.

mod annotations;
mod installation;
mod locations;
mod protections;
mod redirects;
mod routing;
mod secrets;
mod snippets;
mod traffic;

use config::action::{Action, Scheme};
use config::route::Route;
use router::{MatchInput, Table};
use serde_json::{Value, json};

use crate::tests::{service, translate};
use crate::{CONTROLLER_NAME, Translation};

const SERVICES: [&str; 4] = ["web", "api", "admin", "cm-acme-http-solver-x"];

/// An Ingress of our class.
#[derive(Clone)]
struct TestIngress(Value);

fn ingress(namespace: &str) -> TestIngress {
    TestIngress(json!({
        "apiVersion": "networking.k8s.io/v1",
        "kind": "Ingress",
        "metadata": {"namespace": namespace},
        "spec": {"ingressClassName": "ours", "rules": []},
    }))
}

fn backend(service: &str) -> Value {
    json!({"service": {"name": service, "port": {"name": "http"}}})
}

fn host_and_path(url: &str) -> (&str, &str) {
    url.split_at(url.find('/').expect("a path"))
}

impl TestIngress {
    fn path(mut self, path_type: &str, url: &str, service: &str) -> Self {
        let (host, path) = host_and_path(url);
        let paths = json!([{"path": path, "pathType": path_type, "backend": backend(service)}]);
        self.0["spec"]["rules"]
            .as_array_mut()
            .expect("a list")
            .push(json!({"host": host, "http": {"paths": paths}}));
        self
    }

    fn prefix(self, url: &str, service: &str) -> Self {
        self.path("Prefix", url, service)
    }

    fn spec(mut self, key: &str, value: Value) -> Self {
        self.0["spec"][key] = value;
        self
    }

    fn tls(self, host: &str) -> Self {
        self.spec("tls", json!([{"hosts": [host], "secretName": "tls"}]))
    }

    /// A name without a prefix gets that of ingress-nginx.
    fn annotate(mut self, name: &str, value: &str) -> Self {
        let prefix = if name.contains('.') { "" } else { "nginx.ingress.kubernetes.io/" };
        self.0["metadata"]["annotations"][format!("{prefix}{name}")] = value.into();
        self
    }
}

fn class(name: &str, controller: &str, is_default: bool) -> String {
    let annotations = json!({"ingressclass.kubernetes.io/is-default-class": is_default.to_string()});
    let class = json!({
        "apiVersion": "networking.k8s.io/v1",
        "kind": "IngressClass",
        "metadata": {"name": name, "annotations": annotations},
        "spec": {"controller": controller},
    });
    format!("\n---\n{class}\n")
}

struct Served(Translation);

fn serve(oldest_first: &[TestIngress]) -> Served {
    serve_with("", "", oldest_first)
}

fn serve_with(base: &str, other_manifests: &str, oldest_first: &[TestIngress]) -> Served {
    Served(translate(base, &(manifests(oldest_first) + other_manifests)))
}

/// The Ingresses are named `i0`, `i1` and so on.
fn manifests(oldest_first: &[TestIngress]) -> String {
    let mut manifests = class("ours", CONTROLLER_NAME, false);
    manifests.extend(SERVICES.iter().flat_map(|name| [service("shop", name), service("blog", name)]));
    for (index, TestIngress(mut ingress)) in oldest_first.iter().cloned().enumerate() {
        ingress["metadata"]["name"] = format!("i{index}").into();
        ingress["metadata"]["creationTimestamp"] = format!("2026-01-01T00:00:{index:02}Z").into();
        manifests += &format!("\n---\n{ingress}\n");
    }
    manifests
}

impl Served {
    fn route_on(&self, is_tls: bool, scheme: Scheme, url: &str) -> Option<&Route> {
        self.route_with(is_tls, scheme, url, &[])
    }

    /// The client's address is 192.0.2.9.
    fn route_with(
        &self,
        is_tls: bool,
        scheme: Scheme,
        url: &str,
        headers: &[(&str, &str)],
    ) -> Option<&Route> {
        let configuration = &self.0.configuration;
        let table =
            Table::with_listeners(&configuration.listeners, configuration.routes.iter().map(|it| (it, it)));
        let listener = configuration.listeners.iter().find(|it| it.tls == is_tls)?.name.as_str();
        let (host, path) = host_and_path(url);
        let headers: http::HeaderMap = headers
            .iter()
            .map(|(name, value)| (name.parse().expect("a name"), value.parse().expect("a value")))
            .collect();
        let request =
            MatchInput { listener, scheme, ..MatchInput::get(host, path, &headers, [192, 0, 2, 9].into()) };
        table.find(&request, |_| false).ok().copied()
    }

    fn route(&self, url: &str) -> Option<&Route> {
        match url.strip_prefix("https://") {
            Some(url) => self.route_on(true, Scheme::Https, url),
            None => self.route_on(false, Scheme::Http, url),
        }
    }

    /// Each URL must give the gateway's own status, `redirect`, or a Service as `namespace.name`.
    #[track_caller]
    fn assert_routes(&self, expected: &[(&str, &str)]) {
        for (url, expected) in expected {
            let actual = match self.route(url).map(|route| &route.action) {
                None => "404".to_owned(),
                Some(Action::Respond(respond)) => respond.status.to_string(),
                Some(Action::Redirect(_)) => "redirect".to_owned(),
                Some(forward) => format!("{forward:?}"),
            };
            assert!(
                actual == *expected || actual.contains(&format!("{expected}.")),
                "{url}: {actual} {:#?}",
                self.0.events
            );
        }
    }

    /// Such as `i1 error HostConflict`.
    fn events(&self) -> Vec<String> {
        let level = |is_error| if is_error { "error" } else { "warning" };
        self.0
            .events
            .iter()
            .map(|it| format!("{} {} {}", it.object.name, level(it.is_error), it.reason))
            .collect()
    }

    #[track_caller]
    fn assert_events(&self, expected: &[&str]) {
        assert_eq!(self.events(), expected, "{:#?}", self.0.events);
    }

    /// The namespace of the Secret that has the host's certificate.
    fn certificate_owner(&self, host: &str) -> Option<&str> {
        let listener = self.0.configuration.listeners.iter().find(|it| it.tls)?;
        let name = listener.hosts.get(host)?.certificates.first()?;
        Some(&self.0.certificates[name].as_ref()?.secret.namespace)
    }
}
