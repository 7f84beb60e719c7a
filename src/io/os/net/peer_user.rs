//! Finds the user who owns the client's end of a TCP connection within this machine.
//!
//! `SO_PEERCRED` works only for Unix sockets. sock_diag(7) looks up one TCP socket in constant time, but some
//! kernels, sandboxes and emulators lack it. There, `/proc/net/tcp` is searched, which takes longer with each
//! open connection.
//!
//! The kernel reports user 0 for a socket that its process has closed. Such a socket has no inode, and is
//! never taken for root's.

use std::fs::File;
use std::io::{self, BufRead, BufReader, ErrorKind, Read};
use std::net::{IpAddr, SocketAddr};
use std::process::Command;

use socket2::{Domain, Protocol, Socket, Type};
use tokio::net::TcpStream;
use tokio::sync::{Semaphore, oneshot};
use world::{Domains, LocalUser};

use crate::os::domains::Threads;

// From linux/netlink.h, linux/sock_diag.h and linux/inet_diag.h. They are the same on all architectures.
const AF_NETLINK: i32 = 16;
const NETLINK_SOCK_DIAG: i32 = 4;
const SOCK_DIAG_BY_FAMILY: u16 = 20;
const NLM_F_REQUEST: u16 = 1;
const AF_INET: u8 = 2;
const AF_INET6: u8 = 10;
const IPPROTO_TCP: u8 = 6;
/// An `nlmsghdr` and an `inet_diag_req_v2`.
const REQUEST_BYTES: u32 = 72;
// Offsets in the response, which is an `nlmsghdr` and an `inet_diag_msg`.
const TYPE_AT: usize = 4;
const STATE_AT: usize = 17;
const UID_AT: usize = 80;
const INODE_AT: usize = 84;

/// `ESTABLISHED`, and `FIN_WAIT1` and `FIN_WAIT2` for a client that has finished sending.
const CONNECTED_STATES: [u8; 3] = [1, 4, 5];
/// A search can miss a socket while others open and close.
const TABLE_SEARCHES_MAX: usize = 3;

/// The kernel's record of one socket.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct SocketRecord {
    state: u8,
    uid: u32,
    is_open: bool,
}

impl SocketRecord {
    fn owner(self) -> io::Result<u32> {
        if self.is_open && CONNECTED_STATES.contains(&self.state) {
            return Ok(self.uid);
        }
        Err(io::Error::new(ErrorKind::NotConnected, "the client has closed its socket"))
    }
}

/// The user at the other end of `stream`.
pub(super) async fn of(stream: &TcpStream) -> io::Result<LocalUser> {
    let client = stream.peer_addr()?;
    let server = stream.local_addr()?;
    let record = match query_kernel(client, server) {
        Ok(record) => record,
        Err(_) => one_at_a_time(move || search_tables(client, server)).await?,
    };
    let uid = record.owner()?;

    // After a reset, the client's address may already belong to a socket of another user.
    stream.peer_addr()?;

    let is_privileged = uid == 0 || uid == rustix::process::geteuid().as_raw();
    Ok(if is_privileged { LocalUser::Privileged } else { LocalUser::Other { uid } })
}

/// Runs id(1), which also knows the users of a directory service such as LDAP. A machine without that
/// program, such as the container image, has no groups.
pub(super) async fn groups(uid: u32) -> io::Result<Vec<String>> {
    one_at_a_time(move || {
        let output = match Command::new("id").arg("-Gnz").arg(uid.to_string()).output() {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(Vec::new()),
            output => output?,
        };
        // It fails for an unknown user, and also if only one of the groups has no name.
        Ok(String::from_utf8_lossy(&output.stdout).split_terminator('\0').map(str::to_owned).collect())
    })
    .await
}

/// Any local user can cause this work, so it occupies at most one blocking thread.
async fn one_at_a_time<T: Send + 'static>(
    work: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> io::Result<T> {
    static THREAD: Semaphore = Semaphore::const_new(1);

    let permit = THREAD.acquire().await.map_err(io::Error::other)?;
    let (sender, result) = oneshot::channel();
    let task = move || {
        drop(sender.send(work()));
        drop(permit);
    };
    Threads.blocking(Box::new(task)).await;
    result.await.map_err(io::Error::other)?
}

/// Does not block, because the kernel responds before `send` returns.
fn query_kernel(client: SocketAddr, server: SocketAddr) -> io::Result<SocketRecord> {
    let socket = Socket::new(Domain::from(AF_NETLINK), Type::DGRAM, Some(Protocol::from(NETLINK_SOCK_DIAG)))?;
    socket.set_nonblocking(true)?;
    socket.send(&request(client, server))?;

    let mut response = [0; INODE_AT + 4];
    let length = (&socket).read(&mut response)?;
    if length < response.len() || !response[TYPE_AT..].starts_with(&SOCK_DIAG_BY_FAMILY.to_ne_bytes()) {
        return Err(ErrorKind::NotFound.into());
    }

    let number = |at: usize| u32::from_ne_bytes(std::array::from_fn(|index| response[at + index]));
    Ok(SocketRecord { state: response[STATE_AT], uid: number(UID_AT), is_open: number(INODE_AT) != 0 })
}

fn request(client: SocketAddr, server: SocketAddr) -> Vec<u8> {
    let family = if client.is_ipv4() { AF_INET } else { AF_INET6 };
    let padded = |address: SocketAddr| match address.ip() {
        IpAddr::V4(ip) => (u128::from(ip.to_bits()) << 96).to_be_bytes(),
        IpAddr::V6(ip) => ip.octets(),
    };

    // The header, with 0 as its sequence number and port ID.
    let mut request = Vec::new();
    request.extend(REQUEST_BYTES.to_ne_bytes());
    request.extend(SOCK_DIAG_BY_FAMILY.to_ne_bytes());
    request.extend(NLM_F_REQUEST.to_ne_bytes());
    request.extend([0_u8; 8]);

    // No extensions, and all states.
    request.extend([family, IPPROTO_TCP, 0, 0]);
    request.extend(u32::MAX.to_ne_bytes());

    // The client's socket, on any interface and with any cookie.
    request.extend(client.port().to_be_bytes());
    request.extend(server.port().to_be_bytes());
    request.extend(padded(client));
    request.extend(padded(server));
    request.extend([0_u8; 4]);
    request.extend([u8::MAX; 8]);
    request
}

fn search_tables(client: SocketAddr, server: SocketAddr) -> io::Result<SocketRecord> {
    let ends = [client, server].map(|address| (address.ip().to_canonical(), address.port()));

    // A client can also reach an IPv4 address through an IPv6 socket.
    for path in ["/proc/net/tcp", "/proc/net/tcp6"].repeat(TABLE_SEARCHES_MAX) {
        let table = match File::open(path) {
            Err(error) if error.kind() == ErrorKind::NotFound => continue,
            table => table?,
        };
        for row in BufReader::new(table).lines() {
            if let Some(record) = read_row(&row?, ends) {
                return Ok(record);
            }
        }
    }
    Err(io::Error::new(ErrorKind::NotFound, "neither sock_diag nor /proc/net/tcp has the client's socket"))
}

/// `None` unless the row has these local and remote addresses.
fn read_row(row: &str, ends: [(IpAddr, u16); 2]) -> Option<SocketRecord> {
    let columns: Vec<&str> = row.split_ascii_whitespace().collect();
    let [_, local, remote, state, _, _, _, uid, _, inode, ..] = columns[..] else { return None };
    if read_address(local)? != ends[0] || read_address(remote)? != ends[1] {
        return None;
    }
    let state = u8::from_str_radix(state, 16).ok()?;
    Some(SocketRecord { state, uid: uid.parse().ok()?, is_open: inode != "0" })
}

/// Reads `0100007F:238D`. The address consists of 32-bit words in the machine's byte order.
fn read_address(text: &str) -> Option<(IpAddr, u16)> {
    let (words, port) = text.split_once(':')?;
    let mut octets = Vec::new();
    for start in (0..words.len()).step_by(8) {
        octets.extend(u32::from_str_radix(words.get(start..start + 8)?, 16).ok()?.to_ne_bytes());
    }

    let ip = match <[u8; 4]>::try_from(&octets[..]) {
        Ok(octets) => IpAddr::from(octets),
        Err(_) => IpAddr::from(<[u8; 16]>::try_from(octets).ok()?),
    };
    Some((ip.to_canonical(), u16::from_str_radix(port, 16).ok()?))
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use std::net::Shutdown;

    use socket2::SockRef;
    use tokio::io::AsyncReadExt;
    use tokio::net::TcpListener;

    use super::*;

    /// The client's and the server's end. `None` if this machine lacks IPv6.
    async fn connection(listen: &str, connect: &str) -> Option<(std::net::TcpStream, TcpStream)> {
        let listener = TcpListener::bind((listen, 0)).await.ok()?;
        let port = listener.local_addr().expect("it is bound").port();
        let client = std::net::TcpStream::connect((connect, port)).ok()?;
        Some((client, listener.accept().await.expect("a client is connected").0))
    }

    /// The results of both methods. An emulator may lack sock_diag.
    fn owners(server: &TcpStream) -> Vec<Option<u32>> {
        let client = server.peer_addr().expect("it is connected");
        let server = server.local_addr().expect("it is bound");
        let from_table = search_tables(client, server).expect("the table has the socket");
        let records = query_kernel(client, server).into_iter().chain([from_table]);
        records.map(|record| record.owner().ok()).collect()
    }

    #[tokio::test]
    async fn the_owner_of_the_clients_socket_is_found_in_each_address_family() {
        for (listen, connect) in
            [("127.0.0.1", "127.0.0.1"), ("127.0.0.1", "::ffff:127.0.0.1"), ("::1", "::1")]
        {
            let Some((client, server)) = connection(listen, connect).await else {
                assert!(connect.contains(':'), "IPv4 works everywhere");
                continue;
            };
            assert_eq!(of(&server).await.expect("a user"), LocalUser::Privileged);

            // Only root can give a socket to another user.
            let is_given_away = std::os::unix::fs::fchown(&client, Some(4_321), None).is_ok();
            let uid = if is_given_away { 4_321 } else { rustix::process::geteuid().as_raw() };
            client.shutdown(Shutdown::Write).expect("it is connected");

            assert!(owners(&server).iter().all(|owner| *owner == Some(uid)), "{connect}");
            assert_eq!(of(&server).await.expect("a user") == LocalUser::Other { uid }, is_given_away);
        }
    }

    #[tokio::test]
    async fn a_closed_or_reset_socket_belongs_to_no_user() {
        for linger in [None, Some(std::time::Duration::ZERO)] {
            let (client, mut server) = connection("127.0.0.1", "127.0.0.1").await.expect("IPv4 works");
            SockRef::from(&client).set_linger(linger).expect("it is open");
            drop(client);
            assert_eq!(server.read(&mut [0]).await.is_err(), linger.is_some());

            assert!(of(&server).await.is_err());
            assert!(linger.is_some() || owners(&server).iter().all(Option::is_none));
        }
    }

    #[test]
    fn a_listener_at_the_clients_address_is_not_its_owner() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").expect("a free port");
        let address = listener.local_addr().expect("it is bound");
        assert!(query_kernel(address, address).and_then(SocketRecord::owner).is_err());
    }

    #[tokio::test]
    async fn only_a_known_user_has_groups() {
        assert_eq!(groups(0).await.expect("id runs").first().map(String::as_str), Some("root"));
        assert_eq!(groups(4_000_000_000).await.expect("id runs"), [""; 0]);
    }
}
