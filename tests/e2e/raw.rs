//! Request smuggling tests: raw bytes against a real gateway, compared with what its upstream received.
//!
//! Each case is followed by victim requests: one on a new connection, and one on the case's connection if
//! that stays open. Both must get their own responses, and the upstream must have received only what the case
//! lists, and the victims.

pub mod case;
pub mod client;
pub mod frames;
pub mod http2_client;
pub mod message;
pub mod mutation;
pub mod recorder;
pub mod sequence;
pub mod sequences;

use std::net::SocketAddr;

use case::{Case, Expected};
use client::Client;
use config::profile::Profile;
use message::Message;
use recorder::{Event, Recorder};

use crate::support::Cluster;

/// One gateway with one worker and a catch-all route to the recorder.
pub struct Harness {
    cluster: Cluster,
    recorder: Recorder,
    upstream: SocketAddr,
    profile: Profile,
    victims: usize,
    /// Messages of which at most a prefix may reach the upstream, at any later time.
    cuts: Vec<Message>,
}

/// Headers that the gateway adds to every request, unless a case overrides them.
const ALWAYS: [&str; 4] = [
    "x-forwarded-for: 127.0.0.1",
    "x-forwarded-host: api.example",
    "x-forwarded-proto: http",
    "via: 1.1 quorumgate",
];
const REQUEST_ID: &[u8] = b"x-request-id: ";

impl Harness {
    pub fn start(profile: Profile) -> Self {
        Self::with_timeouts(profile, "header_timeout: 3s, body_idle_timeout: 3s")
    }

    /// With very short timeouts.
    pub fn impatient(profile: Profile) -> Self {
        Self::with_timeouts(profile, "header_timeout: 1s, body_idle_timeout: 1s, idle_timeout: 1s")
    }

    fn with_timeouts(profile: Profile, timeouts: &str) -> Self {
        let (recorder, upstream) = Recorder::start();
        let keys = match profile {
            Profile::Strict => "",
            Profile::Transparent => ", profile: transparent, body_bytes_max: 64KiB",
        };
        let gateway = format!(
            "upstreams:\n  recorder: {{endpoints: [\"http://{upstream}\"]}}\n\
             routes:\n  - {{name: raw, match: {{path: /}}, upstream: recorder, access: public{keys}}}\n"
        );
        let settings = format!(
            "limits: {{header_bytes_max: 8KiB, headers_max: 50, body_bytes_max: 64KiB, {timeouts}}}
"
        );
        let cluster = Cluster::start_with(1, &gateway, &settings);
        Self { cluster, recorder, upstream, profile, victims: 0, cuts: Vec::new() }
    }

    pub fn gateway(&self) -> SocketAddr {
        self.cluster.nodes[0].http
    }

    pub fn recorder(&self) -> &Recorder {
        &self.recorder
    }

    /// Runs a case, sending `piece` bytes at a time, and returns its mismatches.
    pub fn run(&mut self, case: &Case, piece: usize) -> Vec<String> {
        let mut wrong = Vec::new();
        let mut seen = Vec::new();
        let mut client = Client::connect(self.gateway());
        client.send_in_pieces(&case.sent, piece);
        if case.half_close {
            client.half_close();
        }

        for (number, expected) in case.expected.iter().enumerate() {
            let answer = expected.status.and_then(|_| client.answer(expected.without_body));
            let status = answer.as_ref().map(|answer| answer.status);
            if status != expected.status && !(expected.may_lack && status.is_none()) {
                wrong.push(format!("answer {number} is {status:?}, not {:?}: {answer:?}", expected.status));
            }
            if let Some(message) = &expected.message {
                if expected.is_cut { &mut self.cuts } else { &mut seen }.push(message.clone());
                if let Some(answer) = answer.filter(|answer| answer.status == 200 && !expected.without_body) {
                    wrong.extend(foreign(&answer.body, &message.line));
                }
            }
        }

        let closes = case.expected.last().is_some_and(|last| last.closes);
        let mut victims = Vec::new();
        if closes {
            match client.rest() {
                Some(rest) if rest.is_empty() => {}
                Some(rest) => wrong.push(format!("more came: {}", rest.escape_ascii())),
                None => wrong.push("the connection stays open".to_owned()),
            }
        } else {
            victims.push(self.victim(&mut client, &mut wrong));
        }

        victims.push(self.victim(&mut Client::connect(self.gateway()), &mut wrong));
        seen.extend(victims);
        wrong.extend(self.compare(&seen));
        wrong
    }

    /// Sends a valid request, and returns what the upstream must receive.
    fn victim(&mut self, client: &mut Client, wrong: &mut Vec<String>) -> Message {
        self.victims += 1;
        let line = format!("GET /victim/{} HTTP/1.1", self.victims).into_bytes();
        client.send(&[line.as_slice(), b"\r\nhost: api.example\r\n\r\n"].concat());
        match client.answer(false) {
            Some(answer) if answer.status == 200 => wrong.extend(foreign(&answer.body, &line)),
            answer => wrong.push(format!("a victim got {answer:?}")),
        }
        Message { line, fields: Vec::new(), body: Vec::new() }
    }

    /// Compares what the upstream received with what was expected.
    fn compare(&self, wanted: &[Message]) -> Vec<String> {
        let mut wrong = Vec::new();
        let mut whole = wanted.iter();

        for event in self.recorder.take() {
            match event {
                Event::Whole(found) | Event::Cut(Some(found)) if is_of_a_flood(&found) => {}
                Event::Whole(found) => match whole.next() {
                    Some(wanted) => wrong.extend(self.differ(&found, wanted, false)),
                    None => wrong.push(format!("the upstream saw {}", show(&found))),
                },
                Event::Cut(Some(found)) => {
                    // Cases share their request lines, and an earlier truncated one may only arrive now.
                    let is_of = |cut: &Message| self.differ(&found, cut, true).is_empty();
                    if !self.cuts.iter().any(is_of) {
                        wrong.push(format!("the upstream saw the beginning of {}", show(&found)));
                    }
                }
                Event::Cut(None) => wrong.push("the upstream saw a part of a head".to_owned()),
                Event::Odd { why, bytes } => {
                    wrong.push(format!(
                        "the upstream saw what is no message, {why}: {}",
                        bytes.escape_ascii()
                    ));
                }
            }
        }

        wrong.extend(whole.map(|wanted| format!("the upstream did not see {}", show(wanted))));
        wrong
    }

    /// How a message differs from the expected one, ignoring the order of headers with different names.
    fn differ(&self, found: &Message, wanted: &Message, is_cut: bool) -> Vec<String> {
        let mut wanted = wanted.clone();
        let port = self.cluster.nodes[0].http.port();
        let requested_host = wanted.fields.iter().find_map(|field| field.strip_prefix(b"x-forwarded-host: "));
        let host = match self.profile {
            Profile::Strict => self.upstream.to_string(),
            Profile::Transparent => {
                String::from_utf8_lossy(requested_host.unwrap_or(b"api.example")).into_owned()
            }
        };
        let here = [format!("host: {host}"), format!("x-forwarded-port: {port}")];
        for field in ALWAYS.iter().map(|field| (*field).to_owned()).chain(here) {
            let name = &field[..=field.find(':').expect("a field")];
            if !wanted.fields.iter().any(|output| output.starts_with(name.as_bytes())) {
                wanted.fields.push(field.into_bytes());
            }
        }

        let mut found = found.clone();
        let fields = found.fields.len();
        found.fields.retain(|field| {
            let id = field.strip_prefix(REQUEST_ID).unwrap_or_default();
            id.len() != 32 || !id.iter().all(|b| matches!(b, b'0'..=b'9' | b'a'..=b'f'))
        });
        if fields != found.fields.len() + 1 {
            return vec![format!("not one request id in {}", show(&found))];
        }

        // Stable: those of one name keep their order.
        for message in [&mut wanted, &mut found] {
            message.fields.sort_by(|a, b| name(a).cmp(name(b)));
        }
        if is_cut && wanted.body.starts_with(&found.body) {
            found.body.clone_from(&wanted.body);
        }

        if found == wanted {
            return Vec::new();
        }
        vec![format!("the upstream saw\n      {}\n    and not\n      {}", show(&found), show(&wanted))]
    }
}

/// Flood requests may arrive any number of times.
fn is_of_a_flood(message: &Message) -> bool {
    message.line.windows(7).any(|window| window == b" /flood")
}

fn name(field: &[u8]) -> &[u8] {
    field.split(|b| *b == b':').next().unwrap_or_default()
}

/// The error for a response that belongs to another request.
fn foreign(body: &[u8], line: &[u8]) -> Option<String> {
    let own = [b"seen ", line].concat();
    (body != own).then(|| format!("{} was answered with {}", line.escape_ascii(), body.escape_ascii()))
}

fn show(message: &Message) -> String {
    let Message { line, fields, body } = message;
    let fields: Vec<String> = fields.iter().map(|field| field.escape_ascii().to_string()).collect();
    format!("{} | {} | {}", line.escape_ascii(), fields.join(" | "), body.escape_ascii())
}

/// All topics.
pub fn corpus(profile: Profile) -> Vec<Case> {
    let topics = [
        ("codings", include_str!("raw/codings.txt")),
        ("lengths", include_str!("raw/lengths.txt")),
        ("chunks", include_str!("raw/chunks.txt")),
        ("lines", include_str!("raw/lines.txt")),
        ("hosts", include_str!("raw/hosts.txt")),
        ("targets", include_str!("raw/targets.txt")),
        ("methods", include_str!("raw/methods.txt")),
        ("pipelines", include_str!("raw/pipelines.txt")),
        ("fields", include_str!("raw/fields.txt")),
    ];
    let own = match profile {
        Profile::Strict => ("strict", include_str!("raw/strict.txt")),
        Profile::Transparent => ("transparent", include_str!("raw/transparent.txt")),
    };
    topics.into_iter().chain([own]).flat_map(|(topic, text)| case::read(topic, text)).collect()
}

/// Self-test of the harness: wrong expectations for a plain request, each with the mismatch that it must
/// report.
pub fn wrong_expectations() -> [(Vec<Expected>, &'static str); 6] {
    let message = |line: &str, body: &str| {
        let fields = if body.is_empty() { Vec::new() } else { vec![b"content-length: 5".to_vec()] };
        Some(Message { line: line.into(), fields, body: body.into() })
    };
    let answer = |status: u16, closes: bool, message: Option<Message>| {
        vec![Expected {
            status: Some(status),
            closes,
            without_body: false,
            is_cut: false,
            may_lack: false,
            message,
        }]
    };

    let right = "POST /a HTTP/1.1";
    [
        (answer(400, false, message(right, "hello")), "answer 0 is Some(200), not Some(400)"),
        (answer(200, true, message(right, "hello")), "stays open"),
        (answer(200, false, None), "the upstream saw"),
        (answer(200, false, message(right, "hellO")), "and not"),
        (answer(200, false, message("POST /b HTTP/1.1", "hello")), "was answered with"),
        (answer(200, false, message(right, "")), "and not"),
    ]
}
