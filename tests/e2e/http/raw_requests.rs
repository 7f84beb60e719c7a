//! Request smuggling: ambiguous requests are rejected, and nothing malformed reaches an upstream.

use std::time::{Duration, Instant};

use config::profile::Profile;

use crate::raw::case::Case;
use crate::raw::client::Client;
use crate::raw::http2_client::Http2Client;
use crate::raw::mutation::{Rng, mutated};
use crate::raw::recorder::Event;
use crate::raw::sequence::{self, Sequence};
use crate::raw::sequences;
use crate::raw::{self, Harness};
use crate::support::{self, assert_timing, test_each_profile, wait_until};

test_each_profile!(
    every_raw_request_has_its_expected_outcome_and_affects_no_other,
    the_outcome_is_the_same_byte_by_byte,
    every_frame_sequence_has_its_expected_outcome_and_floods_leak_nothing,
    the_outcome_of_frames_is_the_same_byte_by_byte,
    mutated_requests_reach_the_upstream_only_as_valid_messages_with_one_response_each,
    mutated_frames_reach_the_upstream_only_as_valid_messages,
);

fn every_raw_request_has_its_expected_outcome_and_affects_no_other(profile: Profile) {
    support::retry_on_stall(|| {
        // given a gateway in front of an upstream that records every byte
        let mut bench = Harness::start(profile);
        let corpus = raw::corpus(profile);
        assert!(corpus.len() >= 150, "{} cases", corpus.len());

        // when all are sent, then each has its expected outcome
        expect_all(&mut bench, &corpus, |sent| sent.len().max(1));
    });
}

fn the_outcome_is_the_same_byte_by_byte(profile: Profile) {
    support::retry_on_stall(|| {
        let mut bench = Harness::start(profile);
        let corpus: Vec<Case> =
            raw::corpus(profile).into_iter().filter(|case| !case.depends_on_timing()).collect();
        expect_all(&mut bench, &corpus, |sent| if sent.len() < 2000 { 1 } else { 500 });
    });
}

fn expect_all(bench: &mut Harness, corpus: &[Case], piece: impl Fn(&[u8]) -> usize) {
    assert!(!corpus.is_empty(), "no case was selected");
    let wrong: Vec<Mismatch> = corpus
        .iter()
        .filter_map(|case| check(&case.name, case.depends_on_timing(), || bench.run(case, piece(&case.sent))))
        .collect();
    assert_no_mismatch(&wrong);
}

#[test]
fn a_wrong_expectation_is_reported() {
    // given a plain request
    let mut bench = Harness::start(Profile::Strict);
    let sent = b"POST /a HTTP/1.1\r\nhost: api.example\r\ncontent-length: 5\r\n\r\nhello".to_vec();
    for (expected, complaint) in raw::wrong_expectations() {
        // when something else is expected of it
        let case = Case { name: "wrong".to_owned(), sent: sent.clone(), half_close: false, expected };
        let wrong = bench.run(&case, 1000).join("\n");

        // then the mismatch is reported
        assert!(wrong.contains(complaint), "{complaint:?} is not in {wrong:?}");
    }
}

fn every_frame_sequence_has_its_expected_outcome_and_floods_leak_nothing(profile: Profile) {
    support::retry_on_stall(|| {
        // given a gateway that has served
        let mut bench = Harness::for_frames(profile);
        let (floods, others): (Vec<_>, Vec<_>) =
            sequences::corpus(profile).into_iter().partition(Sequence::is_flood);
        assert!(floods.len() >= 10 && others.len() >= 80, "{} and {}", floods.len(), others.len());

        // when all are sent, then each has its expected outcome
        let mut wrong = wrong_of(&mut bench, &others, A_FRAME);
        // Resource usage is read from /proc. Other systems check only the outcomes.
        let before = if cfg!(target_os = "linux") { Some(bench.held()) } else { None };
        wrong.extend(wrong_of(&mut bench, &floods, A_FRAME));
        assert_no_mismatch(&wrong);

        // and after the floods the node's resource usage is back to its baseline
        let Some(before) = before else { return };
        let after = support::poll(TIMEOUT, || {
            let after = bench.held();
            let is_back = after.descriptors <= before.descriptors + SLACK
                && after.resident_kib <= before.resident_kib + SLACK_KIB;
            if is_back { Ok(after) } else { Err(after) }
        });
        println!("before the floods {before:?}, after them {after:?}");
        assert!(after.is_ok(), "the floods leaked resources");
    });
}

fn the_outcome_of_frames_is_the_same_byte_by_byte(profile: Profile) {
    support::retry_on_stall(|| {
        let mut bench = Harness::for_frames(profile);
        let corpus: Vec<_> =
            sequences::corpus(profile).into_iter().filter(|case| case.bytes().len() < 1000).collect();
        assert!(corpus.len() >= 100, "{}", corpus.len());
        let wrong = wrong_of(&mut bench, &corpus, 1);
        assert_no_mismatch(&wrong);
    });
}

fn wrong_of(bench: &mut Harness, corpus: &[Sequence], piece: usize) -> Vec<Mismatch> {
    corpus
        .iter()
        .filter_map(|case| check(&case.name, case.is_flood(), || bench.run_sequence(case, piece)))
        .collect()
}

/// A case with an unexpected outcome.
struct Mismatch {
    report: String,
    is_timing: bool,
}

/// Runs a case. A stall explains a mismatch only if the case races with the node, or took long enough for a
/// timeout. It can keep a message from the upstream, but cannot add or change one.
fn check(name: &str, is_race: bool, run: impl FnOnce() -> Vec<String>) -> Option<Mismatch> {
    let start = Instant::now();
    let wrong = run();
    if wrong.is_empty() {
        return None;
    }
    assert_no_smuggling(name, &wrong);

    let has = |prefix: &str| wrong.iter().any(|why| why.starts_with(prefix));
    // After a missing message, the later ones are compared with the wrong expectations.
    let has_wrong_message = has("the upstream saw") && !has("the upstream did not see");
    let is_timing = !has_wrong_message && (is_race || start.elapsed() >= NODE_TIMEOUT_MIN);
    Some(Mismatch { report: format!("{name}\n    {}\n", wrong.join("\n    ")), is_timing })
}

/// The first mismatch decides on a retry, because its late messages reach the upstream during later cases.
fn assert_no_mismatch(mismatches: &[Mismatch]) {
    let report: String = mismatches.iter().map(|mismatch| mismatch.report.as_str()).collect();
    assert!(mismatches.first().is_none_or(|mismatch| mismatch.is_timing), "unexpected outcomes:\n{report}");
    assert_timing!(mismatches.is_empty(), "unexpected outcomes:\n{report}");
}

/// Whatever the timing, no upstream receives an invalid message, and no client another's response.
fn assert_no_smuggling(name: &str, wrong: &[String]) {
    let fooled = |why: &String| why.contains("what is no message") || why.contains("was answered with");
    assert!(!wrong.iter().any(fooled), "{name}: {wrong:?}");
}

/// The shortest timeout of the nodes that run the corpus.
const NODE_TIMEOUT_MIN: Duration = Duration::from_secs(2);
/// The largest single write.
const A_FRAME: usize = 16 << 10;
/// Longer than the node keeps any connection without a stream.
const TIMEOUT: Duration = Duration::from_secs(30);
/// Connections to the upstream come and go.
const SLACK: usize = 16;
/// The allocator retains some memory; the largest flood is bigger than this.
const SLACK_KIB: usize = 16 << 10;

#[test]
fn a_wrong_expectation_of_frames_is_reported() {
    // given a stream that gets a response, and one that is reset
    let mut bench = Harness::for_frames(Profile::Strict);
    for (expected, complaint) in sequences::WRONG {
        // when something else is expected of them
        let case = &sequence::read("wrong", &[sequences::OF_WRONG, expected].concat())[0];
        let wrong = bench.run_sequence(case, A_FRAME).join("\n");

        // then the mismatch is reported
        assert!(wrong.contains(complaint), "{complaint:?} is not in {wrong:?}");
    }
}

/// Mutated requests per round. They run concurrently, so that their timeouts overlap.
const DAMAGED: usize = 32;
const ROUNDS: u64 = 60;

fn mutated_requests_reach_the_upstream_only_as_valid_messages_with_one_response_each(profile: Profile) {
    support::retry_on_stall(|| {
        let bench = Harness::impatient(profile);
        let corpus = raw::corpus(profile);
        let good = b"GET /end HTTP/1.1\r\nhost: api.example\r\nconnection: close\r\n\r\n";

        let mut forwarded = 0;
        for round in 0..ROUNDS {
            // given mutated requests of the corpus, each followed by a valid one
            let damaged: Vec<Vec<u8>> = (0..DAMAGED)
                .map(|number| {
                    let mut chance = Rng::new(round * 1000 + number as u64);
                    let (one, other) = (chance.pick(&corpus), chance.pick(&corpus));
                    [mutated(&one.sent, &other.sent, &mut chance).as_slice(), good].concat()
                })
                .collect();

            // when all are sent
            let answers: Vec<usize> = std::thread::scope(|scope| {
                let clients: Vec<_> =
                    damaged.iter().map(|bytes| scope.spawn(|| answers(&bench, bytes))).collect();
                clients.into_iter().map(|client| client.join().expect("no panic")).collect()
            });

            // then the upstream received one valid message per response, and possibly truncated ones
            let events = bench.recorder().take();
            let odd: Vec<_> = events.iter().filter(|event| matches!(event, Event::Odd { .. })).collect();
            assert!(odd.is_empty(), "round {round}: {odd:?}");
            let whole = events.iter().filter(|event| matches!(event, Event::Whole(_))).count();
            let sent = damaged
                .iter()
                .zip(&answers)
                .map(|(bytes, count)| format!("{count} {}\n", bytes.escape_ascii()));
            let (sent, answered) = (sent.collect::<String>(), answers.iter().sum::<usize>());
            assert!(answered <= whole, "round {round}, the upstream saw {events:?} of\n{sent}");
            // A connection that times out loses the response to a forwarded request.
            assert_timing!(answered == whole, "round {round}, the upstream saw {events:?} of\n{sent}");
            forwarded += whole;
        }
        assert!(forwarded > 0, "no request reached the upstream");
    });
}

const ROUNDS_OF_FRAMES: u64 = 15;
/// A stream that no sequence opens.
const BEHIND_ALL: u32 = 1001;

fn mutated_frames_reach_the_upstream_only_as_valid_messages(profile: Profile) {
    let bench = Harness::impatient(profile);
    let corpus: Vec<_> = sequences::corpus(profile).into_iter().filter(|case| !case.is_flood()).collect();

    let mut seen = 0;
    for round in 0..ROUNDS_OF_FRAMES {
        // given mutated sequences of the corpus, each followed by a valid request
        let damaged: Vec<Vec<u8>> = (0..DAMAGED)
            .map(|number| {
                let mut chance = Rng::new(round * 1000 + number as u64);
                let (one, other) = (chance.pick(&corpus), chance.pick(&corpus));
                let damaged = one.damaged(other, &mut chance).bytes();
                if *chance.pick(&[true, true, false]) {
                    damaged
                } else {
                    mutated(&damaged, &other.bytes(), &mut chance)
                }
            })
            .collect();

        // when all are sent at once, until the node closes
        std::thread::scope(|scope| {
            for bytes in &damaged {
                scope.spawn(|| {
                    let mut talk = Http2Client::begun(bench.gateway(), A_FRAME);
                    talk.send(bytes);
                    talk.ask(BEHIND_ALL, "/end");
                    talk.listen(|_| false);
                    assert!(talk.heard.closed, "{}", bytes.escape_ascii());
                });
            }
        });

        // then the upstream received valid messages, and possibly truncated ones
        let events = bench.recorder().take();
        let odd: Vec<_> = events.iter().filter(|event| matches!(event, Event::Odd { .. })).collect();
        assert!(odd.is_empty(), "round {round}: {odd:?}");
        seen += events.len();
    }

    assert!(seen >= 100, "{seen} messages came through");
    println!("{seen} messages came through");

    // and the node is healthy
    let good = b"GET /end HTTP/1.1\r\nhost: api.example\r\nconnection: close\r\n\r\n";
    let count = wait_until("a request beats the head timeout", || {
        Some(answers(&bench, good)).filter(|count| *count > 0)
    });
    assert_eq!(count, 1);
}

/// Counts the upstream responses that one client receives.
fn answers(bench: &Harness, bytes: &[u8]) -> usize {
    let mut client = Client::connect(bench.gateway());
    client.send(bytes);
    let answers = client.rest().expect("the node closes, soon or late");

    // The gateway itself returns 200 to OPTIONS with `Max-Forwards: 0`, but without `Via`.
    let text = String::from_utf8_lossy(&answers);
    text.split("\r\n\r\n").filter(|head| head.contains(" 200 OK\r\n") && head.contains("\r\nvia: ")).count()
}
