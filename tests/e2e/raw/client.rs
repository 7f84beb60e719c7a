//! An HTTP/1.1 client that sends raw bytes and parses responses.

use std::io::{ErrorKind, Read, Write};
use std::net::{Shutdown, SocketAddr, TcpStream};
use std::time::Duration;

/// Longer than a loaded machine needs for anything here.
const TIMEOUT: Duration = Duration::from_secs(15);

pub struct Client {
    stream: TcpStream,
    got: Vec<u8>,
}

#[derive(Debug)]
pub struct Response {
    pub status: u16,
    pub body: Vec<u8>,
}

impl Client {
    pub fn connect(to: SocketAddr) -> Self {
        let stream = TcpStream::connect(to).expect("the node listens");
        stream.set_read_timeout(Some(TIMEOUT)).expect("it can be set");
        stream.set_nodelay(true).expect("it can be set");
        Self { stream, got: Vec::new() }
    }

    /// Ignores errors, because the node may have rejected the request already.
    pub fn send(&mut self, bytes: &[u8]) {
        let _ = self.stream.write_all(bytes);
    }

    /// Each piece is a segment of its own.
    pub fn send_in_pieces(&mut self, bytes: &[u8], piece: usize) {
        for piece in bytes.chunks(piece) {
            self.send(piece);
        }
    }

    pub fn half_close(&mut self) {
        let _ = self.stream.shutdown(Shutdown::Write);
    }

    /// The next response, or `None` if the connection closed first.
    pub fn answer(&mut self, without_body: bool) -> Option<Response> {
        let end = loop {
            match self.got.windows(4).position(|window| window == b"\r\n\r\n") {
                Some(at) => break at + 4,
                None if self.read() => {}
                None => return None,
            }
        };
        let head = String::from_utf8(self.got.drain(..end).collect()).expect("heads of ours are ASCII");
        let status = head.split(' ').nth(1).and_then(|code| code.parse().ok()).expect("a status");
        let length = head.lines().find_map(|line| line.strip_prefix("content-length: "));
        let length =
            if without_body || status < 200 { 0 } else { length.map_or(0, |it| it.parse().expect("digits")) };
        while self.got.len() < length && self.read() {}
        let body = self.got.drain(..length.min(self.got.len())).collect();
        Some(Response { status, body })
    }

    /// The bytes between the last response and the close, or `None` if the node did not close.
    pub fn rest(&mut self) -> Option<Vec<u8>> {
        let mut piece = [0; 4096];
        loop {
            match read_uninterrupted(&self.stream, &mut piece) {
                Ok(0) => return Some(std::mem::take(&mut self.got)),
                Ok(read) => self.got.extend_from_slice(&piece[..read]),
                Err(error) if matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::TimedOut) => {
                    return None;
                }
                Err(_) => return Some(std::mem::take(&mut self.got)),
            }
        }
    }

    /// Returns whether more bytes arrived.
    fn read(&mut self) -> bool {
        let mut piece = [0; 4096];
        let read = read_uninterrupted(&self.stream, &mut piece).unwrap_or(0);
        self.got.extend_from_slice(&piece[..read]);
        read > 0
    }
}

/// A read with a timeout is interrupted when the process is paused and resumed.
pub fn read_uninterrupted(mut stream: &TcpStream, buffer: &mut [u8]) -> std::io::Result<usize> {
    loop {
        match stream.read(buffer) {
            Err(error) if error.kind() == ErrorKind::Interrupted => {}
            result => return result,
        }
    }
}
