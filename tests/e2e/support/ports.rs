//! Loopback ports for the nodes of tests that run concurrently.

use std::collections::VecDeque;
use std::net::{SocketAddr, TcpStream, UdpSocket};
use std::sync::Mutex;
use std::sync::atomic::{AtomicU16, Ordering};

/// A free port below the kernel's ephemeral range. It stays unbound until its node starts, while other test
/// processes look for ports. So it is claimed by binding the UDP port of the same number, until this process
/// has claimed many more.
pub fn port() -> u16 {
    /// Each claim is a file descriptor, and some tests need thousands of those.
    const CLAIMS_MAX: usize = 256;
    static NEXT: AtomicU16 = AtomicU16::new(0);
    static CLAIMS: Mutex<VecDeque<UdpSocket>> = Mutex::new(VecDeque::new());
    // Every test that opens connections calls this first, and all tests of a binary share one limit.
    gateway_io::os::process::raise_descriptor_limit().expect("a process may raise its soft limit");
    loop {
        let offset = NEXT.fetch_add(1, Ordering::SeqCst);
        let port = 10_000 + (u16::try_from(std::process::id() % 15_000).unwrap_or(0) + offset) % 20_000;
        let Ok(claim) = UdpSocket::bind(("127.0.0.1", port)) else { continue };
        let mut claims = CLAIMS.lock().expect("no panic");
        claims.push_front(claim);
        claims.truncate(CLAIMS_MAX);
        // Probes by connecting, because a process that another test spawns at this moment would inherit a
        // listener.
        if TcpStream::connect(("127.0.0.1", port)).is_err() {
            return port;
        }
    }
}

pub fn loopback(port: u16) -> SocketAddr {
    SocketAddr::from(([127, 0, 0, 1], port))
}
