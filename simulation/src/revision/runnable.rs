//! Turns a revision into the configuration that simulated nodes run.
//!
//! The simulator replaces endpoints with simulated hosts: each endpoint has its own port.
//! Issuers sign with the simulator's secret. They keep their names, `iss`, audiences and key IDs, but not
//! their keys, claim names or lifetime limits. Issuers that use a JWKS get it from a simulated identity
//! provider, [`sessions`] have simulated verifiers, and ACME uses a simulated CA.
//! Apart from the [`substitutions`](super::substitutions), everything else is unchanged.

use std::collections::BTreeSet;
use std::time::Duration;

use config::acme::Acme;
use config::gateway::GatewayConfiguration;
use config::identity::{Algorithm, Issuer, Key, KeyMaterial, SecretSource};
use config::ids::EndpointSetName;
use config::route::Route;
use config::upstream::{Endpoint, HealthCheck, Upstream};
use config::web_url::WebUrl;

use super::{Revision, kids, sessions};
use crate::machine::addresses::{
    PROVIDER, PROVIDER_PORT, SECRET_FILE, address_of, ca_url, upstream_host, upstream_ports,
};

/// A change on trial: the response of a route that is added to every configuration and that no client uses.
#[derive(Clone, Copy, Debug, Default)]
pub struct Trial {
    /// The response body. 0 means that nothing is on trial.
    pub number: u64,
    /// Whether the route responds with 500.
    pub fails: bool,
}

/// The host of that route.
pub const TRIAL_HOST: &str = "trial.example";

impl Trial {
    fn route(self) -> Route {
        let status = if self.fails { 500 } else { 200 };
        let text = format!(
            "upstreams: {{}}\nroutes: [{{name: which-trial, priority: 1000, match: {{path: /, hosts: \
             [{TRIAL_HOST}]}}, access: public, respond: {{status: {status}, body: \"{}\"}}}}]",
            self.number
        );
        let parsed = config::gateway::parse(&text).unwrap_or_else(|diagnostics| panic!("{diagnostics:?}"));
        parsed.value.routes.into_iter().next().expect("the text has one")
    }
}

impl Revision {
    /// The ACME hosts that are simulated: the first eight.
    pub fn acme_hosts(&self) -> impl Iterator<Item = &String> {
        self.source.acme.iter().flat_map(|acme| &acme.hosts).take(8)
    }

    /// The configuration that the operator applies.
    ///
    /// - `upstreams`: the upstream names of all revisions, in host order.
    /// - `number`: the revision's index. It changes the issuers slightly, so that nodes reload their secret.
    pub fn runnable(&self, upstreams: &[String], number: usize, trial: Trial) -> GatewayConfiguration {
        let mut document = GatewayConfiguration::clone(&self.source);
        for upstream in &mut document.upstreams {
            let index = upstreams.binary_search_by(|name| name.as_str().cmp(upstream.name.as_str()));
            simulate_upstream(upstream, index.expect("every revision's upstreams are among them"));
        }
        super::listeners::simulate(&mut document);
        document.routes.push(trial.route());
        if self.connection_limit().is_some() {
            super::tcp_routes::add_simulated_database(&mut document);
        }

        if let Some(acme) = &mut document.acme {
            let directory = Some(WebUrl::parse(&ca_url("directory")).expect("a valid URL"));
            *acme = Acme {
                hosts: self.acme_hosts().cloned().collect(),
                directory,
                ca: None,
                email: None,
                external_account: None,
            };
        }

        for issuer in &mut document.issuers {
            simulate_issuer(issuer, number);
        }
        document
    }
}

fn simulate_issuer(issuer: &mut Issuer, number: usize) {
    if let Some(service) = &issuer.service {
        *issuer = sessions::with_service(issuer, service);
        return;
    }
    if let Some(introspection) = &issuer.introspection {
        *issuer = sessions::with_introspection(issuer, introspection);
        return;
    }

    let is_published = issuer.has_published_keys();
    // Keep every key ID, because a later revision may remove one.
    let own: BTreeSet<String> =
        if is_published { BTreeSet::new() } else { kids(issuer).into_iter().collect() };

    *issuer = Issuer {
        audiences: issuer.audiences.clone(),
        keys: own.into_iter().map(simulated_key).collect(),
        jwks_url: is_published.then(|| keys_url(issuer)),
        leeway: Duration::from_secs(number as u64 % 10),
        ..Issuer::of(issuer.name.clone(), issuer.issuer.clone())
    };
}

fn simulate_upstream(upstream: &mut Upstream, index: usize) {
    // Simulated upstreams speak plaintext, and simulated nodes have no provider's API key.
    upstream.tls = None;
    upstream.credential = None;
    if let Some(set) = &mut upstream.endpoint_set {
        *set = EndpointSetName::parse(upstream.name.as_str()).expect("all names have the same rule");
    }
    if let Some(check) = upstream.health_check.take() {
        let path = (check.path.is_some() || check.grpc.is_some()).then(|| "/health".to_owned());
        let check =
            HealthCheck { path, host: None, port: None, status: None, contains: None, grpc: None, ..check };
        upstream.health_check = Some(check);
    }

    let drained = std::mem::take(&mut upstream.drained);
    let ports = upstream_ports(index);
    upstream.endpoints.truncate(ports.len());
    for (port, endpoint) in ports.zip(&mut upstream.endpoints) {
        let is_drained = drained.iter().any(|it| it.host == endpoint.host && it.port == endpoint.port);
        endpoint.host = address_of(upstream_host(index)).to_string();
        endpoint.port = port;
        if is_drained {
            upstream.drained.push(Endpoint::new(endpoint.host.clone(), port));
        }
    }
}

/// The JWKS URL of an issuer at the simulated identity provider.
fn keys_url(issuer: &Issuer) -> WebUrl {
    let url = format!("http://127.0.0.{PROVIDER}:{PROVIDER_PORT}/{}", issuer.name);
    WebUrl::parse(&url).expect("a host, a port and a name are a URL")
}

/// A key whose secret all simulated nodes have.
fn simulated_key(kid: String) -> Key {
    let source = SecretSource::File(SECRET_FILE.to_owned());
    Key::new(Some(kid), Algorithm::HS256, KeyMaterial::Secret { source, fingerprint: None })
}
