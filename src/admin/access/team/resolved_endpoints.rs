//! Compares the new endpoints of a team with the foreign ones by address.
//!
//! An owner protects `shop.internal:80`, which resolves to `10.0.0.1`. A team's public route to
//! `10.0.0.1:80`, or to another name for that address, would bypass the protection. Many services share the
//! address of a load balancer, though, so a name passes if TLS verifies it or an owner has granted it.
//!
//! A comparison holds only while the name keeps its addresses. Anyone can register a public domain and repoint
//! it afterwards, so the name must also be in a DNS zone that the cluster relies on already.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::IpAddr;
use std::time::Duration;

use config::gateway::GatewayConfiguration;
use config::ids::{TeamName, UpstreamName};
use config::upstream::{Endpoint, Upstream};
use futures_util::{StreamExt, stream};
use state::endpoint_sets::EndpointSets;
use tokio::time::{Instant, timeout_at};
use world::Net;

use super::overlap::host_covers;
use super::references::{Address, address, normalized};
use super::{Scope, Violation};

/// For all lookups of one change together. Other changes wait meanwhile.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(5);
const CONCURRENT_LOOKUPS_MAX: usize = 16;
/// The targets of one SRV name.
const SERVICE_TARGETS_MAX: usize = 1_000;

/// Top-level domains in which no outsider can register a name.
const PRIVATE_DOMAINS: [&str; 10] =
    ["arpa", "consul", "corp", "home", "internal", "lan", "local", "localhost", "svc", "test"];

/// An address of a name, and the port of its SRV record.
type Found = (IpAddr, Option<u16>);

/// What an upstream connects to.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Target {
    host: String,
    /// `None`: the SRV records of the host have the ports.
    port: Option<u16>,
    /// The names that the service is known by: the host, or those in its certificate.
    names: Vec<String>,
    /// Whether TLS verifies one of the names.
    is_verified: bool,
}

impl Target {
    fn new(upstream: &Upstream, host: &str, port: Option<u16>) -> Self {
        let names = match &upstream.tls {
            Some(tls) if !tls.subject_alt_names.is_empty() => {
                tls.subject_alt_names.iter().map(|name| normalized(name)).collect()
            }
            Some(tls) => vec![normalized(tls.server_name.as_deref().unwrap_or(host))],
            None => vec![normalized(host)],
        };

        // A certificate for an address does not say which service is there.
        let is_verified = upstream.tls.as_ref().is_some_and(|tls| tls.verify)
            && names.iter().all(|name| name.parse::<IpAddr>().is_err());
        Self { host: host.to_owned(), port, names, is_verified }
    }

    /// Whether this target of a team may reach the service of `foreign`, if their addresses are equal.
    fn may_reach(&self, foreign: &Self) -> bool {
        let is_foreign = |name: &String| foreign.names.contains(name) || *name == normalized(&foreign.host);
        !self.is_verified || self.names.iter().any(is_foreign)
    }

    fn addresses<'f>(&self, found: &'f [Found]) -> impl Iterator<Item = Address> + use<'f> {
        let port = self.port;
        found
            .iter()
            .filter_map(move |(ip, listed)| Some(address(&Endpoint::new(ip.to_string(), port.or(*listed)?))))
    }
}

/// The endpoints of an upstream and of its endpoint set, also with the port of its health check.
fn targets(upstream: &Upstream, sets: &EndpointSets) -> Vec<Target> {
    let listed = upstream.endpoints.iter().map(|endpoint| {
        let port = if Endpoint::is_service(&endpoint.host) { None } else { Some(endpoint.port) };
        (endpoint.host.clone(), port)
    });
    let set = upstream.endpoint_set.as_ref().and_then(|name| sets.get(name));
    let members = set.into_iter().flat_map(|set| set.endpoints.iter().map(|member| member.address));
    let addresses =
        members.chain(upstream.quorum_loss_endpoint).map(|it| (it.ip().to_string(), Some(it.port())));

    let check_port = upstream.health_check.as_ref().and_then(|check| check.port);
    let mut targets = Vec::new();
    for (host, port) in listed.chain(addresses) {
        targets.push(Target::new(upstream, &host, port));
        if check_port.is_some() {
            targets.push(Target::new(upstream, &host, check_port));
        }
    }
    targets
}

/// The domain around a name, such as `corp.example.com` for `shop.corp.example.com`. `None` for an address, and
/// for a name whose parent is a top-level domain.
fn zone_of(host: &str) -> Option<String> {
    let name = normalized(host);
    let (_, parent) = name.split_once('.')?;
    (parent.contains('.') && !is_numeric(&name)).then(|| parent.to_owned())
}

/// Whether only the operators of the cluster's own DNS can change the addresses of `host`.
fn is_in_own_dns(host: &str, zones: &BTreeSet<String>) -> bool {
    let name = normalized(host);
    let Some((_, top_level)) = name.rsplit_once('.') else { return true };

    let mut parents = name.match_indices('.').map(|(at, _)| &name[at + 1..]);
    is_numeric(&name) || PRIVATE_DOMAINS.contains(&top_level) || parents.any(|parent| zones.contains(parent))
}

/// Includes the short forms that only a resolver reads, such as `127.1`.
fn is_numeric(name: &str) -> bool {
    name.parse::<IpAddr>().is_ok() || name.bytes().all(|byte| byte.is_ascii_digit() || byte == b'.')
}

type Targets = Vec<(UpstreamName, Target)>;

/// Drops the `targets` whose port none of the `others` can have.
fn retain_shared_ports(targets: &mut Targets, others: &Targets) {
    let ports: BTreeSet<Option<u16>> = others.iter().map(|(_, other)| other.port).collect();
    targets.retain(|(_, target)| match target.port {
        Some(_) => ports.contains(&target.port) || ports.contains(&None),
        None => !ports.is_empty(),
    });
}

/// The targets that a change adds for a team, and the foreign ones that may have the same address. Both are
/// empty for most changes, which then need no DNS.
#[derive(Debug)]
pub struct EndpointComparison {
    team: TeamName,
    added: Targets,
    foreign: Targets,
    /// The DNS zones of all foreign endpoints.
    zones: BTreeSet<String>,
}

impl EndpointComparison {
    pub fn new(
        scope: &Scope,
        before: &GatewayConfiguration,
        after: &GatewayConfiguration,
        sets: &EndpointSets,
    ) -> Self {
        let targets_of = |document: &GatewayConfiguration, is_own: bool, sets: &EndpointSets| {
            let mut all = Targets::new();
            for upstream in document.upstreams.iter().filter(|it| scope.owns(it.name.as_str()) == is_own) {
                all.extend(targets(upstream, sets).into_iter().map(|it| (upstream.name.clone(), it)));
            }
            all
        };

        // A team cannot write the members of its endpoint sets, so they need no check.
        let no_sets = EndpointSets::default();
        let known: BTreeSet<Target> =
            targets_of(before, true, &no_sets).into_iter().map(|(_, it)| it).collect();
        let is_granted = |target: &Target| {
            let host = normalized(&target.host);
            scope.grants.endpoint_hosts.iter().any(|pattern| host_covers(pattern, &host))
        };
        let mut added = targets_of(after, true, &no_sets);
        added.retain(|(_, target)| !known.contains(target) && !is_granted(target));
        if added.is_empty() {
            return Self { team: scope.team(), added, foreign: Targets::new(), zones: BTreeSet::new() };
        }

        let mut foreign = targets_of(before, false, sets);
        let mut foreign_names = BTreeSet::new();
        for (_, target) in &foreign {
            foreign_names.extend(target.names.iter().cloned().chain([normalized(&target.host)]));
        }
        added.retain(|(_, it)| !it.is_verified || it.names.iter().any(|name| foreign_names.contains(name)));

        let zones = foreign.iter().filter_map(|(_, target)| zone_of(&target.host)).collect();
        retain_shared_ports(&mut added, &foreign);
        retain_shared_ports(&mut foreign, &added);
        Self { team: scope.team(), added, foreign, zones }
    }

    /// Resolves the hosts. Those whose lookup fails or times out are missing in the result.
    pub async fn look_up(&self, net: &dyn Net) -> BTreeMap<String, Vec<Found>> {
        let deadline = Instant::now() + LOOKUP_TIMEOUT;
        let mut hosts = BTreeSet::new();
        for (_, target) in self.added.iter().chain(&self.foreign) {
            if target.host.parse::<IpAddr>().is_err() {
                hosts.insert(target.host.clone());
            }
        }

        let look_up = move |host: String| async move {
            let found = resolve(net, &host).await;
            (found, host)
        };
        let mut lookups = stream::iter(hosts).map(look_up).buffer_unordered(CONCURRENT_LOOKUPS_MAX).boxed();
        let mut resolved = BTreeMap::new();
        while let Ok(Some((found, host))) = timeout_at(deadline, lookups.next()).await {
            if let Ok(found) = found {
                resolved.insert(host, found);
            }
        }
        resolved
    }

    /// - `resolved`: the result of [`Self::look_up`].
    pub fn check(&self, resolved: &BTreeMap<String, Vec<Found>>) -> Result<(), Violation> {
        let unresolved = |upstream: &UpstreamName, target: &Target| Violation::UnresolvedEndpoint {
            team: self.team.clone(),
            upstream: upstream.clone(),
            host: target.host.clone(),
        };
        let find = |target: &Target| match target.host.parse::<IpAddr>() {
            Ok(ip) => Some(vec![(ip, None)]),
            Err(_) => resolved.get(&target.host).cloned(),
        };

        let mut foreign_at: BTreeMap<Address, Vec<(&UpstreamName, &Target)>> = BTreeMap::new();
        for (upstream, target) in &self.foreign {
            let found = find(target).ok_or_else(|| unresolved(upstream, target))?;
            for address in target.addresses(&found) {
                foreign_at.entry(address).or_default().push((upstream, target));
            }
        }

        for (upstream, target) in &self.added {
            if !is_in_own_dns(&target.host, &self.zones) {
                return Err(Violation::OutsideDomain {
                    team: self.team.clone(),
                    upstream: upstream.clone(),
                    host: target.host.clone(),
                });
            }

            // A name without an address could get any address later.
            let found = find(target).filter(|found| !found.is_empty());
            let found = found.ok_or_else(|| unresolved(upstream, target))?;

            let mut others =
                target.addresses(&found).filter_map(|address| foreign_at.get(&address)).flatten();
            if let Some((other, _)) = others.find(|(_, foreign)| target.may_reach(foreign)) {
                return Err(Violation::ForeignAddress {
                    team: self.team.clone(),
                    upstream: upstream.clone(),
                    host: target.host.clone(),
                    other: (*other).clone(),
                });
            }
        }
        Ok(())
    }
}

async fn resolve(net: &dyn Net, host: &str) -> io::Result<Vec<Found>> {
    if !Endpoint::is_service(host) {
        return Ok(net.resolve(host).await?.into_iter().map(|ip| (ip, None)).collect());
    }

    let services = net.services(host).await?;
    if services.len() > SERVICE_TARGETS_MAX {
        return Err(io::Error::other("too many SRV records"));
    }
    let mut found = Vec::new();
    for service in services {
        let addresses = net.resolve(&service.lookup_name()).await?;
        found.extend(addresses.into_iter().map(|ip| (ip, Some(service.port))));
    }
    Ok(found)
}

#[cfg(test)]
mod tests {
    use std::net::SocketAddr;

    use world::{BoxFuture, Listener, Service, Share, Stream};

    use super::*;

    const ACTIVE: &str = "upstreams:
  shop: {endpoints: 'http://shop.internal:80'}
  vault: {endpoints: 'https://vault.internal', health_check: {port: 9000}}
  stalled: {endpoints: 'http://slow.internal:81'}
  removed: {endpoints: 'http://missing.internal:80'}
  pay: {endpoints: 'https://pay.internal'}
routes: []
";

    struct Dns;

    impl Net for Dns {
        fn connect<'a>(&'a self, _: &'a str, _: u16) -> BoxFuture<'a, io::Result<Box<dyn Stream>>> {
            Box::pin(async { Err(io::ErrorKind::Unsupported.into()) })
        }

        fn bind(&self, _: SocketAddr, _: Share) -> io::Result<Box<dyn Listener>> {
            Err(io::ErrorKind::Unsupported.into())
        }

        fn resolve<'a>(&'a self, name: &'a str) -> BoxFuture<'a, io::Result<Vec<IpAddr>>> {
            Box::pin(async move {
                match name.trim_end_matches('.') {
                    "shop.internal" | "alias.internal" => Ok(vec![IpAddr::from([10, 0, 0, 1])]),
                    "missing.internal" => Ok(Vec::new()),
                    "slow.internal" => std::future::pending().await,
                    // A load balancer.
                    _ => Ok(vec![IpAddr::from([10, 0, 0, 2])]),
                }
            })
        }

        fn services<'a>(&'a self, _: &'a str) -> BoxFuture<'a, io::Result<Vec<Service>>> {
            Box::pin(async {
                Ok(vec![Service { host: "alias.internal".into(), port: 80, priority: 0, weight: 1 }])
            })
        }
    }

    /// The result of giving the upstream `pay` these settings. An empty string: it is allowed.
    async fn verdict(before: &str, settings: &str) -> String {
        let parse =
            |text: &str| config::gateway::parse(text).unwrap_or_else(|errors| panic!("{errors:?}")).value;
        let after = parse(&before.replace("endpoints: 'https://pay.internal'", settings));
        let before = parse(before);
        let scope = Scope::new(&TeamName::parse("pay").expect("a name"), std::iter::empty(), &before);

        let comparison = EndpointComparison::new(&scope, &before, &after, &EndpointSets::default());
        let resolved = comparison.look_up(&Dns).await;
        comparison.check(&resolved).err().map_or_default(|violation| violation.to_string())
    }

    #[tokio::test(start_paused = true)]
    async fn a_team_reaches_no_foreign_service_by_another_name() {
        let before = ACTIVE.replace("slow.internal", "10.0.0.8");
        for (settings, other) in [
            ("endpoints: 'http://10.0.0.1:80'", "shop"),
            ("endpoints: 'http://[::ffff:10.0.0.1]:80'", "shop"),
            ("endpoints: 'http://alias.internal:80'", "shop"),
            ("endpoints: 'http://_web._tcp.pay.internal'", "shop"),
            ("endpoints: 'http://alias.internal:82', health_check: {port: 80}", "shop"),
            ("endpoints: 'http://pay.internal:9000'", "vault"),
            ("endpoints: 'https://10.0.0.2'", "vault"),
            ("endpoints: 'https://pay.internal', tls: {verify: false}", "vault"),
            ("endpoints: 'https://pay.internal', tls: {server_name: vault.internal}", "vault"),
            ("endpoints: 'https://pay.internal', tls: {subject_alt_names: [vault.internal]}", "vault"),
        ] {
            let verdict = verdict(&before, settings).await;
            assert!(verdict.contains(&format!("as upstream \"{other}\"")), "{settings}: {verdict}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_team_may_use_another_port_or_address_or_a_name_that_is_verified_or_granted() {
        for settings in [
            "endpoints: 'http://alias.internal:82'",
            "endpoints: 'http://missing.internal:82'",
            "endpoints: 'http://pay.internal:80'",
            "endpoints: 'https://checkout.internal'",
        ] {
            assert_eq!(verdict(ACTIVE, settings).await, "", "{settings}");
        }

        let granted = format!("teams: {{pay: {{endpoint_hosts: [alias.internal]}}}}\n{ACTIVE}");
        assert_eq!(verdict(&granted, "endpoints: 'http://alias.internal:80'").await, "");
    }

    #[tokio::test(start_paused = true)]
    async fn a_name_that_an_outsider_could_repoint_needs_tls_a_grant_or_a_port_of_its_own() {
        let before = ACTIVE.replace("http://slow.internal:81", "http://slow.corp.example.com:81");
        for host in ["pay.example.net", "pay.example.com", "paycorp.example.com", "pay.internal.example.net"]
        {
            let verdict = verdict(&before, &format!("endpoints: 'http://{host}:80'")).await;
            assert!(verdict.contains("could later point"), "{host}: {verdict}");
        }

        for url in [
            "http://pay.eu.corp.example.com:80",
            "http://pay.pay.svc.cluster.local:80",
            "http://pay:80",
            "http://10.0.0.9:80",
            "http://pay.example.net:82",
            "https://pay.example.net",
        ] {
            assert_eq!(verdict(&before, &format!("endpoints: '{url}'")).await, "", "{url}");
        }

        let granted = format!("teams: {{pay: {{endpoint_hosts: ['*.example.net']}}}}\n{before}");
        assert_eq!(verdict(&granted, "endpoints: 'http://pay.example.net:80'").await, "");
    }

    #[tokio::test(start_paused = true)]
    async fn a_change_is_rejected_while_an_address_to_compare_is_unknown() {
        for (settings, host) in [
            ("endpoints: 'http://missing.internal:80'", "missing.internal"),
            ("endpoints: 'http://10.0.0.9:81'", "slow.internal"),
        ] {
            let verdict = verdict(ACTIVE, settings).await;
            assert!(verdict.contains(host) && verdict.contains("does not resolve"), "{settings}: {verdict}");
        }
    }
}
