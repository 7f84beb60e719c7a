//! Translates Ingresses, which share one implicit gateway on the ports 80 and 443.
//!
//! The Ingresses of a host affect each other: one's `tls` entry redirects the paths of all to HTTPS, for
//! example. So the hosts of all Ingresses are assigned first, and the rules of each follow.

mod affinity;
mod annotations;
mod backend_tls;
mod backends;
mod basic_auth;
mod canary;
mod catalog;
mod client_certificates;
mod direct_response;
mod external_auth;
mod headers;
mod host_paths;
mod nested_locations;
mod passthrough;
mod protections;
mod rate_limits;
mod regex_path;
mod rules;
mod server_alias;
mod snippet;
mod spec;
#[cfg(test)]
mod tests;
mod tls;
mod upstream_host;
mod variables;
mod virtual_hosts;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use serde::Deserialize;
use serde_json::{Value, json};

use self::annotations::Annotations;
use self::catalog::Handling;
use self::host_paths::HostPaths;
use self::spec::{IngressClasses, IngressSpec};
use self::virtual_hosts::IngressHosts;
use crate::builder::Builder;
use crate::object::{Kind, Object, ObjectKey};
use crate::service::Address;

/// The Ingresses that have got a host. A canary is never among them.
type AdmittedIngresses = BTreeMap<ObjectKey, Ingress>;

/// An Ingress of our classes.
struct Ingress {
    object: Arc<Object>,
    spec: IngressSpec,
    annotations: Annotations,
    paths: HostPaths,
}

pub(crate) struct Ingresses {
    /// `None` if there is no implicit gateway.
    hosts: Option<IngressHosts>,
    admitted: AdmittedIngresses,
    /// Those of them that have a working rule.
    served: BTreeSet<ObjectKey>,
    /// The main Ingress of each canary, whose status the canary shares.
    mains: BTreeMap<ObjectKey, ObjectKey>,
}

impl Ingresses {
    pub(crate) fn new(builder: &mut Builder<'_>) -> Self {
        let mut ingresses =
            Self { hosts: None, admitted: BTreeMap::new(), served: BTreeSet::new(), mains: BTreeMap::new() };
        let objects = builder.objects;
        let classes = IngressClasses::new(objects, &builder.settings.controller_name);
        let selected: Vec<&Arc<Object>> = objects
            .oldest_first(&[Kind::Ingress])
            .into_iter()
            .filter(|it| classes.class_of(it).is_some())
            .collect();
        // A load balancer costs money, so the first Ingress creates it. It outlives the last, because DNS
        // records point to it.
        if classes.is_empty() || (selected.is_empty() && !builder.has_service(None)) {
            return ingresses;
        }
        let mut hosts = match IngressHosts::open(builder) {
            Ok(hosts) => hosts,
            Err(error) => {
                for object in selected {
                    builder.error(object, "LimitExceeded", error);
                }
                return ingresses;
            }
        };

        let (canaries, mut parsed): (Vec<Ingress>, Vec<Ingress>) = selected
            .into_iter()
            .filter_map(|object| Ingress::parse(object, &classes, builder))
            .partition(|ingress| ingress.annotations.canary.is_some());
        for canary in &canaries {
            report(&canary.object, &canary.annotations, builder);
        }
        ingresses.mains = canary::attach(canaries, &mut parsed, builder);
        server_alias::add_hosts(&mut parsed, builder);
        host_paths::add_aliases(&mut parsed);

        for ingress in &mut parsed {
            client_certificates::read_ca(ingress, builder);
            report(&ingress.object, &ingress.annotations, builder);
            hosts.keep_active(ingress, builder);
        }
        for ingress in &mut parsed {
            hosts.claim(ingress, builder);
        }
        parsed.retain(|ingress| !ingress.paths.is_empty());
        hosts.choose_passthroughs(&parsed, builder);
        ingresses.admitted.extend(parsed.into_iter().map(|ingress| (ingress.object.key.clone(), ingress)));

        hosts.report_conflicts(builder);
        hosts.add_to_listeners(builder);
        hosts.report_missing_certificates(builder);
        ingresses.hosts = Some(hosts);
        ingresses
    }

    /// Ignores an Ingress of another controller.
    pub(crate) fn add(&mut self, object: &Arc<Object>, builder: &mut Builder<'_>) {
        if let Some(hosts) = &self.hosts
            && let Some(ingress) = self.admitted.get(&object.key)
            && rules::add(ingress, hosts, &self.admitted, builder)
        {
            self.served.insert(object.key.clone());
        }
    }

    /// Publishes the address of the implicit gateway.
    ///
    /// external-dns follows that status. So an Ingress gets the address only once it is served, and keeps it
    /// through an error while it has a host. The address of another controller is never removed.
    pub(crate) fn finish(self, builder: &mut Builder<'_>) {
        let Some(hosts) = &self.hosts else { return };
        let exposure = builder.expose(None);

        let failed = &builder.observed.failed_listeners;
        if let Some(failure) = [&hosts.http, &hosts.https].iter().find_map(|name| failed.get(name.as_str())) {
            for ingress in self.admitted.values() {
                builder.error(&ingress.object, "PortUnavailable", failure);
            }
            return;
        }
        if exposure.addresses.is_empty() || !exposure.has_ports || builder.observed.pending.is_some() {
            return;
        }

        let entry = |address: &Address| match address {
            Address::Ip(ip) => json!({"ip": ip}),
            Address::Hostname(hostname) => json!({"hostname": hostname}),
        };
        let addresses: Value = exposure.addresses.iter().map(entry).collect();

        let objects = builder.objects;
        for object in objects.of_kind(Kind::Ingress) {
            // A canary follows its main Ingress.
            let key = self.mains.get(&object.key).unwrap_or(&object.key);
            if self.served.contains(key) {
                builder.set_status(object, json!({"loadBalancer": {"ingress": addresses}}));
            } else if !self.admitted.contains_key(key)
                && object.status["loadBalancer"]["ingress"] == addresses
            {
                builder.set_status(object, json!({"loadBalancer": {"ingress": []}}));
            }
        }
    }
}

impl Ingress {
    fn parse(object: &Arc<Object>, classes: &IngressClasses, builder: &mut Builder<'_>) -> Option<Self> {
        let mut annotations =
            Annotations::parse(&object.metadata.annotations, builder.settings.ssl_passthrough);
        let spec = IngressSpec::deserialize(object.raw_spec())
            .inspect_err(|error| builder.error(object, "Invalid", format!("The spec is invalid: {error}.")))
            .ok()?;
        let class = builder.objects.get(Kind::IngressClass, "", classes.class_of(object)?)?;
        if classes.has_several() && !builder.settings.ingress_classes.contains(&class.key.name) {
            let message = format!(
                "The IngressClass {0} shares the address of this release's other Ingresses, \
                 which may be public. For an address of its own, \
                 install another release with `controller.className: {0}`.",
                class.key.name
            );
            builder.warn(object, "SharedAddress", &message);
            builder.warn(class, "SharedAddress", message);
        }

        // They may have been meant to select an internal load balancer.
        if !class.raw_spec()["parameters"].is_null() {
            let handling =
                Handling::ClosePaths("Remove them. All classes of a release share one load balancer.");
            annotations.untranslated.insert("the `parameters` of its class".to_owned(), handling);
        }
        Some(Self {
            object: Arc::clone(object),
            paths: host_paths::of_rules(&spec, &annotations),
            spec,
            annotations,
        })
    }
}

/// Annotations with the same advice share an event, which bounds the events of an Ingress.
fn report(object: &Object, annotations: &Annotations, builder: &mut Builder<'_>) {
    const NAMES_MAX: usize = 6;

    let mut groups: BTreeMap<Handling, Vec<&str>> = BTreeMap::new();
    for (name, handling) in &annotations.untranslated {
        groups.entry(*handling).or_default().push(name);
    }

    for (handling, mut names) in groups {
        if names.len() > NAMES_MAX {
            names.truncate(NAMES_MAX);
            names.push("and others");
        }
        let names = names.join(", ");

        match handling {
            Handling::Redundant => {}
            Handling::Ignore(advice) => {
                builder.warn(object, "IgnoredAnnotation", format!("Ignored: {names}. {advice}"))
            }
            Handling::ClosePaths(_) | Handling::CloseHosts(_) if annotations.canary.is_some() => {
                let message = format!(
                    "The canary gets no requests because of {names}. A canary has the settings of its main \
                     Ingress, so remove them."
                );
                builder.error(object, "UnsupportedAnnotation", message);
            }
            Handling::ClosePaths(advice) | Handling::CloseHosts(advice) => {
                let message = format!("The Ingress responds with 500 because of {names}. {advice}");
                builder.error(object, "UnsupportedAnnotation", message);
            }
        }
    }
}
