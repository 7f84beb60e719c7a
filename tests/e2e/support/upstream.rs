//! A scripted HTTP/1.1 server, which acts as an upstream, an identity provider or a webhook receiver.

use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};

use parking_lot::Mutex;

type Script = dyn Fn(usize, &str) -> Behavior + Send + Sync;
type ResponseWriter = dyn FnOnce(&TcpStream) -> io::Result<()>;

/// How an [`Upstream`] handles a request.
pub enum Behavior {
    /// Responds with this status, which header lines may follow, and this body.
    Respond(&'static str, String),
    /// Writes the response itself. The connection then carries the next request.
    Stream(Box<ResponseWriter>),
    /// Takes over the connection.
    Hijack(Box<dyn FnOnce(TcpStream)>),
    Close,
    /// Never responds, and keeps the connection open.
    Hang,
}

/// Serves each connection on its own thread, and records every request. It listens until
/// [`Upstream::stop`] or the end of the process, so a test may keep only its address.
pub struct Upstream {
    pub address: SocketAddr,
    server: Arc<Server>,
    slow_release: Arc<OnceLock<()>>,
}

struct Server {
    script: Box<Script>,
    reads_bodies: bool,
    requests: Mutex<Vec<String>>,
    is_stopped: AtomicBool,
}

impl Upstream {
    /// `/slow` never responds, and every other path returns 200 with the request head.
    pub fn start() -> Self {
        let slow_release = Arc::<OnceLock<()>>::default();
        let released = slow_release.clone();
        let upstream = Self::scripted(move |_, request| {
            let (head, _) = request.split_once("\r\n\r\n").expect("a head");
            if head.lines().next().is_some_and(|line| line.contains("/slow")) {
                released.wait();
                return Behavior::Close;
            }
            Behavior::Respond("200 OK", format!("{{\"head\":{head:?}}}"))
        });
        Self { slow_release, ..upstream }
    }

    /// Responds to every request with 200 and this body.
    pub fn responding(body: &'static str) -> Self {
        Self::scripted(move |_, _| Behavior::Respond("200 OK", body.to_owned()))
    }

    /// `script` receives each request's number, starting at 0, and its head with a body of `Content-Length`
    /// bytes.
    pub fn scripted(script: impl Fn(usize, &str) -> Behavior + Send + Sync + 'static) -> Self {
        Self::listen(Box::new(script), true)
    }

    /// Responds after the head of a request, and closes the connection without reading the body.
    pub fn responding_early(status: &'static str, body: &'static str) -> Self {
        Self::listen(Box::new(move |_, _| Behavior::Respond(status, body.to_owned())), false)
    }

    fn listen(script: Box<Script>, reads_bodies: bool) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
        let address = listener.local_addr().expect("an address");
        let server = Arc::new(Server {
            script,
            reads_bodies,
            requests: Mutex::default(),
            is_stopped: AtomicBool::new(false),
        });

        let shared = server.clone();
        std::thread::spawn(move || {
            for stream in listener.incoming().flatten() {
                if shared.is_stopped.load(Ordering::SeqCst) {
                    return;
                }
                let server = shared.clone();
                // An error means that the peer has closed the connection.
                std::thread::spawn(move || server.serve(stream).ok());
            }
        });
        Self { address, server, slow_release: Arc::default() }
    }

    /// The requests received, whether or not they got a response.
    pub fn requests(&self) -> Vec<String> {
        self.server.requests.lock().clone()
    }

    /// The number of [`Upstream::requests`].
    pub fn served(&self) -> usize {
        self.server.requests.lock().len()
    }

    /// The number of requests that contain `needle`.
    pub fn count(&self, needle: &str) -> usize {
        self.server.requests.lock().iter().filter(|request| request.contains(needle)).count()
    }

    /// Closes all connections that have requested `/slow` from [`Upstream::start`].
    pub fn release_slow_requests(&self) {
        self.slow_release.get_or_init(|| ());
    }

    pub fn stop(&self) {
        self.server.is_stopped.store(true, Ordering::SeqCst);
        self.release_slow_requests();
        // Wakes the accept loop, which then sees the flag.
        let _ = TcpStream::connect(self.address);
    }
}

impl Server {
    fn serve(&self, stream: TcpStream) -> io::Result<()> {
        let mut reader = BufReader::new(stream);
        while let Some(mut request) = read_head(&mut reader) {
            if self.reads_bodies {
                let mut body = vec![0; content_length(&request)];
                reader.read_exact(&mut body)?;
                request += &String::from_utf8_lossy(&body);
            }

            let number = self.record(&request);
            match (self.script)(number, &request) {
                Behavior::Respond(status, body) => {
                    let response =
                        format!("HTTP/1.1 {status}\r\ncontent-length: {}\r\n\r\n{body}", body.len());
                    reader.get_mut().write_all(response.as_bytes())?;
                }
                Behavior::Stream(write) => write(reader.get_ref())?,
                Behavior::Hijack(take) => {
                    take(reader.into_inner());
                    break;
                }
                Behavior::Close => break,
                Behavior::Hang => {}
            }

            if !self.reads_bodies {
                break;
            }
        }
        Ok(())
    }

    /// Returns the number of the request.
    fn record(&self, request: &str) -> usize {
        let mut requests = self.requests.lock();
        requests.push(request.to_owned());
        requests.len() - 1
    }
}

/// Reads the head of a request or a response. `None`: the connection closed first.
pub fn read_head(mut reader: impl BufRead) -> Option<String> {
    let mut head = Vec::new();
    while !head.ends_with(b"\r\n\r\n") {
        reader.read_until(b'\n', &mut head).ok().filter(|read| *read > 0)?;
    }
    Some(String::from_utf8_lossy(&head).into_owned())
}

fn content_length(head: &str) -> usize {
    let head = head.to_ascii_lowercase();
    head.lines().find_map(|line| line.strip_prefix("content-length: ")?.parse().ok()).unwrap_or(0)
}
