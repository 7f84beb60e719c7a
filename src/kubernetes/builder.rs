//! The state of one translation. The modules for backends, certificates, policies and Services add their own
//! methods.

mod bypass;
mod client_address;
mod default_headers;
mod drafts;
mod placement;
mod policy_warnings;
mod profile;
mod routes;
mod tcp_routes;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;
use std::sync::Arc;

use config::gateway::GatewayConfiguration;
use config::ids::ListenerName;
use config::listener::{HostClientCertificates, Listener, ListenerProtocol, VirtualHost};
use serde_json::Value;

use self::bypass::UnroutedRules;
use self::routes::GeneratedRoutes;
use self::tcp_routes::GeneratedTcpRoutes;
use crate::backend_tls_policy::BackendTlsPolicies;
use crate::budget::{Budget, LimitExceeded, Portion, Resource};
use crate::certificate::Certificate;
use crate::condition::{self, Cause};
use crate::endpoints::Backends;
use crate::hosts::{self, ReservedHosts};
use crate::input::{Observed, Settings};
use crate::installation::{Installation, Memos};
use crate::names;
use crate::object::{Object, ObjectKey, Objects};
use crate::output::{Event, StatusUpdate, Translation};
use crate::policy::{Policy, PolicyError};
use crate::ports::Ports;
use crate::reference_grant::ReferenceGrants;
use crate::service::{self, DesiredService};
use crate::spec::builtin::ServiceSpec;
use crate::validation::{RouteValidator, json_bytes};

/// What a listener of the configuration serves.
#[derive(Clone, Copy, PartialEq)]
pub(crate) enum ListenerMode {
    Http,
    /// It can also pass TLS through.
    Https,
    Tcp,
}

pub(crate) struct Builder<'a> {
    pub objects: &'a Objects,
    pub settings: &'a Settings,
    pub observed: &'a Observed,
    pub base: &'a GatewayConfiguration,
    pub validator: &'a RouteValidator,
    pub memos: &'a mut Memos,
    reserved: &'a ReservedHosts,
    public_policy: &'a Arc<Policy>,

    pub grants: ReferenceGrants<'a>,
    pub backend_tls: BackendTlsPolicies,
    pub existing_services: BTreeMap<&'a str, (&'a Object, &'a ServiceSpec)>,

    pub budget: Budget,
    pub policies: BTreeMap<ObjectKey, Result<Arc<Policy>, PolicyError>>,
    pub certificates: BTreeMap<String, Option<Arc<Certificate>>>,
    /// The Secrets and ConfigMaps that were looked up, by namespace.
    pub references: BTreeMap<String, BTreeSet<ObjectKey>>,
    /// Those that annotations name through a ReferenceGrant, by the namespace of the Ingress.
    pub granted_references: BTreeMap<String, BTreeSet<ObjectKey>>,
    pub services: Vec<DesiredService>,
    /// For each Service, the target port of each public port.
    pub service_ports: BTreeMap<String, BTreeMap<u16, u16>>,
    /// Services that stay even without listeners, so that an invalid edit does not cost a Gateway its
    /// address.
    pub retained_services: BTreeSet<String>,
    pub unrouted: UnroutedRules,
    named_policies: BTreeSet<ObjectKey>,
    ports: Ports,
    listeners: BTreeMap<ListenerName, Listener>,
    routes: GeneratedRoutes,
    tcp_routes: GeneratedTcpRoutes,
    statuses: Vec<StatusUpdate>,
    events: BTreeSet<Event>,
}

impl<'a> Builder<'a> {
    pub(crate) fn new(
        installation: &'a mut Installation,
        objects: &'a Objects,
        observed: &'a Observed,
    ) -> Self {
        let base = &installation.validator.base;
        let settings = &installation.settings;
        let existing_services = service::existing(objects, settings);
        let targeted = existing_services
            .values()
            .flat_map(|(_, spec)| &spec.ports)
            .filter_map(|port| port.target_number());
        let ports = Ports::new(base, settings, observed, targeted);

        Self {
            objects,
            settings,
            observed,
            base,
            validator: &installation.validator,
            memos: &mut installation.memos,
            reserved: &installation.reserved,
            public_policy: &installation.public_policy,
            grants: ReferenceGrants::new(objects),
            backend_tls: BackendTlsPolicies::default(),
            existing_services,
            budget: installation.budget.reserving(&observed.usage),
            policies: BTreeMap::new(),
            certificates: BTreeMap::new(),
            references: BTreeMap::new(),
            granted_references: BTreeMap::new(),
            services: Vec::new(),
            service_ports: BTreeMap::new(),
            retained_services: BTreeSet::new(),
            unrouted: UnroutedRules::default(),
            named_policies: BTreeSet::new(),
            ports,
            listeners: BTreeMap::new(),
            routes: GeneratedRoutes::new(base),
            tcp_routes: GeneratedTcpRoutes::default(),
            statuses: Vec::new(),
            events: BTreeSet::new(),
        }
    }

    /// The listener for one port of a Gateway, or with `None` of the Ingresses.
    pub(crate) fn open_listener(
        &mut self,
        gateway: Option<&ObjectKey>,
        public_port: u16,
        mode: ListenerMode,
    ) -> Result<ListenerName, LimitExceeded> {
        let number = public_port.to_string();
        let name = match gateway {
            Some(key) => names::generate(&[&key.namespace, &key.name, &number], &[]),
            None => names::generate(&["ingress", &number], &[]),
        };
        let name = ListenerName::parse(&name).expect("generated names are valid");
        if self.listeners.contains_key(&name) {
            return Ok(name);
        }

        let service = service::name(self.settings, gateway);
        let existing = self.existing_services.get(service.as_str());
        let targeted = existing
            .and_then(|(_, spec)| spec.ports.iter().find(|port| port.port == public_port)?.target_number());
        let port = self.ports.allocate(name.as_str(), gateway.map(|key| key.namespace.as_str()), targeted)?;
        self.service_ports.entry(service).or_default().insert(public_port, port);

        let is_tcp = mode == ListenerMode::Tcp;
        let listener = Listener {
            name: name.clone(),
            port,
            protocol: if is_tcp { ListenerProtocol::Tcp } else { ListenerProtocol::Http },
            public_port: (!is_tcp).then_some(public_port),
            tls: mode == ListenerMode::Https,
            hosts: BTreeMap::new(),
        };
        self.listeners.insert(name.clone(), listener);
        Ok(name)
    }

    /// Has no effect if the listener has the host, or if the host is invalid, which the rules for it report.
    pub(crate) fn add_virtual_host(
        &mut self,
        listener: &ListenerName,
        namespace: &str,
        host: &str,
        mut certificates: Vec<String>,
    ) -> Result<(), LimitExceeded> {
        let Some(listener) = self.listeners.get_mut(listener) else { return Ok(()) };
        if listener.hosts.contains_key(host) || !hosts::is_valid(host) {
            return Ok(());
        }

        let mut seen = BTreeSet::new();
        certificates.retain(|name| seen.insert(name.clone()));
        if certificates.len() > VirtualHost::CERTIFICATES_MAX {
            return Err(LimitExceeded(Resource::Certificates));
        }

        let virtual_host = VirtualHost { certificates, client_certificates: None };
        let bytes = json_bytes(&(host, &virtual_host));
        self.budget.take(
            namespace,
            Portion::Half,
            &[(Resource::VirtualHosts, 1), (Resource::Bytes, bytes), (Resource::StringBytes, bytes)],
        )?;
        listener.hosts.insert(host.to_owned(), virtual_host);
        Ok(())
    }

    pub(crate) fn request_client_certificates(
        &mut self,
        listener: &ListenerName,
        host: &str,
        settings: HostClientCertificates,
    ) {
        if let Some(host) = self.listeners.get_mut(listener).and_then(|listener| listener.hosts.get_mut(host))
        {
            host.client_certificates = Some(Box::new(settings));
        }
    }

    /// The closest virtual host that covers a host pattern.
    pub(crate) fn virtual_host(&self, listener: &ListenerName, host: &str) -> Option<&str> {
        self.listeners.get(listener)?.virtual_host(host)
    }

    pub(crate) fn may_use_host(&self, namespace: &str, host: &str) -> bool {
        self.reserved.allows(namespace, host)
    }

    pub(crate) fn is_reserved_host(&self, host: &str) -> bool {
        self.reserved.contains(host)
    }

    /// Reports that a part of the object is not served.
    pub(crate) fn error(&mut self, object: &Object, reason: &'static str, message: impl Display) {
        self.events.insert(Event::error(object, reason, message));
    }

    pub(crate) fn warn(&mut self, object: &Object, reason: &'static str, message: impl Display) {
        self.events.insert(Event { is_error: false, ..Event::error(object, reason, message) });
    }

    pub(crate) fn report<'c>(&mut self, object: &Object, errors: impl IntoIterator<Item = &'c Cause>) {
        for cause in errors {
            self.error(object, cause.reason, &cause.message);
        }
    }

    pub(crate) fn set_status(&mut self, object: &Arc<Object>, status: Value) {
        self.statuses.push(StatusUpdate { object: object.clone(), status });
    }

    /// Replaces our entries in a `list` of the status that several controllers share. The field `reference`
    /// identifies an entry.
    pub(crate) fn set_status_entries(
        &mut self,
        object: &Arc<Object>,
        list: &str,
        reference: &str,
        mut own: Vec<Value>,
        len_max: usize,
    ) {
        let current = condition::items(&object.status[list]);
        let is_foreign = |entry: &Value| entry["controllerName"] != self.settings.controller_name;
        if own.is_empty() && current.iter().all(is_foreign) {
            return;
        }

        // Entries keep their positions. Otherwise two controllers could reorder them forever.
        let mut merged = Vec::new();
        for entry in current {
            if is_foreign(entry) {
                merged.push(entry.clone());
            } else if let Some(index) = own.iter().position(|new| new[reference] == entry[reference]) {
                merged.push(own.remove(index));
            }
        }
        merged.append(&mut own);
        merged.truncate(len_max);
        self.set_status(object, condition::status_with(object, [(list, merged.into())]));
    }

    pub(crate) fn finish(mut self) -> Translation {
        let mut configuration = self.base.clone();
        configuration.tcp_routes.extend(self.take_tcp_routes());
        // The virtual hosts of a TCP listener have only assigned hosts to the listeners of its Gateway.
        for listener in self.listeners.values_mut().filter(|it| it.protocol == ListenerProtocol::Tcp) {
            listener.hosts.clear();
        }
        for listener in std::mem::take(&mut configuration.listeners) {
            self.listeners.entry(listener.name.clone()).or_insert(listener);
        }
        configuration.listeners = self.listeners.into_values().collect();
        let backends = Backends::new(self.routes.merge_into(&mut configuration), &self.base.teams);

        let presented =
            configuration.upstreams.iter().filter_map(|it| it.tls.as_ref()?.stored_certificate.as_ref());
        let named: BTreeSet<&String> =
            configuration.listeners.iter().flat_map(Listener::certificate_names).chain(presented).collect();
        self.certificates.retain(|name, _| named.contains(name));

        self.retained_services.extend(self.services.iter().map(|service| service.name.clone()));
        let stale = self.existing_services.into_keys().filter(|name| !self.retained_services.contains(*name));
        Translation {
            configuration,
            endpoint_sets: backends.endpoint_sets(self.objects),
            backends,
            certificates: self.certificates,
            references: self.references.into_values().flatten().collect(),
            services: self.services,
            stale_services: stale.map(str::to_owned).collect(),
            statuses: self.statuses,
            events: self.events.into_iter().collect(),
            ports: self.ports.into_history(),
            usage: self.budget.into_usage(),
        }
    }
}
