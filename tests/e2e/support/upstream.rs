//! The upstream of a test cluster.

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use super::{loopback, port};

/// A mock upstream: `/slow` never responds, and every other path returns 200 immediately.
pub struct Upstream {
    pub address: SocketAddr,
    script: Arc<Script>,
}

#[derive(Default)]
struct Script {
    served: AtomicUsize,
    /// Closes the connections that wait on `/slow`.
    is_released: AtomicBool,
    stop: AtomicBool,
}

impl Upstream {
    pub fn start() -> Self {
        let address = loopback(port());
        let listener = TcpListener::bind(address).expect("the port was free a moment ago");
        let script = Arc::<Script>::default();
        let shared = script.clone();
        std::thread::spawn(move || {
            for stream in listener.incoming() {
                if shared.stop.load(Ordering::SeqCst) {
                    return;
                }
                let Ok(stream) = stream else { continue };
                let shared = shared.clone();
                std::thread::spawn(move || serve(stream, &shared));
            }
        });
        Self { address, script }
    }

    /// Closes all connections that have requested `/slow`.
    pub fn release_slow_requests(&self) {
        self.script.is_released.store(true, Ordering::SeqCst);
    }

    /// The number of requests received, whether or not they got a response.
    pub fn served(&self) -> usize {
        self.script.served.load(Ordering::SeqCst)
    }
}

impl Drop for Upstream {
    fn drop(&mut self) {
        self.script.stop.store(true, Ordering::SeqCst);
        self.release_slow_requests();
        // Wakes the accept loop, which then sees the flag.
        let _ = TcpStream::connect(self.address);
    }
}

fn serve(mut stream: TcpStream, script: &Script) {
    let mut bytes = Vec::new();
    let mut piece = [0; 4096];
    loop {
        while let Some(end) = bytes.windows(4).position(|window| window == b"\r\n\r\n") {
            let head = String::from_utf8_lossy(&bytes[..end]).into_owned();
            bytes.drain(..end + 4);
            script.served.fetch_add(1, Ordering::SeqCst);
            if head.lines().next().is_some_and(|line| line.contains("/slow")) {
                while !script.is_released.load(Ordering::SeqCst) {
                    std::thread::sleep(Duration::from_millis(20));
                }
                return;
            }
            let body = format!("{{\"head\":{head:?}}}");
            let response = format!("HTTP/1.1 200 OK\r\ncontent-length: {}\r\n\r\n{body}", body.len());
            if stream.write_all(response.as_bytes()).is_err() {
                return;
            }
        }
        match stream.read(&mut piece) {
            Ok(0) | Err(_) => return,
            Ok(read) => bytes.extend_from_slice(&piece[..read]),
        }
    }
}
