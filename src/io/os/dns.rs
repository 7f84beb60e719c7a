//! DNS lookups that tell a name without records from a failed lookup.
//!
//! Addresses come from the system resolver, which honors `/etc/hosts` and NSS. It cannot look up SRV records
//! (RFC 2782), and the standard library does not expose why it failed. A small stub resolver that follows
//! `/etc/resolv.conf` covers both.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::time::Duration;

use simple_dns::rdata::RData;
use simple_dns::{CLASS, Name, Packet, PacketFlag, QCLASS, QTYPE, Question, RCODE, TYPE};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpStream, UdpSocket};
use tokio::time::timeout;
use world::{Rng, Service};

use super::Kernel;

/// Per query and name server.
const TIMEOUT: Duration = Duration::from_secs(2);

/// See [`world::Net::resolve`].
pub(super) async fn addresses(name: &str) -> io::Result<Vec<IpAddr>> {
    match tokio::net::lookup_host((name, 0)).await {
        Ok(found) => Ok(found.map(|address| address.ip()).collect()),
        Err(error) => {
            let has_no_address = Resolver::system().has_no_address(name).await;
            if has_no_address { Ok(Vec::new()) } else { Err(error) }
        }
    }
}

/// See [`world::Net::services`].
pub(super) async fn services(name: &str) -> io::Result<Vec<Service>> {
    let found = Resolver::system().services(name).await;
    found.map_err(|error| io::Error::new(error.kind(), format!("looking up the service {name}: {error}")))
}

/// A stub resolver without a cache.
#[derive(Debug)]
struct Resolver {
    servers: Vec<SocketAddr>,
    search: Vec<String>,
    /// A name with fewer dots is tried in the search domains first.
    ndots: usize,
}

impl Resolver {
    fn system() -> Self {
        Self::parse(&std::fs::read("/etc/resolv.conf").unwrap_or_default())
    }

    /// Like the system resolver, skips invalid lines and defaults to a name server on this host.
    fn parse(resolv_conf: &[u8]) -> Self {
        let (config, _) = resolv_conf::Config::parse_with_errors(resolv_conf);
        let servers = config.get_nameservers_or_local().into_iter();
        let domains = config.get_last_search_or_domain().map(|domain| domain.trim_end_matches('.'));
        Self {
            servers: servers.map(|server| SocketAddr::new(server.into(), 53)).collect(),
            search: domains.filter(|domain| !domain.is_empty()).map(str::to_owned).collect(),
            ndots: config.ndots as usize,
        }
    }

    /// The fully qualified names to try, in the order of resolv.conf(5).
    fn candidates(&self, name: &str) -> Vec<String> {
        if let Some(absolute) = name.strip_suffix('.') {
            return vec![absolute.to_owned()];
        }
        let mut names: Vec<_> = self.search.iter().map(|domain| format!("{name}.{domain}")).collect();
        let position = if name.matches('.').count() >= self.ndots { 0 } else { names.len() };
        names.insert(position, name.to_owned());
        names
    }

    async fn services(&self, name: &str) -> io::Result<Vec<Service>> {
        let services = self.search(name, TYPE::SRV).await?.into_iter().filter_map(|record| match record {
            RData::SRV(it) => Some(Service {
                host: it.target.to_string(),
                port: it.port,
                priority: it.priority,
                weight: it.weight,
            }),
            _ => None,
        });
        // The target `.` means that the service is not offered.
        Ok(services.filter(|it| !it.host.is_empty() && it.port > 0).collect())
    }

    /// Whether the name servers confirm that the name has neither an A nor an AAAA record.
    async fn has_no_address(&self, name: &str) -> bool {
        for candidate in self.candidates(name) {
            for kind in [TYPE::A, TYPE::AAAA] {
                if !self.query(&candidate, kind).await.is_ok_and(|records| records.is_empty()) {
                    return false;
                }
            }
        }
        true
    }

    /// The records of the first candidate that has any. Empty only if no query failed.
    async fn search(&self, name: &str, kind: TYPE) -> io::Result<Vec<RData<'static>>> {
        let mut outcome = Ok(Vec::new());
        for candidate in self.candidates(name) {
            match self.query(&candidate, kind).await {
                Ok(records) if records.is_empty() => {}
                Ok(records) => return Ok(records),
                Err(error) => outcome = Err(error),
            }
        }
        outcome
    }

    /// Queries the name servers in order until one has a positive or negative answer.
    async fn query(&self, name: &str, kind: TYPE) -> io::Result<Vec<RData<'static>>> {
        let mut failure = io::ErrorKind::NotFound.into();
        for server in &self.servers {
            match timeout(TIMEOUT, query_server(*server, name, kind)).await {
                Ok(Ok(records)) => return Ok(records),
                Ok(Err(error)) => failure = error,
                Err(_) => failure = io::ErrorKind::TimedOut.into(),
            }
        }
        Err(failure)
    }
}

async fn query_server(server: SocketAddr, name: &str, kind: TYPE) -> io::Result<Vec<RData<'static>>> {
    const HEADER_BYTES: usize = 12;
    /// The TC flag, in the third byte of the header.
    const TRUNCATED: u8 = 0x02;

    let mut id = [0; 2];
    Kernel.fill(&mut id);
    let query = encode_query(u16::from_be_bytes(id), name, kind)?;

    let any: IpAddr =
        if server.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
    let socket = UdpSocket::bind((any, 0)).await?;
    socket.connect(server).await?;
    socket.send(&query).await?;

    let mut response = vec![0; 4096];
    loop {
        let length = socket.recv(&mut response).await?;
        // Checking the query ID means that a spoofer must guess it as well as the port.
        if length >= HEADER_BYTES && response[..2] == id {
            response.truncate(length);
            break;
        }
    }

    if response[2] & TRUNCATED != 0 {
        response = query_over_tcp(server, &query).await?;
    }
    records(&response, kind)
}

fn encode_query(id: u16, name: &str, kind: TYPE) -> io::Result<Vec<u8>> {
    let name = Name::new(name).map_err(io::Error::other)?;
    let mut query = Packet::new_query(id);
    query.set_flags(PacketFlag::RECURSION_DESIRED);
    query.questions.push(Question::new(name, QTYPE::TYPE(kind), QCLASS::CLASS(CLASS::IN), false));
    query.build_bytes_vec().map_err(io::Error::other)
}

/// Repeats a query over TCP after a truncated response.
async fn query_over_tcp(server: SocketAddr, query: &[u8]) -> io::Result<Vec<u8>> {
    let mut stream = TcpStream::connect(server).await?;
    stream.write_u16(u16::try_from(query.len()).map_err(io::Error::other)?).await?;
    stream.write_all(query).await?;
    let length = stream.read_u16().await?;
    let mut response = vec![0; length.into()];
    stream.read_exact(&mut response).await?;
    Ok(response)
}

/// The records of this type in a response. Empty for a negative answer (RFC 2308).
fn records(response: &[u8], kind: TYPE) -> io::Result<Vec<RData<'static>>> {
    let response = Packet::parse(response).map_err(io::Error::other)?;
    match response.rcode() {
        RCODE::NoError => {}
        RCODE::NameError => return Ok(Vec::new()),
        code => return Err(io::Error::other(format!("the name server returned {code:?}"))),
    }
    let is_referral = response.answers.is_empty()
        && !response.has_flags(PacketFlag::AUTHORITATIVE_ANSWER)
        && !response.has_flags(PacketFlag::RECURSION_AVAILABLE);
    if is_referral {
        return Err(io::Error::other("the name server does not offer recursion"));
    }
    let records = response.answers.into_iter().map(|record| record.rdata);
    Ok(records.filter(|record| record.type_code() == kind).map(RData::into_owned).collect())
}

#[cfg(test)]
mod tests;
