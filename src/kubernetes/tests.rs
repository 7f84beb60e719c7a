//! Tests of whole translations. Requests are routed by the gateway's own route table.

mod backend_tls;
mod crd;
mod endpoints;
mod filters;
mod gateways;
mod isolation;
mod policies;
mod profiles;
mod routes;
mod statuses;
mod tcp_routes;

use config::action::Action;
use config::gateway::GatewayConfiguration;
use config::route::Route;
use router::{MatchInput, Table};
use serde_json::{Value, json};

use crate::condition::items;
use crate::{Kind, Object, Objects, Observed, Settings, Translation, Translator, UnixMs, read_manifests};

const NOW: UnixMs = UnixMs(1_800_000_000_000);
const OPEN_LISTENER: &str =
    "{name: http, port: 80, protocol: HTTP, allowedRoutes: {namespaces: {from: All}}}";
const TO_CART: &str = "backendRefs: [{name: cart, port: 80}]";

pub(crate) fn translate(base: &str, manifests: &str) -> Translation {
    translate_with(Settings::default(), base, manifests)
}

pub(crate) fn translate_with(settings: Settings, base: &str, manifests: &str) -> Translation {
    let mut cluster = TestCluster::empty(base);
    cluster.configure(settings);
    cluster.apply(manifests);
    cluster.translate()
}

pub(crate) fn tls_secret(namespace: &str, name: &str, host: &str) -> String {
    let pair = rcgen::generate_simple_self_signed([host.to_owned()]).expect("a certificate");
    let data = json!({
        "tls.crt": pair.cert.pem(),
        "ca.crt": pair.cert.pem(),
        "tls.key": pair.signing_key.serialize_pem(),
    });
    manifest(
        Kind::Secret,
        &format!("{namespace}/{name}"),
        &format!("type: kubernetes.io/tls, stringData: {data}"),
    )
}

pub(crate) fn service(namespace: &str, name: &str) -> String {
    manifest(Kind::Service, &format!("{namespace}/{name}"), "spec: {ports: [{name: http, port: 80}]}")
}

/// `id` is `namespace/name`, which further fields of the metadata may follow.
fn manifest(kind: Kind, id: &str, fields: &str) -> String {
    let (namespace, name) = id.split_once('/').expect("a namespace and a name");
    let version = kind.api_version();
    format!(
        "\n---\n{{apiVersion: {version}, kind: {kind}, metadata: {{namespace: '{namespace}', name: {name}}}, \
         {fields}}}\n"
    )
}

/// Where a connection with this server name goes: an upstream's name without its hash, `closed`, or `none`.
pub(crate) fn connect(translation: &Translation, host: &str) -> String {
    let routes = &translation.configuration.tcp_routes;
    let by_host = crate::hosts::enclosing(host)
        .find_map(|pattern| routes.iter().find(|route| route.matches.hosts.contains(&pattern)));
    let Some(route) = by_host.or_else(|| routes.iter().find(|route| route.matches.hosts.is_empty())) else {
        return "none".to_owned();
    };
    let upstream = route.action.upstreams().next().and_then(|name| name.as_str().rsplit_once("--"));
    upstream.map_or("closed", |(readable, _)| readable).to_owned()
}

/// Stands in for the API server and the controller.
struct TestCluster {
    base: GatewayConfiguration,
    translator: Translator,
    objects: Objects,
    observed: Observed,
    created: u64,
}

impl TestCluster {
    fn empty(base: &str) -> Self {
        let base = if base.is_empty() {
            Default::default()
        } else {
            config::gateway::parse(base).expect("a valid base").value
        };
        let translator = Translator::new(GatewayConfiguration::clone(&base), Settings::default());
        Self {
            base,
            translator,
            objects: Objects::default(),
            observed: Observed { now: NOW, ..Observed::default() },
            created: 0,
        }
    }

    /// With the Gateway `infra/web`, and a Service `cart` in `shop` and in `blog`.
    fn new(base: &str) -> Self {
        let mut cluster = Self::empty(base);
        cluster.put(Kind::GatewayClass, "/ours", "controllerName: quorumgate.dev/controller");
        cluster.gateway("infra/web", OPEN_LISTENER);
        cluster.apply(&(service("shop", "cart") + &service("blog", "cart")));
        cluster
    }

    fn configure(&mut self, settings: Settings) {
        self.translator = Translator::new(self.base.clone(), settings);
    }

    fn apply(&mut self, manifests: &str) {
        for object in read_manifests(manifests, "default").expect("valid manifests") {
            self.objects.insert(object);
        }
    }

    /// Creates an object, or replaces its `spec`.
    fn put(&mut self, kind: Kind, id: &str, spec: &str) {
        let yaml = manifest(kind, id, &format!("spec: {{{spec}}}"));
        let mut object = read_manifests(&yaml, "").expect("a valid manifest").remove(0);
        self.created += 1_000;
        object.metadata.creation_timestamp = Some(api::rfc3339(UnixMs(self.created)));
        if let Some(old) = self.objects.get(kind, &object.key.namespace, &object.key.name) {
            object.metadata = old.metadata.clone();
            object.status = old.status.clone();
        }
        object.metadata.generation += 1;
        self.objects.insert(object);
    }

    fn gateway(&mut self, id: &str, listeners: &str) {
        self.put(Kind::Gateway, id, &format!("gatewayClassName: ours, listeners: [{listeners}]"));
    }

    fn route(&mut self, id: &str, hostnames: &str, rules: &str) {
        self.route_of_kind(Kind::HttpRoute, id, hostnames, rules);
    }

    fn route_of_kind(&mut self, kind: Kind, id: &str, hostnames: &str, rules: &str) {
        self.put(
            kind,
            id,
            &format!(
                "parentRefs: [{{namespace: infra, name: web}}], hostnames: [{hostnames}], rules: [{rules}]"
            ),
        );
    }

    /// Also asserts that a node accepts the configuration.
    fn translate(&mut self) -> Translation {
        let translation = self.translator.translate(&self.objects, &self.observed);
        let json = translation.configuration.to_canonical_json();
        let received = GatewayConfiguration::from_canonical_json(&json).expect("a valid configuration");
        received.validate_patterns().expect("valid expressions");
        state::stored_json::pack(&json).expect("fits into a revision");
        assert_eq!(crate::base_of(received), self.base);
        translation
    }

    /// Translates, and writes the result back. Each Service gets an address.
    fn reconcile(&mut self) -> Translation {
        let translation = self.translate();
        for update in &translation.statuses {
            self.objects.insert(Object { status: update.status.clone(), ..Object::clone(&update.object) });
        }
        for service in &translation.services {
            let status = json!({"loadBalancer": {"ingress": [{"ip": "192.0.2.1"}]}});
            let mut manifest = service.manifest.clone();
            manifest["metadata"]["ownerReferences"] = json!([{"kind": "ConfigMap"}]);
            self.objects.insert(Object { status, ..Object::new(Kind::Service, manifest) });
        }
        let listeners = translation.configuration.listeners.iter();
        self.observed.listeners =
            listeners.map(|listener| (listener.name.to_string(), listener.port)).collect();
        self.observed.certificates = translation.certificates.keys().cloned().collect();
        self.observed.ports = translation.ports.clone();
        self.observed.usage = translation.usage.clone();
        translation
    }
}

/// The route for a GET of `host/path?query` with the header `x-a: 1`, on the first listener.
fn find<'t>(translation: &'t Translation, url: &str) -> Option<&'t Route> {
    let configuration = &translation.configuration;
    let table = Table::with_listeners(
        &configuration.listeners,
        configuration.routes.iter().map(|route| (route, route)),
    );
    let (url, query) = url.split_once('?').map_or((url, None), |(url, query)| (url, Some(query)));
    let (host, path) = url.split_at(url.find('/').expect("a path"));
    let mut headers = http::HeaderMap::new();
    headers.insert("x-a", 1.into());
    let listener = configuration.listeners.first()?.name.as_str();
    let request =
        MatchInput { listener, query, ..MatchInput::get(host, path, &headers, [192, 0, 2, 9].into()) };
    table.find(&request, |_| false).ok().copied()
}

/// The gateway's own status, or the rule that serves the request as `namespace.name.rule`.
fn outcome(translation: &Translation, url: &str) -> String {
    match find(translation, url) {
        None => "404".to_owned(),
        Some(Route { action: Action::Respond(respond), .. }) => respond.status.to_string(),
        Some(route) => route.name.as_str().rsplit_once("--").expect("a generated name").0.to_owned(),
    }
}

fn status<'t>(translation: &'t Translation, name: &str) -> &'t Value {
    &translation.statuses.iter().find(|update| update.object.key.name == name).expect("a status").status
}

/// Such as `False BackendNotFound`.
fn condition(status: &Value, r#type: &str) -> String {
    let found = items(&status["conditions"]).iter().find(|it| it["type"] == r#type).unwrap_or(&Value::Null);
    ["status", "reason"].map(|key| found[key].as_str().unwrap_or("-")).join(" ")
}

fn route_condition(translation: &Translation, name: &str, r#type: &str) -> String {
    condition(&status(translation, name)["parents"][0], r#type)
}

fn reasons(translation: &Translation) -> Vec<&str> {
    translation.events.iter().map(|event| event.reason).collect()
}

/// A rule that forwards a prefix to `cart`.
fn rule(prefix: &str, fields: &str) -> String {
    format!("{{matches: [{{path: {{value: '{prefix}'}}}}], {TO_CART}, {fields}}}")
}

fn with_policy(name: &str) -> String {
    format!(
        "filters: [{{type: ExtensionRef, extensionRef: {{group: quorumgate.dev, kind: RoutePolicy, \
         name: {name}}}}}]"
    )
}

#[test]
fn manifests_may_have_lists_and_other_kinds_but_no_misspelled_kind() {
    let list =
        r#"{"kind": "List", "items": [{"apiVersion": "v1", "kind": "Service", "metadata": {"name": "a"}}]}"#;
    let yaml =
        format!("---\n# empty\n---\n{{apiVersion: networking.istio.io/v1, kind: Gateway}}\n---\n{list}");
    let objects = read_manifests(&yaml, "shop").expect("valid manifests");
    assert_eq!(Vec::from_iter(objects.iter().map(|object| object.key.to_string())), ["Service shop/a"]);
    for invalid in [
        "{apiVersion: v1, kind: HTTPRoute}",
        "{apiVersion: v1, kind: Service}",
        "{apiVersion: gateway.networking.k8s.io/v1, kind: HttpRoute}",
        "{apiVersion: networking.k8s.io/v1, kind: ingress}",
        "[",
        "5",
    ] {
        assert!(read_manifests(invalid, "shop").is_err(), "{invalid}");
    }
}

#[test]
fn a_long_hash_or_a_tagged_number_in_a_manifest_is_a_string() {
    let yaml = "{apiVersion: v1, kind: Service, metadata: {name: a, \
                annotations: {hash: 0x0123456789abcdef01, port: !str 80}}}";

    let annotations = read_manifests(yaml, "shop").expect("a valid manifest").remove(0).metadata.annotations;

    assert_eq!(Vec::from_iter(annotations.values()), ["0x0123456789abcdef01", "80"]);
}
