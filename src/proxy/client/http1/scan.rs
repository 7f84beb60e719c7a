//! Parses the same bytes as hyper, to find requests that hyper accepts but another parser could read
//! differently (RFC 9112). This prevents request smuggling. Pure.
//!
//! hyper itself rejects bare CR, control characters, folded headers, a space before a colon, versions other
//! than 1.0 and 1.1, and heads and trailers that are too large. This checks only the rest, so it costs one
//! search per line end and the parsing of body lengths.

use std::ops::Range;

use message::received::plain_length;

/// Where the bytes become ambiguous, and why.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Ambiguity {
    /// How many of the bytes may be passed on. They do not complete the ambiguous line.
    pub(crate) unambiguous_bytes: usize,
    /// For the log.
    pub(crate) why: &'static str,
}

/// No legitimate sender writes chunk extensions this long.
const CHUNK_LINE_BYTES_MAX: usize = 1024;
/// The hexadecimal digits of a `u64`.
const CHUNK_DIGITS_MAX: usize = 16;

/// The bytes of a target that are neither rejected nor percent-encoded.
const IS_USUAL_IN_TARGET: [bool; 256] = {
    let mut table = [false; 256];
    let mut byte: u8 = 0;
    while byte < 128 {
        table[byte as usize] = byte.is_ascii_graphic() && !matches!(byte, b'#' | b'"' | b'<' | b'>');
        byte += 1;
    }
    table
};

/// Not allowed in trailers: they would change the meaning of the head if merged into it (RFC 9110 section
/// 6.5.1).
const FORBIDDEN_TRAILERS: [&str; 16] = [
    "authorization",
    "connection",
    "content-encoding",
    "content-length",
    "content-range",
    "content-type",
    "cookie",
    "expect",
    "host",
    "keep-alive",
    "proxy-authorization",
    "te",
    "trailer",
    "transfer-encoding",
    "upgrade",
    "x-request-id",
];

/// What the next byte is part of.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    /// The request line, or the one empty line that is allowed before it.
    Start { after_empty_line: bool },
    /// Headers.
    Fields(Framing),
    /// The remaining bytes of a body or a chunk.
    Data { left: u64, then: After },
    /// The line with a chunk's size.
    ChunkSize,
    /// The line end after a chunk's data.
    ChunkEnd,
    /// Headers after the last chunk.
    Trailers,
    /// The head is too large. hyper rejects it.
    HeadTooLarge,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum After {
    Request,
    ChunkEnd,
}

/// What the headers so far declare about the body's length.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Framing {
    length: Option<u64>,
    is_chunked: bool,
}

/// Follows one connection from its first byte.
#[derive(Debug)]
pub(crate) struct Scan {
    state: State,
    /// The beginning of an incomplete line, at most `head_bytes_max` long.
    line: Vec<u8>,
    /// The size of the current head or trailers.
    section_bytes: usize,
    head_bytes_max: usize,
    /// See [`Self::take_unencoded`].
    unencoded: Vec<usize>,
    progress: Progress,
}

/// How much of the requests has been received.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Progress {
    /// Number of complete requests.
    pub(crate) complete: usize,
    /// Number of reads that the last request's body came in. hyper passes each on separately.
    pub(crate) pieces: usize,
}

impl Scan {
    /// - `head_bytes_max`: hyper rejects larger heads.
    pub(crate) fn new(head_bytes_max: usize) -> Self {
        let state = State::Start { after_empty_line: false };
        Self {
            state,
            line: Vec::new(),
            section_bytes: 0,
            head_bytes_max,
            unencoded: Vec::new(),
            progress: Progress::default(),
        }
    }

    pub(crate) fn is_between_requests(&self) -> bool {
        matches!(self.state, State::Start { .. }) && self.line.is_empty()
    }

    pub(crate) fn progress(&self) -> Progress {
        self.progress
    }

    /// Positions of `"`, `<`, `>` and non-ASCII bytes in the query of a target, within the most recent bytes.
    /// They are unambiguous but must be percent-encoded (RFC 3986 section 3.4), which some clients do not do.
    pub(crate) fn take_unencoded(&mut self) -> Vec<usize> {
        std::mem::take(&mut self.unencoded)
    }

    /// Checks the next bytes.
    ///
    /// # Errors
    /// [`Ambiguity`]. Do not call this again after an error.
    pub(crate) fn feed(&mut self, bytes: &[u8]) -> Result<(), Ambiguity> {
        let mut at = 0;
        while at < bytes.len() {
            let rest = &bytes[at..];
            at += match self.state {
                State::HeadTooLarge => return Ok(()),
                State::Data { left, then } => self.skip_data(rest.len(), left, then),
                _ => self.scan_line(at, rest).map_err(|Ambiguity { unambiguous_bytes, why }| Ambiguity {
                    unambiguous_bytes: at + unambiguous_bytes,
                    why,
                })?,
            };
        }
        Ok(())
    }

    /// Skips body data. Returns how many bytes were skipped.
    fn skip_data(&mut self, available: usize, left: u64, then: After) -> usize {
        self.progress.pieces += 1;
        let passed = usize::try_from(left).unwrap_or(usize::MAX).min(available);
        self.state = match (left - passed as u64, then) {
            (0, After::Request) => {
                self.progress.complete += 1;
                State::Start { after_empty_line: false }
            }
            (0, After::ChunkEnd) => State::ChunkEnd,
            (left, then) => State::Data { left, then },
        };
        passed
    }

    /// Checks a line, or stores its beginning. Returns how many bytes were used.
    ///
    /// - `at`: the position of `rest` in the most recent bytes.
    fn scan_line(&mut self, at: usize, rest: &[u8]) -> Result<usize, Ambiguity> {
        let end = memchr::memchr(b'\n', rest);
        let count = end.map_or(rest.len(), |end| end + 1);
        let was_start = matches!(self.state, State::Start { .. });
        let is_usual_start = was_start && self.line.is_empty() && is_usual_request_line(&rest[..count]);

        // hyper rejects these characters and invalid UTF-8 in a query, so note where `Strict` must
        // percent-encode them.
        if was_start
            && !is_usual_start
            && (memchr::memchr3(b'"', b'<', b'>', &rest[..count]).is_some() || !rest[..count].is_ascii())
        {
            self.record_unencoded(at, &rest[..count]);
        }

        self.section_bytes += count;
        if self.section_bytes > self.bytes_max() {
            return match self.state {
                State::Start { .. } | State::Fields(_) => {
                    // No error here, because hyper rejects such a head itself.
                    self.state = State::HeadTooLarge;
                    Ok(count)
                }
                _ => Err(Ambiguity {
                    unambiguous_bytes: 0,
                    why: "a chunk's line or the trailers are too long",
                }),
            };
        }

        let Some(end) = end else {
            self.line.extend_from_slice(rest);
            return Ok(count);
        };

        // The line is complete. It is copied only if it began in an earlier read.
        let ambiguity = |why| Ambiguity { unambiguous_bytes: end, why };
        if is_usual_start {
            self.state = State::Fields(Framing::default());
        } else if self.line.is_empty() {
            self.state = self.state_after(&rest[..count]).map_err(ambiguity)?;
        } else {
            let mut line = std::mem::take(&mut self.line);
            line.extend_from_slice(&rest[..count]);
            self.state = self.state_after(&line).map_err(ambiguity)?;
            line.clear();
            self.line = line;
        }

        match self.state {
            State::Start { .. } if !was_start => self.progress.complete += 1,
            State::Fields(_) if was_start => self.progress.pieces = 0,
            _ => {}
        }

        // The size limit covers a whole head or all trailers, but each line of a chunk separately.
        let section_continues = matches!(
            self.state,
            State::Fields(_) | State::Trailers | State::Start { after_empty_line: true }
        );
        if !section_continues {
            self.section_bytes = 0;
        }
        Ok(count)
    }

    /// Records positions for [`Self::take_unencoded`] in a `part` of the request line that begins at `at`.
    fn record_unencoded(&mut self, at: usize, part: &[u8]) {
        let query = query_in(&self.line, part);
        let offsets = query.filter(|offset| matches!(part[*offset], b'"' | b'<' | b'>' | 0x80..));
        self.unencoded.extend(offsets.map(|offset| at + offset));
    }

    fn bytes_max(&self) -> usize {
        match self.state {
            State::ChunkSize | State::ChunkEnd => CHUNK_LINE_BYTES_MAX,
            _ => self.head_bytes_max,
        }
    }

    /// What follows a complete line.
    fn state_after(&self, line: &[u8]) -> Result<State, &'static str> {
        let line = line.strip_suffix(b"\r\n").ok_or("a line does not end in CR LF")?;
        match self.state {
            State::Start { after_empty_line: true } if line.is_empty() => {
                Err("more than one empty line before a request")
            }
            State::Start { .. } if line.is_empty() => Ok(State::Start { after_empty_line: true }),
            State::Start { .. } => check_request_line(line).map(|()| State::Fields(Framing::default())),
            State::Fields(framing) if line.is_empty() => framing.body(),
            State::Fields(framing) => framing.with(line).map(State::Fields),
            State::ChunkSize => Ok(match chunk_size(line)? {
                0 => State::Trailers,
                left => State::Data { left, then: After::ChunkEnd },
            }),
            State::ChunkEnd if line.is_empty() => Ok(State::ChunkSize),
            State::ChunkEnd => Err("a chunk is longer than its size"),
            State::Trailers if line.is_empty() => Ok(State::Start { after_empty_line: false }),
            State::Trailers => check_trailer(line).map(|()| State::Trailers),
            State::Data { .. } | State::HeadTooLarge => Ok(self.state),
        }
    }
}

impl Framing {
    /// Adds one header. An invalid one is left for hyper to reject.
    fn with(mut self, line: &[u8]) -> Result<Self, &'static str> {
        if let Some(value) = value_after(b"content-length:", line) {
            if self.length.is_some() {
                return Err("more than one Content-Length");
            }
            self.length = Some(plain_length(value).ok_or("the Content-Length is not a plain number")?);
        } else if let Some(value) = value_after(b"transfer-encoding:", line) {
            if self.is_chunked {
                return Err("more than one Transfer-Encoding");
            }
            check_codings(value)?;
            self.is_chunked = true;
        }
        Ok(self)
    }

    /// What follows the head.
    fn body(self) -> Result<State, &'static str> {
        match self {
            Self { length: Some(_), is_chunked: true } => {
                Err("the request has both Content-Length and Transfer-Encoding")
            }
            Self { is_chunked: true, .. } => Ok(State::ChunkSize),
            Self { length: None | Some(0), .. } => Ok(State::Start { after_empty_line: false }),
            Self { length: Some(left), .. } => Ok(State::Data { left, then: After::Request }),
        }
    }
}

/// The value of a header line that begins with this name and colon.
#[inline]
fn value_after<'l>(name: &[u8], line: &'l [u8]) -> Option<&'l [u8]> {
    let (start, value) = line.split_at_checked(name.len())?;
    (start.ends_with(b":") && start.eq_ignore_ascii_case(name)).then(|| trim(value))
}

/// Which bytes of `more` are part of the target's query.
///
/// - `line`: the request line before `more`.
fn query_in(line: &[u8], more: &[u8]) -> Range<usize> {
    let total_bytes = line.len() + more.len();
    let find = |expected: u8, from: usize| {
        let mut bytes = line.iter().chain(more).skip(from);
        bytes.position(|b| *b == expected).map_or(total_bytes, |at| from + at)
    };

    // Positions in the whole line, `METHOD /path?query VERSION`.
    let target_start = find(b' ', 0) + 1;
    let target_end = find(b' ', target_start);
    let query_start = (find(b'?', target_start) + 1).min(target_end);

    query_start.saturating_sub(line.len())..target_end.saturating_sub(line.len())
}

/// Whether `line` is a complete request line that passes [`check_request_line`] and needs no
/// percent-encoding. One pass decides both for almost every request.
fn is_usual_request_line(line: &[u8]) -> bool {
    let Some(line) = line.strip_suffix(b" HTTP/1.1\r\n") else { return false };
    let Some(space) = line.iter().position(|b| *b == b' ') else { return false };
    line[space + 1..].iter().all(|b| IS_USUAL_IN_TARGET[usize::from(*b)])
}

/// Rejects fragments, which hyper would drop, and bytes that must be percent-encoded, which hyper would pass
/// on.
///
/// Also rejects a line without a version. An HTTP/0.9 client sends nothing after it, and hyper parses a head
/// that arrives in several reads only once it is complete.
fn check_request_line(line: &[u8]) -> Result<(), &'static str> {
    let mut parts = line.splitn(3, |b| *b == b' ').skip(1);
    let (Some(target), Some(_version)) = (parts.next(), parts.next()) else {
        return Err("the request line has no HTTP version");
    };

    let is_plain = |b: &u8| b.is_ascii_graphic() && *b != b'#';
    let Some(first_other) = target.iter().position(|b| !is_plain(b)) else { return Ok(()) };

    // `Strict` encodes the non-ASCII bytes of a query.
    let (before, rest) = target.split_at(first_other);
    if before.contains(&b'?') && rest.iter().all(|b| is_plain(b) || !b.is_ascii()) {
        Ok(())
    } else {
        Err("the target contains a fragment or a byte that must be percent-encoded")
    }
}

/// `chunked` must be applied once, and last. Other codings are checked later.
fn check_codings(value: &[u8]) -> Result<(), &'static str> {
    let mut codings = value.split(|b| *b == b',').rev().map(trim);
    let is_chunked = |coding: &[u8]| coding.eq_ignore_ascii_case(b"chunked");
    if !codings.next().is_some_and(is_chunked) {
        return Err("the last transfer coding is not chunked");
    }
    if codings.any(|coding| coding.is_empty() || is_chunked(coding)) {
        return Err("chunked is not applied exactly once");
    }
    Ok(())
}

/// Parses a chunk size. Extensions must follow the grammar of RFC 9112 section 7.1.1, and are ignored.
fn chunk_size(line: &[u8]) -> Result<u64, &'static str> {
    const NOT_A_NUMBER: &str = "a chunk's size is not a number";

    let digit_count = line.iter().take_while(|b| b.is_ascii_hexdigit()).count();
    if !(1..=CHUNK_DIGITS_MAX).contains(&digit_count) {
        return Err(NOT_A_NUMBER);
    }
    let (digits, mut rest) = line.split_at(digit_count);
    let digits = std::str::from_utf8(digits).map_err(|_| NOT_A_NUMBER)?;
    let size = u64::from_str_radix(digits, 16).map_err(|_| NOT_A_NUMBER)?;

    while !rest.is_empty() {
        rest = after_extension(rest).ok_or("a chunk's extension is malformed")?;
    }
    Ok(size)
}

/// The bytes after one chunk extension: `;name`, `;name=token` or `;name="quoted"`. `None`: it is malformed.
fn after_extension(text: &[u8]) -> Option<&[u8]> {
    let extension = trim_start(text).strip_prefix(b";")?;
    let rest = after_token(trim_start(extension))?;

    match trim_start(rest).strip_prefix(b"=").map(trim_start) {
        None => Some(rest),
        Some([b'"', quoted @ ..]) => after_quoted(quoted),
        Some(value) => after_token(value),
    }
}

fn after_token(text: &[u8]) -> Option<&[u8]> {
    let length = text.iter().take_while(|b| is_token(**b)).count();
    (length > 0).then(|| &text[length..])
}

fn after_quoted(mut text: &[u8]) -> Option<&[u8]> {
    loop {
        text = match text {
            [b'"', rest @ ..] => return Some(rest),
            [b'\\', b, rest @ ..] | [b, rest @ ..] if is_text(*b) => rest,
            _ => return None,
        };
    }
}

fn check_trailer(line: &[u8]) -> Result<(), &'static str> {
    let Some(colon) = memchr::memchr(b':', line) else { return Err("a trailer is not a valid header") };
    let name = &line[..colon];
    let value = &line[colon + 1..];
    if after_token(name) != Some(b"") || !value.iter().copied().all(is_text) {
        return Err("a trailer is not a valid header");
    }

    let has_prefix = |prefix: &str| name.get(..prefix.len()).is_some_and(|it| is_lookalike(it, prefix));
    let is_forbidden = FORBIDDEN_TRAILERS.iter().any(|forbidden| is_lookalike(name, forbidden));
    if is_forbidden || has_prefix("x-forwarded-") || has_prefix("quorumgate-") {
        return Err("a trailer is only allowed as a header");
    }
    Ok(())
}

/// Whether a service that reads every special character as `-` would take `name` for `other`.
fn is_lookalike(name: &[u8], other: &str) -> bool {
    let same = |(a, b): (&u8, u8)| a.eq_ignore_ascii_case(&b) || (b == b'-' && !a.is_ascii_alphanumeric());
    name.len() == other.len() && name.iter().zip(other.bytes()).all(same)
}

fn is_token(b: u8) -> bool {
    b.is_ascii_alphanumeric() || b"!#$%&'*+-.^_`|~".contains(&b)
}

fn is_text(b: u8) -> bool {
    matches!(b, b'\t' | b' '..=b'~' | 0x80..)
}

/// Removes spaces and tabs only, as RFC 9110 defines whitespace.
fn trim(text: &[u8]) -> &[u8] {
    let text = trim_start(text);
    let end = text.iter().rposition(|b| !matches!(b, b' ' | b'\t')).map_or(0, |last| last + 1);
    &text[..end]
}

fn trim_start(text: &[u8]) -> &[u8] {
    let start = text.iter().position(|b| !matches!(b, b' ' | b'\t')).unwrap_or(text.len());
    &text[start..]
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The result for `bytes` that arrive in pieces of `piece`.
    fn verdict(bytes: &[u8], piece: usize) -> Result<(), (usize, &'static str)> {
        let mut scan = Scan::new(200);
        for (number, part) in bytes.chunks(piece).enumerate() {
            scan.feed(part)
                .map_err(|ambiguity| (number * piece + ambiguity.unambiguous_bytes, ambiguity.why))?;
        }
        Ok(())
    }

    /// How many bytes may be passed on, which must not depend on the size of the pieces.
    fn unambiguous_bytes(bytes: &[u8]) -> Option<usize> {
        let whole = verdict(bytes, bytes.len()).err();
        for piece in 1..20 {
            assert_eq!(verdict(bytes, piece).err(), whole, "in pieces of {piece}");
        }
        whole.map(|(unambiguous_bytes, _)| unambiguous_bytes)
    }

    #[test]
    fn unambiguous_requests_pass_at_any_read_size() {
        let clear: [&[u8]; 7] = [
            b"GET / HTTP/1.1\r\nhost: a\r\n\r\n",
            b"\r\nGET / HTTP/1.1\r\n\r\n\r\nGET / HTTP/1.1\r\n\r\n",
            b"POST / HTTP/1.1\r\ncontent-length: 12\r\n\r\n\n\n\nnot a headGET / HTTP/1.1\r\n\r\n",
            b"POST / HTTP/1.1\r\nTransfer-Encoding:\tChunked \r\n\r\n5;a=b;c=\"d;\\\"e\"\r\n\nello\r\n0\r\n\
              x: y\r\n\r\n\r\n",
            b"POST / HTTP/1.1\r\ntransfer-encoding: gzip, chunked\r\n\r\n0A\r\n0123456789\r\n000\r\n\r\n",
            b"POST / HTTP/1.1\r\ncontent-length: 0\r\n\r\nGET / HTTP/1.1\r\n\r\n",
            b"POST / HTTP/1.1\r\ntransfer-encoding: chunked\r\n\r\n1 ; a = b\r\n.\r\n0\r\n\r\n",
        ];
        for bytes in clear {
            assert_eq!(unambiguous_bytes(bytes), None, "{}", bytes.escape_ascii());
        }
    }

    #[test]
    fn ambiguous_requests_are_detected_before_they_are_complete() {
        let chunked = "POST / HTTP/1.1\r\ntransfer-encoding: chunked\r\n\r\n";
        let ambiguity = [
            "GET / HTTP/1.1\n".to_owned(),
            "GET / HTTP/1.1\r\nhost: a\n".to_owned(),
            "GET / HTTP/1.1\r\nhost: a\r\n\n".to_owned(),
            "\r\n\r\n".to_owned(),
            "\n".to_owned(),
            "GET /\r\n".to_owned(),
            "GET\r\n".to_owned(),
            "GET /#a HTTP/1.1\r\n".to_owned(),
            "GET /\u{e4}?a HTTP/1.1\r\n".to_owned(),
            "GET /?\u{e4}#a HTTP/1.1\r\n".to_owned(),
            "POST / HTTP/1.1\r\ncontent-length: 5\r\ncontent-length: 5\r\n".to_owned(),
            "POST / HTTP/1.1\r\ncontent-length: 05\r\n".to_owned(),
            "POST / HTTP/1.1\r\ncontent-length: 9223372036854775808\r\n".to_owned(),
            "POST / HTTP/1.1\r\ncontent-length: 5\r\ntransfer-encoding: chunked\r\n\r\n".to_owned(),
            "POST / HTTP/1.1\r\ntransfer-encoding: chunked\r\ncontent-length: 5\r\n\r\n".to_owned(),
            "POST / HTTP/1.1\r\ntransfer-encoding: chunked, chunked\r\n".to_owned(),
            "POST / HTTP/1.1\r\ntransfer-encoding: chunked, gzip\r\n".to_owned(),
            format!("{chunked}5 \r\n"),
            format!("{chunked}5\n"),
            format!("{chunked}5;a=\"b\r\n"),
            format!("{chunked}5;\r\n"),
            format!("{chunked}00000000000000005\r\n"),
            format!("{chunked}1\r\nab\r\n"),
            format!("{chunked}0\r\ncontent-length: 1\r\n"),
            format!("{chunked}0\r\nContent_Length: 1\r\n"),
            format!("{chunked}0\r\nx_forwarded_for: 1\r\n"),
            format!("{chunked}0\r\nx: y\n"),
            format!("{chunked}0\r\nx : y\r\n"),
        ];

        for text in ambiguity {
            // Everything passes except the last line feed, which would complete the line.
            assert_eq!(unambiguous_bytes(text.as_bytes()), Some(text.len() - 1), "{}", text.escape_debug());
        }
    }

    #[test]
    fn unencoded_characters_are_reported_only_in_the_query() {
        let text = b"GET /\"<?a=<\">&b=?\" HTTP/1.1\"\r\nx: ?\"\r\n\r\n\r\nGET /?>\xc3\xbc \r\n";
        let expected = [10, 11, 12, 17, 47, 48, 49];
        for piece in 1..=text.len() {
            let mut scan = Scan::new(200);
            let found = text.chunks(piece).enumerate().flat_map(|(number, part)| {
                scan.feed(part).expect("it is clear");
                scan.take_unencoded().into_iter().map(move |at| number * piece + at)
            });
            assert_eq!(found.collect::<Vec<_>>(), expected, "in pieces of {piece}");
        }
    }

    #[test]
    fn a_usual_request_line_would_pass_the_full_checks() {
        let usual = b"GET /a?b HTTP/1.1\r\n";
        assert!(is_usual_request_line(usual));

        for at in 0..usual.len() {
            for byte in 0..=u8::MAX {
                let mut line = *usual;
                line[at] = byte;
                if !is_usual_request_line(&line) {
                    continue;
                }

                let mut scan = Scan::new(200);
                scan.record_unencoded(0, &line);
                assert!(scan.take_unencoded().is_empty(), "{}", line.escape_ascii());
                assert_eq!(scan.state_after(&line), Ok(State::Fields(Framing::default())));
            }
        }
    }

    #[test]
    fn oversized_lines_are_not_buffered() {
        // given a head without an end, which hyper rejects, and a chunk line and trailers without an end
        let chunked = b"POST / HTTP/1.1\r\ntransfer-encoding: chunked\r\n\r\n";
        let ends = |begin: &[u8], piece: &[u8]| {
            let mut scan = Scan::new(200);
            scan.feed(begin).expect("clear so far");
            let end = (0..100).find(|_| scan.feed(piece).is_err());
            assert!(scan.line.len() <= CHUNK_LINE_BYTES_MAX, "{}", scan.line.len());
            end.is_some()
        };
        assert!(!ends(b"GET / HTTP/1.1\r\nx: ", &[b'x'; 100]));
        assert!(ends(chunked, &[b'1'; 100]));
        assert!(ends(&[chunked, &b"0\r\n"[..]].concat(), b"x: y\r\n"));
    }
}
