//! DNS service discovery: turns an endpoint's host name or SRV name into addresses.

use std::io;
use std::sync::Arc;

use config::upstream::Endpoint;
use futures_util::future::join_all;
use world::Net;

use crate::upstream::endpoints::{Address, Location};

/// Resolves an endpoint. `current` are the upstream's current addresses.
///
/// If DNS reports that the name has no address, the result is the unresolved name. That removes the old
/// addresses, which may belong to another service by now, and leaves an endpoint that is reported as
/// unreachable.
///
/// # Errors
/// The lookup failed, so the current addresses should stay in use.
pub(super) async fn look_up(
    net: &dyn Net,
    endpoint: &Endpoint,
    current: &[Arc<Address>],
) -> io::Result<Vec<Location>> {
    let mut found = if Endpoint::is_service(&endpoint.host) {
        look_up_service(net, endpoint, current).await?
    } else {
        let addresses = net.resolve(&endpoint.host).await?;
        addresses.into_iter().map(|it| Location::of(endpoint, it.to_string())).collect()
    };

    if found.is_empty() {
        found.push(Location::of(endpoint, endpoint.host.as_str()));
    }
    Ok(found)
}

async fn look_up_service(
    net: &dyn Net,
    endpoint: &Endpoint,
    current: &[Arc<Address>],
) -> io::Result<Vec<Location>> {
    let services = net.services(&endpoint.host).await?;
    let lowest_priority = services.iter().map(|service| service.priority).min();

    let lookups = services.iter().map(|service| async move {
        let found: Vec<String> = match net.resolve(&service.lookup_name()).await {
            Ok(found) => found.into_iter().map(|it| it.to_string()).collect(),
            // The SRV record still lists the target, so keep its last known addresses.
            Err(_) => {
                let known = current.iter().map(|it| &it.location).filter(|it| it.is_at(service));
                known.map(|it| it.host.to_string()).collect()
            }
        };
        let has_best_priority = Some(service.priority) == lowest_priority;
        found.into_iter().map(move |it| Location::of_service(endpoint, service, it, has_best_priority))
    });

    Ok(join_all(lookups).await.into_iter().flatten().collect())
}

#[cfg(test)]
mod tests {
    use std::net::{IpAddr, SocketAddr};

    use config::ids::UpstreamName;
    use config::upstream::Upstream;
    use world::{BootNs, BoxFuture, Listener, Service, Share, Stream};

    use super::*;
    use crate::upstream::endpoints::AllEndpoints;

    /// The result of every address lookup. SRV lookups always return one target.
    #[derive(Clone, Copy)]
    enum Dns {
        Found,
        Timeout,
        NxDomain,
    }

    impl Net for Dns {
        fn connect<'a>(&'a self, _: &'a str, _: u16) -> BoxFuture<'a, io::Result<Box<dyn Stream>>> {
            Box::pin(async { Err(io::ErrorKind::Unsupported.into()) })
        }

        fn bind(&self, _: SocketAddr, _: Share) -> io::Result<Box<dyn Listener>> {
            Err(io::ErrorKind::Unsupported.into())
        }

        fn resolve<'a>(&'a self, _: &'a str) -> BoxFuture<'a, io::Result<Vec<IpAddr>>> {
            Box::pin(std::future::ready(match self {
                Self::Found => Ok(vec![IpAddr::from([10, 0, 0, 1])]),
                Self::Timeout => Err(io::ErrorKind::TimedOut.into()),
                Self::NxDomain => Ok(Vec::new()),
            }))
        }

        fn services<'a>(&'a self, _: &'a str) -> BoxFuture<'a, io::Result<Vec<Service>>> {
            Box::pin(async {
                Ok(vec![Service { host: "pod.test".into(), port: 81, priority: 0, weight: 1 }])
            })
        }
    }

    #[tokio::test]
    async fn nxdomain_removes_addresses_and_a_failed_lookup_keeps_them() {
        for name in ["shop.test", "_web._tcp.shop.test"] {
            let endpoint = Endpoint::new(name, 80);
            let upstream = Upstream::of(UpstreamName::parse("shop").expect("a name"), vec![endpoint.clone()]);
            let endpoints = AllEndpoints::default().of(&Arc::new(upstream));
            for (dns, expected) in [
                (Dns::Found, "10.0.0.1"),
                (Dns::Timeout, "10.0.0.1"),
                (Dns::NxDomain, name),
                (Dns::Found, "10.0.0.1"),
            ] {
                if let Ok(found) = look_up(&dns, &endpoint, &endpoints.addresses()).await {
                    endpoints.apply_dns_result(&endpoint, found, BootNs(0));
                }
                let hosts: Vec<_> =
                    endpoints.addresses().iter().map(|it| it.location.host.to_string()).collect();
                assert_eq!(hosts, [expected]);
            }
        }
    }
}
