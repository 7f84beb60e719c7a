//! A programmable mock service.

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

/// Runs until the process exits.
pub struct Service {
    pub address: SocketAddr,
    requests: Arc<AtomicUsize>,
}

/// How the service handles a request.
pub enum Behavior {
    /// Responds with this status and body.
    Respond(&'static str, String),
    Close,
    Hang,
}

impl Service {
    /// `handler` receives the number and the text of each request.
    pub fn start(handler: impl Fn(usize, &str) -> Behavior + Send + Sync + 'static) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
        let address = listener.local_addr().expect("an address");
        let requests = Arc::<AtomicUsize>::default();
        let (count, handler) = (requests.clone(), Arc::new(handler));
        std::thread::spawn(move || {
            for stream in listener.incoming().flatten() {
                let (count, handler) = (count.clone(), handler.clone());
                std::thread::spawn(move || serve(stream, &count, &*handler));
            }
        });
        Self { address, requests }
    }

    /// The number of requests received.
    pub fn requests(&self) -> usize {
        self.requests.load(Ordering::SeqCst)
    }
}

fn serve(mut stream: TcpStream, count: &AtomicUsize, handler: &dyn Fn(usize, &str) -> Behavior) {
    // The loop stops when the gateway closes the connection.
    while let Some(request) = read(&mut stream) {
        let response = match handler(count.fetch_add(1, Ordering::SeqCst), &request) {
            Behavior::Respond(status, body) => {
                format!("HTTP/1.1 {status}\r\ncontent-length: {}\r\n\r\n{body}", body.len())
            }
            Behavior::Close => return,
            Behavior::Hang => continue,
        };
        if stream.write_all(response.as_bytes()).is_err() {
            return;
        }
    }
}

/// Reads a request head, and a body of `Content-Length` bytes.
fn read(stream: &mut TcpStream) -> Option<String> {
    let (mut text, mut byte) = (Vec::new(), [0]);
    while !text.ends_with(b"\r\n\r\n") {
        stream.read_exact(&mut byte).ok()?;
        text.push(byte[0]);
    }
    let head = String::from_utf8_lossy(&text).to_ascii_lowercase();
    let length = head.lines().find_map(|line| line.strip_prefix("content-length: ")?.parse().ok());
    let mut body = vec![0; length.unwrap_or(0)];
    stream.read_exact(&mut body).ok()?;
    text.extend(body);
    Some(String::from_utf8_lossy(&text).into_owned())
}
