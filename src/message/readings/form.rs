//! Finds the field `_method` in a form, with which Rails and Laravel override the method of a POST.
//!
//! Parsers disagree on boundaries, quotes and line ends. So the scanner does not parse a form: it reports
//! whatever any of them could take for that field. It needs constant memory, and the pieces of a body may end
//! anywhere.

mod json;

use http::HeaderMap;
use http::header::{CONTENT_LENGTH, CONTENT_TYPE, EXPECT};

use self::json::JsonScanner;
use super::PARAMETER_METHODS;

/// A larger JSON body is an API's, whose rejection must not wait for it. It is only scanned on its way.
const JSON_READ_AHEAD_BYTES_MAX: usize = 64 << 10;

/// The name of the field, after its leading `_`.
const NAME: &[u8; 6] = b"method";
/// PHP reads the other two as `_`, and Rack ignores brackets around a name.
const NAME_STARTS: &[u8; 3] = b"_.[";

/// The methods that a form names: one bit for each of [`PARAMETER_METHODS`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct FormMethods(u32);

impl FormMethods {
    pub fn is_empty(self) -> bool {
        self.0 == 0
    }

    pub(super) fn names(self) -> impl Iterator<Item = &'static str> {
        let numbered = PARAMETER_METHODS.into_iter().enumerate();
        numbered.filter(move |(index, _)| self.0 & (1_u32 << *index) != 0).map(|(_, name)| name)
    }

    fn insert(&mut self, method: &str) {
        if let Some(index) = PARAMETER_METHODS.iter().position(|known| *known == method) {
            self.0 |= 1 << index;
        }
    }
}

/// Scans the body of one POST.
#[derive(Debug)]
pub struct FormScanner {
    urlencoded: Option<UrlencodedScanner>,
    multipart: Option<MultipartScanner>,
    json: Option<JsonScanner>,
    found: FormMethods,
    is_read_ahead: bool,
}

impl FormScanner {
    /// `None` if no server reads a body with these headers as a form.
    pub fn of(headers: &HeaderMap) -> Option<Self> {
        let mut is_declared = false;
        let mut is_urlencoded = false;
        let mut is_multipart = false;
        let mut is_json = false;
        // Rack parses a POST without a type as URL-encoded, and a multipart one without a boundary too.
        let mut is_untyped = !headers.contains_key(CONTENT_TYPE);

        for value in headers.get_all(CONTENT_TYPE) {
            let text = String::from_utf8_lossy(value.as_bytes()).to_ascii_lowercase();
            if text.contains("urlencoded") {
                is_declared = true;
                is_urlencoded = true;
            }
            if text.contains("multipart/") {
                is_declared = true;
                is_multipart = true;
                is_urlencoded |= !has_boundary(&text);
            }
            is_json |= text.contains("/json") || text.contains("+json");
            is_untyped |= text.is_empty() || text.starts_with([';', ',']);
        }

        (is_declared || is_untyped || is_json).then(|| Self {
            urlencoded: (is_urlencoded || is_untyped).then(UrlencodedScanner::default),
            multipart: is_multipart.then(MultipartScanner::default),
            json: is_json.then(JsonScanner::default),
            found: FormMethods::default(),
            is_read_ahead: is_declared || (is_json && is_small(headers)),
        })
    }

    /// Whether to scan the body before the request is checked. Any other body may be a stream whose client
    /// waits for the response.
    pub fn is_read_ahead(&self) -> bool {
        self.is_read_ahead
    }

    /// The methods that the body has named so far.
    pub fn found(&self) -> FormMethods {
        self.found
    }

    /// Counts a method as found, because the request has been checked with it.
    pub fn allow(&mut self, method: &str) {
        self.found.insert(method);
    }

    /// Scans the next piece of the body, and returns whether it names a further method.
    ///
    /// A value counts as soon as it spells a method, because the upstream may not wait for the end of the
    /// stream once it has `Content-Length` bytes.
    pub fn scan(&mut self, data: &[u8]) -> bool {
        let before = self.found;
        if let Some(scanner) = &mut self.urlencoded {
            scanner.scan(data, &mut self.found);
        }
        if let Some(scanner) = &mut self.multipart {
            scanner.scan(data, &mut self.found);
        }
        if let Some(scanner) = &mut self.json {
            scanner.scan(data, &mut self.found);
        }
        self.found != before
    }
}

/// Whether the client sends a small body without waiting for `100 Continue`.
fn is_small(headers: &HeaderMap) -> bool {
    let length = headers.get(CONTENT_LENGTH).and_then(|value| value.to_str().ok()?.parse::<usize>().ok());
    length.is_some_and(|length| length <= JSON_READ_AHEAD_BYTES_MAX) && !headers.contains_key(EXPECT)
}

fn has_boundary(content_type: &str) -> bool {
    let Some((_, value)) = content_type.split_once("boundary=") else { return false };
    let value = value.trim_prefix('"');
    content_type.starts_with("multipart/") && value.starts_with(|c: char| !matches!(c, '"' | ';' | ','))
}

/// The beginning of a name or a value. It is longer than any that matters.
#[derive(Debug, Default)]
struct Word {
    bytes: [u8; 16],
    len: usize,
}

impl Word {
    fn push(&mut self, byte: u8) {
        if let Some(slot) = self.bytes.get_mut(self.len) {
            *slot = byte;
            self.len += 1;
        }
    }

    fn is_full(&self) -> bool {
        self.len == self.bytes.len()
    }

    fn as_bytes(&self) -> &[u8] {
        &self.bytes[..self.len]
    }

    /// Ruby and JavaScript also convert letters outside ASCII, such as `ſ` to `S`.
    fn add_to(&self, methods: &mut FormMethods) {
        methods.insert(&String::from_utf8_lossy(self.as_bytes()).to_uppercase());
    }
}

/// The current field of a URL-encoded form.
#[derive(Debug, Default)]
struct UrlencodedScanner {
    /// The letters and digits of the name.
    name: Word,
    /// Whether one of [`NAME_STARTS`] precedes them.
    has_name_start: bool,
    /// `None` before the `=`.
    value: Option<Word>,
    /// PHP ends a name at a NUL, and Rack removes one from the end of the body.
    is_cut: bool,
    escape: Escape,
}

/// How much of a `%XX` has been read.
#[derive(Clone, Copy, Debug, Default)]
enum Escape {
    #[default]
    None,
    Percent,
    HighDigit(u8),
}

impl UrlencodedScanner {
    fn scan(&mut self, data: &[u8], found: &mut FormMethods) {
        for &byte in data {
            let digit = char::from(byte).to_digit(16).map(|digit| digit as u8);
            match (byte, std::mem::take(&mut self.escape), digit) {
                (b'&' | b';', ..) => {
                    self.report(found);
                    *self = Self::default();
                }
                (b'=', ..) if self.value.is_none() => {
                    self.value = Some(Word::default());
                    self.is_cut = false;
                }
                (b'%', ..) => self.escape = Escape::Percent,
                (_, Escape::Percent, Some(high)) => self.escape = Escape::HighDigit(high),
                (_, Escape::HighDigit(high), Some(low)) => self.push(high * 16 + low),
                _ => self.push(byte),
            }
        }
        self.report(found);
    }

    fn push(&mut self, decoded: u8) {
        self.is_cut |= decoded == 0;
        if self.is_cut {
            return;
        }

        match &mut self.value {
            Some(value) => value.push(decoded),
            None if decoded.is_ascii_alphanumeric() => self.name.push(decoded),
            None => self.has_name_start |= self.name.len == 0 && NAME_STARTS.contains(&decoded),
        }
    }

    fn report(&self, found: &mut FormMethods) {
        if let Some(value) = &self.value
            && self.has_name_start
            && self.name.as_bytes().eq_ignore_ascii_case(NAME)
        {
            value.add_to(found);
        }
    }
}

/// Looks for the word `_method`, and then for a method after an empty line.
#[derive(Debug, Default)]
struct MultipartScanner {
    /// The last 4 bytes.
    tail: u32,
    /// The last 8 bytes in lower case, without those that parsers remove from a header: line ends and `\`.
    text: u64,
    /// Whether the headers of the current part have the name.
    is_named: bool,
    value: Option<Word>,
}

impl MultipartScanner {
    fn scan(&mut self, data: &[u8], found: &mut FormMethods) {
        for &byte in data {
            if let Some(value) = &mut self.value {
                // For Rack, a boundary need not begin a line.
                if matches!(byte, b'\r' | b'\n' | b'-') {
                    value.add_to(found);
                    self.value = None;
                } else {
                    value.push(byte);
                }
            }

            self.is_named |= !byte.is_ascii_alphanumeric() && self.ends_with_name();
            if !matches!(byte, b'\r' | b'\n' | b'\\') {
                self.text = (self.text << 8) | u64::from(byte.to_ascii_lowercase());
            }

            self.tail = (self.tail << 8) | u32::from(byte);
            let tail = self.tail.to_be_bytes();
            if self.is_named && matches!(tail, [_, _, b'\n', b'\n'] | [_, b'\n', b'\r', b'\n']) {
                self.value = Some(Word::default());
                // After any other empty line, the headers continue for some parsers.
                self.is_named = tail != *b"\r\n\r\n";
            }
        }

        if let Some(value) = &self.value {
            value.add_to(found);
        }
    }

    fn ends_with_name(&self) -> bool {
        let [before, start, name @ ..] = self.text.to_be_bytes();
        name == *NAME && NAME_STARTS.contains(&start) && !before.is_ascii_alphanumeric()
    }
}

#[cfg(test)]
mod tests {
    use http::HeaderValue;

    use super::*;

    const URLENCODED: &str = "application/x-www-form-urlencoded";
    const MULTIPART: &str = "multipart/form-data; boundary=b";

    /// Also checks that single bytes have the same result as one piece.
    fn found(content_type: &'static str, body: &str) -> String {
        let headers = HeaderMap::from_iter([(CONTENT_TYPE, HeaderValue::from_static(content_type))]);
        let [whole, in_bytes] = [body.len(), 1].map(|piece_bytes| {
            let mut scanner = FormScanner::of(&headers)?;
            for piece in body.as_bytes().chunks(piece_bytes) {
                scanner.scan(piece);
            }
            Some(scanner.found())
        });

        assert_eq!(whole, in_bytes, "{body}");
        Vec::from_iter(whole.unwrap_or_default().names()).join(" ")
    }

    fn part(headers: &str, value: &str) -> String {
        format!("--b\r\n{headers}\r\n\r\n{value}\r\n--b--\r\n")
    }

    #[test]
    fn every_spelling_of_the_field_counts_in_a_urlencoded_form() {
        for body in [
            "_method=delete",
            "a=1&%5Fm%65thod=%44ELETE&b=2",
            "a=1;++++++++++++++++++++.method=DELETE",
            "[_method]=DELETE",
            "_method%00other=DELETE\0",
        ] {
            assert_eq!(found(URLENCODED, body), "DELETE", "{body}");
        }
        for body in ["payment_method=link", "method=PUT", "_method=find", "a=_method%3DPUT", "a[_method]=PUT"]
        {
            assert_eq!(found(URLENCODED, body), "", "{body}");
        }
    }

    #[test]
    fn every_spelling_of_the_field_counts_in_a_multipart_form() {
        for headers in [
            "Content-Disposition: form-data; name=\"_method\"",
            "content-disposition: form-data; name=_method\r\nContent-Type: text/plain",
            "Content-Disposition: form-data; name=\"_me\\thod\"",
            "Content-Disposition: form-data; name=\"_me\r\nthod\"",
            "Content-Disposition: form-data; name=\"_method\"\n\nother: 1",
            "Content-ID: _method",
        ] {
            assert_eq!(found(MULTIPART, &part(headers, "delete")), "DELETE", "{headers}");
        }
        assert_eq!(
            found(MULTIPART, "--b\nContent-Disposition: form-data; name=_method\n\nPUT\n--b--"),
            "PUT"
        );
    }

    #[test]
    fn other_fields_and_the_content_of_files_name_no_method() {
        for (name, value) in [("payment_method", "link"), ("log", "GET /?a=1&_method=DELETE&b=2\nPUT\n")] {
            let body = part(&format!("Content-Disposition: form-data; name=\"{name}\""), value);
            assert_eq!(found(MULTIPART, &body), "", "{name}");
        }
    }

    #[test]
    fn a_body_without_a_usable_type_is_a_urlencoded_form() {
        for content_type in ["", "multipart/form-data", "multipart/mixed; boundary=\"\""] {
            assert_eq!(found(content_type, "_method=PUT"), "PUT", "{content_type}");
        }
        assert_eq!(found("text/plain", "_method=PUT"), "");
        assert!(FormScanner::of(&HeaderMap::new()).is_some_and(|scanner| !scanner.is_read_ahead()));
    }

    #[test]
    fn only_the_top_level_member_counts_in_json() {
        for body in [
            r#"{"_method": "delete"}"#,
            r#"{"a": {"b": ["}", "\\"]}, "a very long key with \" in it": 1, "\u005fmethod":"\u0044ELETE"}"#,
        ] {
            assert_eq!(found("application/vnd.api+json", body), "DELETE", "{body}");
        }
        for body in [
            r#"{"a": {"_method": "PUT"}}"#,
            r#"{"a": "_method", "PUT": "PUT"}"#,
            r#"{"_method": "find", "b": "PUT"}"#,
            r#"{"a": "\"_method\": \"PUT\""}"#,
            r#"["_method", "PUT"]"#,
        ] {
            assert_eq!(found("application/json", body), "", "{body}");
        }
    }

    #[test]
    fn only_a_small_json_body_is_read_ahead() {
        let is_read_ahead = |more: &[(&str, &str)]| {
            let pairs = [("content-type", "application/json")].iter().chain(more);
            let headers = pairs.map(|(name, value)| (name.parse().unwrap(), value.parse().unwrap()));
            FormScanner::of(&headers.collect()).expect("a scanner").is_read_ahead()
        };

        assert!(is_read_ahead(&[("content-length", "65536")]));
        assert!(!is_read_ahead(&[("content-length", "65537")]));
        assert!(!is_read_ahead(&[("content-length", "20"), ("expect", "100-continue")]));
        assert!(!is_read_ahead(&[]));
    }
}
