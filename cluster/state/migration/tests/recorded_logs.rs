//! Replays the logs in `tests/data/kept/logs`. Simulated clusters wrote them at protocols 3 to 10, at which
//! no node can run any more, so they cannot be recorded again.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

use super::stored_command;
use crate::command::{Command, Outcome};
use crate::tests::fixture::through_snapshot;
use crate::{PROTOCOL_MAX, PROTOCOL_MIN, State};

/// One line of a log.
struct RecordedEntry {
    index: u64,
    term: u64,
    /// The state's digest after the entry.
    digest: u64,
    /// The [`hash`] of its outcome.
    outcome: u32,
    command: Command,
}

impl RecordedEntry {
    fn parse(line: &str) -> Self {
        let [index, term, digest, outcome, hex] = Vec::from_iter(line.split(' '))[..] else {
            panic!("a line has five fields: {line}");
        };
        let bytes = data_encoding::HEXLOWER.decode(hex.as_bytes()).expect("hexadecimal");

        Self {
            index: index.parse().expect("an index"),
            term: term.parse().expect("a term"),
            digest: u64::from_str_radix(digest, 16).expect("a digest"),
            outcome: u32::from_str_radix(outcome, 16).expect("a hash"),
            command: stored_command::decode(&bytes),
        }
    }
}

/// FNV-1a of the debug output, so it also changes if a variant or a field is renamed.
fn hash(outcome: &Outcome) -> u32 {
    let step = |hash: u32, byte: u8| (hash ^ u32::from(byte)).wrapping_mul(0x0100_0193);
    // The recordings lack this field, and none of their entries begins a handover.
    format!("{outcome:?}").replace(", handover: None", "").bytes().fold(0x811c_9dc5, step)
}

fn logs() -> BTreeSet<PathBuf> {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../tests/data/kept/logs");
    let files = fs::read_dir(folder).expect("a readable folder");
    let paths = files.map(|file| file.expect("a readable entry").path());
    paths.filter(|path| path.extension().is_some_and(|extension| extension == "zst")).collect()
}

fn entries(log: &Path) -> Vec<RecordedEntry> {
    let bytes = zstd::decode_all(fs::File::open(log).expect("a readable file")).expect("a zstd frame");
    String::from_utf8(bytes).expect("UTF-8").lines().map(RecordedEntry::parse).collect()
}

#[test]
pub(super) fn recorded_logs_replay_to_their_digests() {
    let mut protocols = BTreeSet::new();
    for log in logs() {
        let mut state = State::default();
        for entry in entries(&log) {
            let outcome = state.apply(entry.index, entry.term, &entry.command);

            let place = format!("entry {} of {}", entry.index, log.display());
            assert_eq!(state.digest(), entry.digest, "{place}");
            assert_eq!(hash(&outcome), entry.outcome, "{place}: {outcome:?}");
            protocols.insert(state.protocol());
        }
    }

    assert!((3..PROTOCOL_MIN).all(|protocol| protocols.contains(&protocol)), "{protocols:?}");
}

#[test]
fn a_recorded_log_can_be_switched_wherever_it_ends_and_then_survives_a_snapshot() {
    const SWITCHES_PER_LOG: usize = 8;

    for log in logs() {
        let entries = entries(&log);
        let mut state = State::default();
        for part in entries.chunks(entries.len().div_ceil(SWITCHES_PER_LOG)) {
            for entry in part {
                state.apply(entry.index, entry.term, &entry.command);
            }

            let last = part.last().expect("a chunk is not empty");
            let mut switched = state.clone();
            for (index, protocol) in (last.index + 1..).zip(PROTOCOL_MIN..=PROTOCOL_MAX) {
                switched.apply(index, last.term, &Command::SetProtocol(protocol));
                switched.check_all();
                switched = through_snapshot(&switched);
            }
        }
    }
}
