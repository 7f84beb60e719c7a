//! Turns EndpointSlices into endpoint sets. Nothing else depends on EndpointSlices, so their changes need no
//! translation.

use std::cell::LazyCell;
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use api::endpoint_sets::{ENDPOINTS_MAX, SET_ENDPOINTS_MAX, SetEndpoint, normalize};
use config::team::Team;
use ipnet::IpNet;

use crate::backend::ServicePort;
use crate::object::{Kind, Object, ObjectKey, Objects};
use crate::output::Event;
use crate::spec::Spec;
use crate::spec::builtin::EndpointSlice;

const SERVICE_LABEL: &str = "kubernetes.io/service-name";
const MANAGER_LABEL: &str = "endpointslice.kubernetes.io/managed-by";
const KUBERNETES_MANAGER: &str = "endpointslice-controller.k8s.io";
/// Half of the cluster's bound, because new sets are written before the unused ones are removed.
const TOTAL_MAX: usize = ENDPOINTS_MAX / 2;

#[derive(Clone, Debug, Default, PartialEq)]
pub struct EndpointSets {
    /// By name, in the form that the cluster stores. A set may be empty. While its port is being renamed, it
    /// is left out, so that the cluster keeps its endpoints.
    pub sets: BTreeMap<String, Vec<SetEndpoint>>,
    pub events: Vec<Event>,
}

/// The Service ports that a configuration forwards to. Cheap to clone.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Backends {
    ports: Arc<BTreeMap<String, ServicePort>>,
    /// The `endpoint_networks` of the teams that restrict their endpoints.
    networks: Arc<BTreeMap<String, Vec<IpNet>>>,
}

impl Backends {
    pub(crate) fn new(ports: BTreeMap<String, ServicePort>, teams: &[Team]) -> Self {
        let restricted =
            teams.iter().filter(|team| !team.endpoint_networks.is_empty() || !team.endpoint_hosts.is_empty());
        let networks =
            restricted.map(|team| (team.name.to_string(), team.endpoint_networks.clone())).collect();
        Self { ports: Arc::new(ports), networks: Arc::new(networks) }
    }

    /// All endpoint sets of the configuration.
    pub fn endpoint_sets(&self, objects: &Objects) -> EndpointSets {
        let slices = slices_by_service_port(objects);
        let outdated = LazyCell::new(|| services_with_outdated_slices(objects));
        let mut renamed = Vec::new();
        let mut events = BTreeSet::new();
        let mut by_namespace = SetsByNamespace::new();
        let mut sets: BTreeMap<_, _> = self.ports.keys().map(|name| (name.clone(), Vec::new())).collect();

        for (own, set) in self.ports.values().zip(sets.values_mut()) {
            let port = match own.fallback.as_deref() {
                Some(fallback) if self.needs_fallback(own, objects, &slices) => fallback,
                _ => own,
            };
            let namespace = port.service.namespace.as_str();
            let Some(service) = objects.get(Kind::Service, namespace, &port.service.name) else { continue };
            let Spec::Service(spec) = &service.spec else { continue };
            let Some(slices) = slices.get(&(namespace, port.service.name.as_str(), port.current_name(spec)))
            else {
                if outdated.contains(&port.service) {
                    renamed.push(own.endpoint_set());
                }
                continue;
            };

            let (endpoints, forbidden) = self.usable_endpoints(namespace, slices);
            if let Some(address) = forbidden {
                let message = format!(
                    "The endpoint {address} is ignored. An endpoint must be an IP address that is not \
                     loopback or link-local, within the team's `endpoint_networks` if it has any."
                );
                events.insert(Event::error(service, "InvalidEndpoint", message));
            }

            *set = of_one_family(endpoints, spec.ip_families.first().is_some_and(|family| family == "IPv6"));
            by_namespace.entry(namespace).or_default().push((service, set));
        }

        truncate_fairly(by_namespace, &mut events);
        for name in renamed {
            sets.remove(&name);
        }
        EndpointSets { sets, events: events.into_iter().collect() }
    }

    /// Whether the port has no ready endpoint. One with a forbidden address stays in use, so that the address
    /// is reported.
    fn needs_fallback(&self, port: &ServicePort, objects: &Objects, slices: &SliceIndex<'_>) -> bool {
        let namespace = port.service.namespace.as_str();
        let name = port.service.name.as_str();
        let Some(service) = objects.get(Kind::Service, namespace, name) else { return true };
        let Spec::Service(spec) = &service.spec else { return true };
        let Some(slices) = slices.get(&(namespace, name, port.current_name(spec))) else { return true };

        let (endpoints, forbidden) = self.usable_endpoints(namespace, slices);
        forbidden.is_none() && endpoints.iter().all(|endpoint| endpoint.terminating)
    }

    /// Also returns the first address that the namespace may not use.
    fn usable_endpoints<'a>(
        &self,
        namespace: &str,
        slices: &[(&'a EndpointSlice, u16)],
    ) -> (Vec<SetEndpoint>, Option<&'a str>) {
        let networks = self.networks.get(namespace);
        let is_allowed =
            |ip: &IpAddr| is_remote(*ip) && networks.is_none_or(|all| all.iter().any(|net| net.contains(ip)));

        let mut usable = Vec::new();
        let mut forbidden = None;
        for &(slice, port) in slices {
            for endpoint in &slice.endpoints {
                let state = endpoint.conditions;
                let takes_traffic = state.ready || (state.serving && state.terminating);
                if !takes_traffic {
                    continue;
                }

                let Some(address) = endpoint.addresses.first() else { continue };
                let Some(ip) = address.parse().ok().map(|ip: IpAddr| ip.to_canonical()).filter(is_allowed)
                else {
                    forbidden.get_or_insert(address.as_str());
                    continue;
                };

                // An endpoint with an invalid zone is used without the zone.
                let mut endpoint = SetEndpoint {
                    address: SocketAddr::new(ip, port),
                    zone: endpoint.zone.clone(),
                    terminating: !state.ready,
                };
                if !endpoint.is_valid() {
                    endpoint.zone = None;
                }
                if endpoint.is_valid() {
                    usable.push(endpoint);
                }
            }
        }
        (usable, forbidden)
    }
}

/// From namespace, Service and port name to the slices with their port numbers.
type SliceIndex<'a> = HashMap<(&'a str, &'a str, &'a str), Vec<(&'a EndpointSlice, u16)>>;

fn slices_by_service_port(objects: &Objects) -> SliceIndex<'_> {
    let mut index = SliceIndex::new();
    for object in objects.of_kind(Kind::EndpointSlice) {
        let Spec::EndpointSlice(slice) = &object.spec else { continue };
        let Some(service) = object.metadata.labels.get(SERVICE_LABEL) else { continue };
        for port in slice.ports.iter().filter(|port| port.is_tcp()) {
            index.entry((&object.key.namespace, service, &port.name)).or_default().push((slice, port.port));
        }
    }
    index
}

/// The Services with a slice that names a port which they do not have. Kubernetes is about to correct such a
/// slice.
fn services_with_outdated_slices(objects: &Objects) -> BTreeSet<&ObjectKey> {
    let outdated = |object: &Object| {
        let labels = &object.metadata.labels;
        let service = objects.get(Kind::Service, &object.key.namespace, labels.get(SERVICE_LABEL)?)?;
        let (Spec::EndpointSlice(slice), Spec::Service(spec)) = (&object.spec, &service.spec) else {
            return None;
        };
        let is_managed = labels.get(MANAGER_LABEL)? == KUBERNETES_MANAGER && !spec.selector.is_empty();
        let has_other_port =
            slice.ports.iter().any(|port| spec.ports.iter().all(|own| own.name != port.name));
        (is_managed && has_other_port).then_some(&service.key)
    };
    objects.of_kind(Kind::EndpointSlice).filter_map(|object| outdated(object)).collect()
}

/// The other addresses would reach the gateway's own admin API, or services of its machine.
pub(crate) fn is_remote(ip: IpAddr) -> bool {
    let is_local = match ip {
        IpAddr::V4(ip) => ip.is_link_local() || ip.is_broadcast(),
        IpAddr::V6(ip) => ip.is_unicast_link_local(),
    };
    !(is_local || ip.is_loopback() || ip.is_unspecified() || ip.is_multicast())
}

/// A dual-stack Service lists each pod twice. The second family is used only if it has the better endpoints.
fn of_one_family(mut endpoints: Vec<SetEndpoint>, prefers_ipv6: bool) -> Vec<SetEndpoint> {
    let best = endpoints.iter().min_by_key(|it| (it.terminating, it.address.is_ipv6() != prefers_ipv6));
    let is_ipv6 = best.is_some_and(|best| best.address.is_ipv6());
    endpoints.retain(|endpoint| endpoint.address.is_ipv6() == is_ipv6);
    normalize(endpoints)
}

/// The endpoint sets of each namespace, with their Services.
type SetsByNamespace<'a> = BTreeMap<&'a str, Vec<(&'a Arc<Object>, &'a mut Vec<SetEndpoint>)>>;

/// Divides the cluster's capacity among the namespaces, and each namespace's share among its sets. A set that
/// is too large loses its terminating endpoints first.
fn truncate_fairly(by_namespace: SetsByNamespace<'_>, events: &mut BTreeSet<Event>) {
    let totals = by_namespace.values().map(|sets| sets.iter().map(|(_, set)| set.len()).sum());
    let namespace_max = fair_limit(totals.collect(), TOTAL_MAX);

    for sets in by_namespace.into_values() {
        let sizes = sets.iter().map(|(_, set)| set.len()).collect();
        let limit = fair_limit(sizes, namespace_max).min(SET_ENDPOINTS_MAX);
        for (service, set) in sets.into_iter().filter(|(_, set)| set.len() > limit) {
            set.sort_by_key(|endpoint| endpoint.terminating);
            *set = normalize(set[..limit].to_vec());

            let message =
                "The Service has more endpoints than the gateway can store for it, so some get no traffic.";
            events.insert(Event::error(service, "LimitExceeded", message));
        }
    }
}

/// A limit for each size with which their sum is at most `total`, and which cuts only the largest (max-min
/// fairness).
fn fair_limit(mut sizes: Vec<usize>, total: usize) -> usize {
    sizes.sort_unstable();
    let mut left = total;
    for (index, size) in sizes.iter().enumerate() {
        let share = left / (sizes.len() - index);
        if *size > share {
            return share;
        }
        left -= size;
    }
    total
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_largest_sizes_are_cut() {
        assert_eq!(fair_limit(vec![500, 10, 90], 100), 45);
        assert_eq!(fair_limit(vec![90, 10], 100), 100);
    }
}
