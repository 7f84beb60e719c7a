//! An HTTP/2 client that sends raw frames and records what it receives.

use std::collections::BTreeMap;
use std::io::{ErrorKind, Write};
use std::net::{Shutdown, SocketAddr, TcpStream};
use std::time::{Duration, Instant};

use super::client::read_uninterrupted;
use super::frames::{self, Frame, Kind, PREFACE};
use super::sequence::{Event, Expected, plain};

/// Longer than a loaded machine needs for anything here.
const TIMEOUT: Duration = Duration::from_secs(20);
/// Long enough for a node that reads slowly.
const WRITE_TIMEOUT: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(50);
const SETTINGS_HEADER_TABLE_SIZE: u16 = 1;

/// What has been received so far.
#[derive(Debug, Default)]
pub struct Received {
    pub answers: BTreeMap<u32, Response>,
    pub resets: Vec<(u32, u32)>,
    pub goaways: Vec<u32>,
    /// An HTTP/1.1 status.
    pub plain: Option<u16>,
    pub closed: bool,
    has_settings: bool,
}

#[derive(Debug, Default)]
pub struct Response {
    pub status: u16,
    pub body: Vec<u8>,
    pub ended: bool,
}

impl Received {
    /// The first of these events that was received.
    pub fn find<'a>(&self, expected: &'a Expected) -> Option<&'a Event> {
        expected.words.iter().find(|word| match word {
            Event::Status { status, stream } => {
                self.answers.get(stream).is_some_and(|it| it.ended && it.status == *status)
            }
            Event::Reset { stream, codes } => {
                self.resets.iter().any(|(of, code)| of == stream && codes.contains(code))
            }
            Event::GoAway { codes } => self.goaways.iter().any(|code| codes.contains(code)),
            Event::Plain { status } => self.plain == Some(*status),
            Event::Close => self.closed,
            Event::Alive => !self.closed,
        })
    }

    /// Unexpected events of the connection, or of streams below `next`.
    pub fn unexpected(&self, expected: &[Expected], next: u32) -> Vec<String> {
        let words: Vec<&Event> = expected.iter().flat_map(|it| &it.words).collect();
        let mut found = Vec::new();

        for (stream, answer) in self.answers.range(..next) {
            let is_of_a_flood =
                answer.status == 200 && answer.body.windows(7).any(|window| window == b" /flood");
            let known = |word: &&Event| match word {
                Event::Status { status, stream: of } => *status == answer.status && of == stream,
                _ => false,
            };
            if !is_of_a_flood && !words.iter().any(known) {
                found.push(format!("{} on stream {stream}: {}", answer.status, answer.body.escape_ascii()));
            }
        }

        for (stream, code) in &self.resets {
            // A server that has responded may reset the rest of the request.
            let is_over = *code == 0 && self.answers.get(stream).is_some_and(|answer| answer.ended);
            let known = |word: &&Event| match word {
                Event::Reset { stream: of, codes } => of == stream && codes.contains(code),
                _ => false,
            };
            if !is_over && !words.iter().any(known) {
                found.push(format!("a reset of stream {stream} with code {code}"));
            }
        }

        for code in &self.goaways {
            let known = |word: &&Event| matches!(word, Event::GoAway { codes } if codes.contains(code));
            if !words.iter().any(known) {
                found.push(format!("GOAWAY with code {code}"));
            }
        }
        found
    }
}

pub struct Http2Client {
    stream: TcpStream,
    /// Bytes per TCP segment.
    piece: usize,
    got: Vec<u8>,
    /// Pending acknowledgements, which cannot be sent in the middle of a frame.
    owed: Vec<u8>,
    pub heard: Received,
}

impl Http2Client {
    /// Connects without sending anything.
    pub fn bare(to: SocketAddr, piece: usize) -> Self {
        let stream = TcpStream::connect(to).expect("the node listens");
        stream.set_read_timeout(Some(POLL_INTERVAL)).expect("it can be set");
        stream.set_write_timeout(Some(WRITE_TIMEOUT)).expect("it can be set");
        stream.set_nodelay(true).expect("it can be set");
        Self { stream, piece, got: Vec::new(), owed: Vec::new(), heard: Received::default() }
    }

    /// Sends the preface, and SETTINGS that disable the dynamic table, so that a status can be decoded
    /// without state.
    pub fn begun(to: SocketAddr, piece: usize) -> Self {
        let mut talk = Self::bare(to, piece);
        let settings = Frame::settings(&[(SETTINGS_HEADER_TABLE_SIZE, 0)]).bytes();
        talk.send(&[PREFACE.as_slice(), &settings].concat());
        talk.listen(|heard| heard.has_settings);
        talk
    }

    /// Reads while it writes, because a node that cannot write stops reading. Ignores a closed connection.
    pub fn send(&mut self, bytes: &[u8]) {
        for piece in bytes.chunks(self.piece) {
            if self.stream.write_all(piece).is_err() {
                return;
            }
            if bytes.len() > piece.len() {
                self.stream.set_nonblocking(true).expect("it can be set");
                while self.read() {}
                self.stream.set_nonblocking(false).expect("it can be set");
                self.write_down();
            }
        }
    }

    pub fn half_close(&mut self) {
        let _ = self.stream.shutdown(Shutdown::Write);
    }

    /// Reads until the condition holds, the connection closes, or the timeout expires.
    pub fn listen(&mut self, enough: impl Fn(&Received) -> bool) {
        let until = Instant::now() + TIMEOUT;
        loop {
            self.write_down();
            // The node may have closed the connection.
            let _ = self.stream.write_all(&std::mem::take(&mut self.owed));
            if enough(&self.heard) || self.heard.closed || Instant::now() >= until {
                return;
            }
            self.read();
        }
    }

    /// Requests a path on a new stream, and waits for the response.
    pub fn ask(&mut self, stream: u32, path: &str) -> Option<&Response> {
        let flags = frames::END_STREAM | frames::END_HEADERS;
        self.send(&Frame::new(Kind::Headers, flags, stream, plain("GET", path.as_bytes())).bytes());
        let is_over = |heard: &Received, stream| {
            heard.answers.get(&stream).is_some_and(|answer: &Response| answer.ended)
        };
        self.listen(|heard| is_over(heard, stream) || heard.resets.iter().any(|(of, _)| *of == stream));
        self.heard.answers.get(&stream)
    }

    /// Returns whether bytes arrived.
    fn read(&mut self) -> bool {
        let mut piece = [0; 16 << 10];
        match read_uninterrupted(&self.stream, &mut piece) {
            Ok(0) => self.heard.closed = true,
            Ok(read) => {
                self.got.extend_from_slice(&piece[..read]);
                return true;
            }
            Err(error) if matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::TimedOut) => {}
            Err(_) => self.heard.closed = true,
        }
        false
    }

    fn write_down(&mut self) {
        if let Some(answer) = self.got.strip_prefix(b"HTTP/1.1 ") {
            let digits = answer.get(..3).and_then(|digits| std::str::from_utf8(digits).ok());
            self.heard.plain = digits.and_then(|digits| digits.parse().ok());
            return;
        }

        let mut used = 0;
        while let Some((frame, length)) = Frame::read(&self.got[used..]) {
            used += length;
            let word = |at: usize| frame.payload.get(at..at + 4).and_then(|it| it.try_into().ok());
            let word = |at| word(at).map_or(u32::MAX, u32::from_be_bytes);
            let ends = frame.flags & frames::END_STREAM != 0;
            match frame.kind {
                Kind::Headers => {
                    let answer = self.heard.answers.entry(frame.stream).or_default();
                    answer.status = frames::status(&frame.payload).unwrap_or_default();
                    answer.ended = ends;
                }
                Kind::Data => {
                    let answer = self.heard.answers.entry(frame.stream).or_default();
                    answer.body.extend_from_slice(&frame.payload);
                    answer.ended = ends;
                }
                Kind::ResetStream => self.heard.resets.push((frame.stream, word(0))),
                Kind::GoAway => self.heard.goaways.push(word(4)),
                Kind::Settings | Kind::Ping if frame.flags & frames::ACK == 0 => {
                    self.heard.has_settings |= frame.kind == Kind::Settings;
                    let payload = if frame.kind == Kind::Ping { frame.payload } else { Vec::new() };
                    self.owed.extend(Frame::new(frame.kind, frames::ACK, 0, payload).bytes());
                }
                _ => {}
            }
        }

        self.got.drain(..used);
    }
}
