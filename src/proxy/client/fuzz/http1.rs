//! Fuzz target for the HTTP/1 scanner. The input is the byte stream of one connection.

use httparse::Status;

use crate::client::http1::scan::Scan;

/// Small, so that the fuzzer reaches it.
const HEAD_BYTES_MAX: usize = 512;
/// More than fit into a head.
const HEADERS_MAX: usize = HEAD_BYTES_MAX / 3;

/// Checks that the result does not depend on how the stream is split into reads, and that the scanner and
/// httparse agree on where each request ends.
///
/// # Panics
/// If a property does not hold.
pub fn check(input: &[u8]) {
    let bytewise = scan(input, 1);
    for read_bytes in [7, input.len().max(1)] {
        let other = scan(input, read_bytes);
        assert_eq!(other.error, bytewise.error, "in reads of {read_bytes} bytes");
        assert_eq!(other.request_ends.len(), bytewise.request_ends.len(), "in reads of {read_bytes} bytes");
        // A size limit is detected once per read, so positions are comparable only below the limits.
        if input.len() <= HEAD_BYTES_MAX {
            assert_eq!(other.passed_bytes, bytewise.passed_bytes, "in reads of {read_bytes} bytes");
            assert_eq!(other.unencoded, bytewise.unencoded, "in reads of {read_bytes} bytes");
        }
    }
    assert!(bytewise.unencoded.iter().all(|at| b"\"<>".contains(&input[*at]) || !input[*at].is_ascii()));

    let passed = &input[..bytewise.passed_bytes];
    let mut start = 0;
    let mut ends = bytewise.request_ends.into_iter();
    // hyper closes the connection at the first request that it rejects.
    while let Some(len) = reference_request_len(&passed[start..]) {
        start += len;
        assert_eq!(ends.next(), Some(start), "the scanner and httparse disagree on the end of a request");
    }
}

/// Valid and ambiguous requests of each framing.
pub fn seeds() -> Vec<Vec<u8>> {
    let seeds = [
        "GET /a?b=<\"c\"> HTTP/1.1\r\nhost: a\r\n\r\n\r\nGET / HTTP/1.0\r\n\r\n",
        "POST / HTTP/1.1\r\nContent-Length: 5\r\n\r\nhelloGET / HTTP/1.1\r\n\r\n",
        "POST / HTTP/1.1\r\nTransfer-Encoding: gzip, chunked\r\n\r\n5;a=b;c=\"d\\\"\"\r\nhello\r\n0\r\n\
         x: y\r\n\r\n",
        "POST / HTTP/1.1\r\ntransfer-encoding: chunked\r\n\r\n0\r\nx_forwarded_for: a\r\n\r\n",
        "POST / HTTP/1.1\r\ncontent-length: 1\r\ntransfer-encoding: chunked\r\n\r\n0\r\n\r\n",
        "POST / HTTP/1.1\r\ncontent-length: 1\r\ncontent-length: 2\r\n\r\nab",
    ];
    seeds.map(Vec::from).into()
}

#[derive(Debug, Default)]
struct Outcome {
    error: Option<&'static str>,
    /// How much of the stream reaches hyper.
    passed_bytes: usize,
    /// For each complete request, the end of the read that completed it.
    request_ends: Vec<usize>,
    unencoded: Vec<usize>,
}

fn scan(input: &[u8], read_bytes: usize) -> Outcome {
    let mut scanner = Scan::new(HEAD_BYTES_MAX);
    let mut outcome = Outcome::default();
    for read in input.chunks(read_bytes) {
        let start = outcome.passed_bytes;
        let result = scanner.feed(read);
        outcome.unencoded.extend(scanner.take_unencoded().into_iter().map(|at| start + at));
        outcome.request_ends.resize(scanner.progress().complete, start + read.len());
        if let Err(error) = result {
            outcome.passed_bytes += error.unambiguous_bytes;
            outcome.error = Some(error.why);
            break;
        }
        outcome.passed_bytes += read.len();
    }
    outcome
}

/// The length of the first request, by httparse and RFC 9112 section 6.3. `None`: invalid or incomplete.
fn reference_request_len(bytes: &[u8]) -> Option<usize> {
    let mut headers = [httparse::EMPTY_HEADER; HEADERS_MAX];
    let mut request = httparse::Request::new(&mut headers);
    let head_len = complete(request.parse(bytes)).filter(|len| *len <= HEAD_BYTES_MAX)?;
    let header = |name: &str| request.headers.iter().rfind(|header| header.name.eq_ignore_ascii_case(name));
    let body_len = match (header("transfer-encoding"), header("content-length")) {
        (Some(_), _) => chunked_len(&bytes[head_len..])?,
        (None, Some(length)) => std::str::from_utf8(length.value).ok()?.trim().parse().ok()?,
        (None, None) => 0,
    };
    head_len.checked_add(body_len).filter(|len| *len <= bytes.len())
}

fn chunked_len(body: &[u8]) -> Option<usize> {
    let mut rest = body;
    loop {
        let (line_len, size) = complete(httparse::parse_chunk_size(rest))?;
        rest = &rest[line_len..];
        if size == 0 {
            let mut trailers = [httparse::EMPTY_HEADER; HEADERS_MAX];
            let (trailers_len, _) = complete(httparse::parse_headers(rest, &mut trailers))?;
            return Some(body.len() - rest.len() + trailers_len);
        }
        rest = rest.get(usize::try_from(size).ok()?..)?.strip_prefix(b"\r\n")?;
    }
}

fn complete<T, E>(result: Result<Status<T>, E>) -> Option<T> {
    match result {
        Ok(Status::Complete(value)) => Some(value),
        Ok(Status::Partial) | Err(_) => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_properties_hold_for_every_prefix_of_the_seeds() {
        for seed in seeds() {
            assert!(reference_request_len(&seed).is_some(), "{}", seed.escape_ascii());
            (0..=seed.len()).for_each(|len| check(&seed[..len]));
        }
    }
}
