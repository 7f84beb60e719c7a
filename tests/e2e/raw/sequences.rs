//! Runs HTTP/2 frame sequences against the gateway.
//!
//! The victims are a request on a new connection, and one more stream on the case's connection if that stays
//! open. In a flood case, they are served during the flood.

use config::profile::Profile;

use super::http2_client::Http2Client;
use super::message::Message;
use super::sequence::{self, Event, Sequence, Step};
use super::{Client, Harness, foreign};

/// The node's timeouts for these cases.
const TIMEOUTS: &str = "header_timeout: 2s, body_idle_timeout: 2s, idle_timeout: 4s";

/// A node's resource usage.
#[derive(Debug)]
pub struct ResourceUsage {
    pub descriptors: usize,
    pub resident_kib: usize,
}

impl Harness {
    pub fn held(&self) -> ResourceUsage {
        let process = format!("/proc/{}", self.cluster.pid(0));
        ResourceUsage {
            descriptors: std::fs::read_dir(format!("{process}/fd")).expect("it runs").count(),
            resident_kib: self.cluster.memory_kib(0),
        }
    }

    pub fn for_frames(profile: Profile) -> Self {
        Self::with_timeouts(profile, TIMEOUTS)
    }

    /// Runs a sequence, sending `piece` bytes at a time, and returns its mismatches.
    pub fn run_sequence(&mut self, case: &Sequence, piece: usize) -> Vec<String> {
        let (mut wrong, mut victims) = (Vec::new(), Vec::new());
        let to = self.gateway();
        let mut talk = std::thread::scope(|scope| {
            let talk = scope.spawn(|| carry_out(case, to, piece));
            while case.is_flood() && (victims.is_empty() || !talk.is_finished()) {
                victims.push(self.victim(&mut Client::connect(to), &mut wrong));
            }
            talk.join().expect("no panic")
        });

        let mut seen = Vec::new();
        for expected in &case.expected {
            let word = talk.heard.find(expected);
            if word.is_none() {
                wrong.push(format!("none of {:?} in {:?}", expected.words, talk.heard));
            }
            let Some(message) = &expected.message else { continue };
            if expected.is_cut { &mut self.cuts } else { &mut seen }.push(by_http2(message));
            if let Some(Event::Status { status: 200, stream }) = word {
                wrong.extend(foreign(&talk.heard.answers[stream].body, &message.line));
            }
        }

        let is_over = case.half_close || case.ends(&talk);
        if is_over {
            talk.listen(|_| false);
            if !talk.heard.closed {
                wrong.push("the connection stays open".to_owned());
            }
        } else if !case.full {
            victims.push(self.next_stream(&mut talk, case.next_stream(), &mut wrong));
        }
        if !case.is_flood() {
            wrong.extend(talk.heard.unexpected(&case.expected, case.next_stream()));
        }

        victims.push(self.victim(&mut Client::connect(to), &mut wrong));
        seen.extend(victims);
        wrong.extend(self.compare(&seen));
        wrong
    }

    /// Sends a valid request on the case's connection, and returns what the upstream must receive.
    fn next_stream(&mut self, talk: &mut Http2Client, stream: u32, wrong: &mut Vec<String>) -> Message {
        self.victims += 1;
        let path = format!("/victim/{}", self.victims);
        let line = format!("GET {path} HTTP/1.1").into_bytes();
        match talk.ask(stream, &path) {
            Some(answer) if answer.status == 200 => wrong.extend(foreign(&answer.body, &line)),
            answer => {
                let answer = format!("{answer:?}");
                wrong.push(format!("a victim on stream {stream} got {answer}: {:?}", talk.heard));
            }
        }
        by_http2(&Message { line, fields: Vec::new(), body: Vec::new() })
    }
}

/// Adjusts the expected headers for a request that arrived over HTTP/2.
fn by_http2(message: &Message) -> Message {
    let mut message = message.clone();
    message.fields.push(b"via: 2 quorumgate".to_vec());
    message
}

fn carry_out(case: &Sequence, to: std::net::SocketAddr, piece: usize) -> Http2Client {
    let mut talk = if case.bare { Http2Client::bare(to, piece) } else { Http2Client::begun(to, piece) };
    for step in case.steps() {
        match step {
            Step::Send(bytes) => talk.send(&bytes),
            Step::WaitFor(stream) => {
                talk.listen(|heard| heard.answers.get(&stream).is_some_and(|it| it.ended));
            }
        }
    }
    if case.half_close {
        talk.half_close();
    }
    talk.listen(|heard| case.expected.iter().all(|expected| heard.find(expected).is_some()));
    talk
}

impl Sequence {
    /// Whether the event closes the connection.
    fn ends(&self, talk: &Http2Client) -> bool {
        let mut heard = self.expected.iter().filter_map(|expected| talk.heard.find(expected));
        heard.any(|word| matches!(word, Event::GoAway { .. } | Event::Plain { .. } | Event::Close))
    }
}

/// All topics.
pub fn corpus(profile: Profile) -> Vec<Sequence> {
    let topics = [
        ("http2", include_str!("http2.txt")),
        ("http2-fields", include_str!("http2_fields.txt")),
        ("http2-floods", include_str!("http2_floods.txt")),
    ];
    let own = match profile {
        Profile::Strict => ("http2-strict", include_str!("http2_strict.txt")),
        Profile::Transparent => ("http2-transparent", include_str!("http2_transparent.txt")),
    };
    topics.into_iter().chain([own]).flat_map(|(topic, text)| sequence::read(topic, text)).collect()
}

/// Wrong expectations for a plain request and a reset one, each with the mismatch that must be reported.
pub const WRONG: [(&str, &str); 6] = [
    ("< 200 1\n| GET /a HTTP/1.1\n", "a reset of stream 3"),
    ("< 404 1\n< reset 3 PROTOCOL_ERROR\n", "none of"),
    ("< 200 1\n< reset 3 CANCEL\n", "none of"),
    ("< 200 1\n< reset 3 PROTOCOL_ERROR\n", "the upstream saw GET /victim"),
    ("< 200 1\n| GET /b HTTP/1.1\n< reset 3 PROTOCOL_ERROR\n", "was answered with"),
    ("< 200 1\n| GET /a HTTP/1.1\n| x: y\n< reset 3 PROTOCOL_ERROR\n", "and not"),
];

/// The input for [`WRONG`]: a valid request, and one without a method.
pub const OF_WRONG: &str = "== wrong\n# a test of the tests\n\
    ^ HEADERS 1 end_stream end_headers\n% GET /a\n~ 1\n\
    ^ HEADERS 3 end_stream end_headers\n: :scheme http\n: :path /a\n";
