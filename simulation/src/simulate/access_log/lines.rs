//! Reads the entries of one log file, and tells what else it contains.
//!
//! Lines may have a prefix, as those of `journalctl` and `kubectl logs --prefix` do.

use std::fs::File;
use std::io::{self, BufRead, BufReader, Read};
use std::path::Path;

use super::{Entry, LogError, envoy_gateway, haproxy, json, text_formats};
use crate::text;

/// The rest of a longer line is skipped.
const LINE_BYTES_MAX: u64 = 1 << 20;
const FORMATS: &str = "Expected the gateway's own log, the default format of nginx, ingress-nginx, Envoy or \
                       Envoy Gateway, or that of HAProxy's `option httplog`.";
/// What only the line of a TCP route has, in the JSON and in the combined format.
const TCP_MARKS: [&str; 2] = [r#","protocol":"tcp","#, r#"] "TCP "#];
/// Parts of entries with the escaped quotes of a JSON string.
const WRAPPED: [&str; 4] = [r#"\"total_us\""#, r#"\"start_time\""#, r#"] \""#, r#" HTTP/1.1\""#];

/// Calls `each` with every entry of a file, and with its line. `-` is standard input.
pub(super) fn read(
    path: &Path,
    each: &mut dyn FnMut(&Entry, &str) -> Result<(), LogError>,
) -> Result<Lines, LogError> {
    let unreadable = |source| LogError::Io { path: path.to_owned(), source };
    let mut reader = open(path).map_err(unreadable)?;

    let mut lines = Lines::default();
    let mut line = Vec::new();
    for number in 1.. {
        line.clear();
        match reader.by_ref().take(LINE_BYTES_MAX).read_until(b'\n', &mut line) {
            Ok(0) => break,
            Ok(_) => {}
            // A compressed file is cut off.
            Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => {
                return Ok(Lines { is_cut: true, ..lines });
            }
            Err(error) => return Err(unreadable(error)),
        }
        let is_complete = line.ends_with(b"\n") || reader.skip_until(b'\n').map_err(unreadable)? > 0;

        let (line, _) = encoding_rs::UTF_8.decode_with_bom_removal(&line);
        match parse(&line) {
            Some(entry) => {
                lines.entries += 1;
                each(&entry, &line)?;
            }
            None if line.trim().is_empty() => {}
            None if TCP_MARKS.iter().any(|mark| line.contains(mark)) => lines.connections += 1,
            None if !is_complete && lines.entries > 0 => lines.is_cut = true,
            None => lines.skip(number, &line),
        }
    }
    Ok(lines)
}

fn open(path: &Path) -> io::Result<Box<dyn BufRead>> {
    const GZIP: [u8; 2] = [0x1f, 0x8b];

    let mut file = File::open(if path == Path::new("-") { Path::new("/dev/stdin") } else { path })?;
    // A pipe may deliver its first bytes one by one.
    let mut start = Vec::new();
    Read::by_ref(&mut file).take(2).read_to_end(&mut start)?;
    let is_compressed = start == GZIP;

    let reader = BufReader::new(io::Cursor::new(start).chain(file));
    if is_compressed {
        return Ok(Box::new(BufReader::new(flate2::bufread::MultiGzDecoder::new(reader))));
    }
    Ok(Box::new(reader))
}

pub(super) fn parse(line: &str) -> Option<Entry> {
    if has_several_lines(line) {
        return None;
    }
    let parsers = [json::parse, text_formats::parse, envoy_gateway::parse, haproxy::parse];
    parsers.into_iter().find_map(|parse| parse(line))
}

fn has_several_lines(text: &str) -> bool {
    text.trim().contains('\r')
}

/// What a file consists of.
#[derive(Default)]
pub(super) struct Lines {
    entries: u64,
    skipped: usize,
    first_skipped: u64,
    /// The lines of TCP routes.
    connections: usize,
    /// Whether the last line is incomplete.
    is_cut: bool,
    /// A known format that the skipped lines have.
    other_format: Option<&'static str>,
}

impl Lines {
    fn skip(&mut self, number: u64, line: &str) {
        if self.skipped == 0 {
            self.first_skipped = number;
        }
        self.skipped += 1;

        if line.contains('\0') {
            self.other_format =
                Some("It is UTF-16 or binary. Convert it to UTF-8; only gzip is decompressed.");
        } else if has_several_lines(line) {
            self.other_format = Some("Its lines end with CR alone. Convert them to LF.");
        } else if WRAPPED.iter().any(|part| line.contains(part)) {
            self.other_format =
                Some("Its entries are wrapped in other JSON. Unwrap them, for example with `jq -r .log`.");
        }
    }

    /// Notes on the skipped lines. Among several files, one may be empty, as it is after a rotation.
    pub(super) fn describe(&self, path: &Path, may_be_empty: bool) -> Result<Vec<String>, LogError> {
        let no_entries = |why| Err(LogError::NoEntries { path: path.to_owned(), why });
        if self.entries == 0 && self.skipped > 0 {
            return no_entries(self.other_format.unwrap_or(FORMATS));
        }
        if self.entries == 0 && self.connections > 0 && !may_be_empty {
            return no_entries("It has only the connections of TCP routes, which cannot be simulated.");
        }
        if self.entries == 0 && !may_be_empty {
            return no_entries(if self.is_cut { "The file is cut off." } else { "The file is empty." });
        }

        let path = path.display();
        let mut notes = Vec::new();
        if self.skipped > 0 {
            let skipped = text::count(self.skipped, "line");
            notes.push(format!(
                "{path}: skipped {skipped} of other content, from line {} on",
                self.first_skipped
            ));
        }
        if self.connections > 0 {
            notes.push(format!(
                "{path}: skipped {} of TCP routes",
                text::count(self.connections, "connection")
            ));
        }
        if self.is_cut {
            notes.push(format!("{path}: skipped the last line, which is incomplete"));
        }
        Ok(notes)
    }
}
