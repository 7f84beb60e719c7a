//! An upstream that records every byte, and responds to each message with its request line.
#![allow(clippy::disallowed_methods)] // A test upstream does not use `World`.

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::sync::{Arc, Condvar, Mutex};
use std::time::Duration;

use super::message::{self, Message, Reading};

/// Longer than a node keeps a stalled message, even on a machine that pauses.
const TIMEOUT: Duration = Duration::from_mins(1);

/// What happened, in order.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Event {
    /// A message, complete.
    Whole(Message),
    /// A connection closed in the middle of a message.
    Cut(Option<Message>),
    /// Bytes that are not a valid message.
    Odd { why: &'static str, bytes: Vec<u8> },
}

#[derive(Default)]
struct Recording {
    events: Vec<Event>,
    /// Connections in the middle of a message.
    unfinished: usize,
}

#[derive(Clone, Default)]
pub struct Recorder(Arc<(Mutex<Recording>, Condvar)>);

impl Recorder {
    /// Listens until the process exits.
    pub fn start() -> (Self, SocketAddr) {
        let recorder = Self::default();
        let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
        let address = listener.local_addr().expect("it is bound");
        let book = recorder.clone();
        std::thread::spawn(move || {
            for stream in listener.incoming().flatten() {
                let book = book.clone();
                std::thread::spawn(move || book.serve(stream));
            }
        });
        (recorder, address)
    }

    /// Waits until no message is in progress, and returns the events since the last call.
    pub fn take(&self) -> Vec<Event> {
        let (book, changed) = &*self.0;
        let book = book.lock().expect("no panic");
        let (mut book, _) =
            changed.wait_timeout_while(book, TIMEOUT, |book| book.unfinished > 0).expect("no panic");
        assert_eq!(book.unfinished, 0, "a message at the upstream never ends");
        std::mem::take(&mut book.events)
    }

    fn write(&self, change: impl FnOnce(&mut Recording)) {
        change(&mut self.0.0.lock().expect("no panic"));
        self.0.1.notify_all();
    }

    fn serve(&self, mut stream: TcpStream) {
        let mut bytes = Vec::new();
        let mut piece = [0; 16 << 10];
        loop {
            let read = stream.read(&mut piece).unwrap_or(0);
            if read == 0 {
                break;
            }

            let began = bytes.is_empty();
            bytes.extend_from_slice(&piece[..read]);
            if began {
                self.write(|book| book.unfinished += 1);
            }

            while !bytes.is_empty() {
                match message::read(&bytes) {
                    Reading::Part(_) => break,
                    Reading::Whole(message, used) => {
                        bytes.drain(..used);
                        let answer = answer(&message);
                        let rest = bytes.is_empty();
                        self.write(|book| {
                            book.events.push(Event::Whole(message));
                            book.unfinished -= usize::from(rest);
                        });
                        if stream.write_all(&answer).is_err() {
                            break;
                        }
                    }
                    Reading::Odd(why) => {
                        return self.write(|book| {
                            book.events.push(Event::Odd { why, bytes });
                            book.unfinished -= 1;
                        });
                    }
                }
            }
        }

        if !bytes.is_empty() {
            let Reading::Part(part) = message::read(&bytes) else { unreachable!("else it was taken") };
            self.write(|book| {
                book.events.push(Event::Cut(part));
                book.unfinished -= 1;
            });
        }
    }
}

/// A response that identifies its request.
fn answer(message: &Message) -> Vec<u8> {
    let seen = [b"seen ", message.line.as_slice()].concat();
    let head = format!("HTTP/1.1 200 OK\r\ncontent-length: {}\r\n\r\n", seen.len());
    let body = if message.line.starts_with(b"HEAD ") { &[][..] } else { &seen };
    [head.as_bytes(), body].concat()
}
