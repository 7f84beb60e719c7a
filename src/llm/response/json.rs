//! An incremental JSON scanner that captures the values at a few paths, in constant memory.
//!
//! It does not validate: the response reaches the client whatever it contains. It tracks strings and nesting
//! exactly, so text that a model generates can never be mistaken for a field.

use std::borrow::Cow;
use std::sync::Arc;

/// Longer keys and values match nothing.
const TOKEN_BYTES_MAX: usize = 256;

/// The paths to capture. A segment is an object key or, if it is a number, also an array index.
#[derive(Debug)]
pub struct Paths(Box<[Box<[Segment]>]>);

#[derive(Debug)]
struct Segment {
    key: Box<[u8]>,
    index: Option<u32>,
    /// It matches every element of an array.
    is_wildcard: bool,
}

/// A set of paths, with one bit for each.
type PathSet = u64;

impl Paths {
    /// Compiles JSON pointers (RFC 6901).
    ///
    /// # Panics
    /// If there are more than 64.
    pub fn new<'p>(pointers: impl IntoIterator<Item = &'p str>) -> Self {
        let segment = |text: &str| Segment {
            key: text.replace("~1", "/").replace("~0", "~").into_bytes().into(),
            index: text.parse().ok(),
            is_wildcard: false,
        };
        let paths: Box<[_]> =
            pointers.into_iter().map(|it| it.split('/').skip(1).map(segment).collect()).collect();
        assert!(paths.len() <= PathSet::BITS as usize, "a path set has one bit for each path");
        Self(paths)
    }

    /// Makes each segment `*` match every element of an array. Each element is then reported on its own.
    pub fn with_wildcards(mut self) -> Self {
        self.0.iter_mut().flatten().for_each(|segment| segment.is_wildcard = *segment.key == *b"*");
        self
    }

    fn select(&self, among: PathSet, holds: impl Fn(&[Segment]) -> bool) -> PathSet {
        members(among).filter(|&path| holds(&self.0[path])).fold(0, |set, path| set | 1 << path)
    }

    fn all(&self) -> PathSet {
        ((1_u128 << self.0.len()) - 1) as PathSet
    }
}

fn members(mut set: PathSet) -> impl Iterator<Item = usize> {
    std::iter::from_fn(move || {
        let lowest = (set != 0).then(|| set.trailing_zeros() as usize)?;
        set &= set - 1;
        Some(lowest)
    })
}

/// What one document has at each path.
#[derive(Debug)]
pub struct Captures {
    found: PathSet,
    found_since_reset: PathSet,
    /// While an array element is reported, the paths that lead into it.
    element: Option<PathSet>,
    /// Each with its length in the document.
    values: Box<[(Vec<u8>, u64)]>,
}

impl Captures {
    /// The JSON text of the value at a path. It is empty for an object, an array or an overlong value.
    /// `None`: the value is absent or `null`.
    pub fn get(&self, path: usize) -> Option<&[u8]> {
        (self.found & 1 << path != 0).then(|| self.values[path].0.as_slice()).filter(|text| *text != b"null")
    }

    /// The paths and values of the reported document or element.
    pub fn values(&self) -> impl Iterator<Item = (usize, &[u8])> {
        members(self.element.unwrap_or(self.found)).filter_map(|path| Some((path, self.get(path)?)))
    }

    /// The bytes of a scalar, even if it is overlong. For a container that another path leads into, the
    /// bytes of the string values in it that no path matches.
    pub fn length(&self, path: usize) -> u64 {
        self.values[path].1
    }

    pub fn is_element(&self) -> bool {
        self.element.is_some()
    }

    /// The paths that any document since the last reset had, with a value other than `null`.
    pub fn seen(&self) -> impl Iterator<Item = usize> {
        members(self.found_since_reset)
    }

    fn set(&mut self, paths: PathSet, text: &[u8], length: u64) {
        self.found |= paths;
        if text != b"null" {
            self.found_since_reset |= paths;
        }
        for path in members(paths) {
            let (value, value_length) = &mut self.values[path];
            text.clone_into(value);
            *value_length = length;
        }
    }
}

/// An open object or array that some path leads into.
#[derive(Debug)]
struct Container {
    paths: PathSet,
    /// The paths that end at the container itself.
    ending: PathSet,
    unmatched_bytes_at_start: u64,
    /// The index of the current element. `None`: it is an object.
    index: Option<u32>,
}

/// Scans a sequence of JSON documents.
#[derive(Debug)]
pub struct JsonScanner {
    paths: Arc<Paths>,
    /// Whether each element of a top-level array is a document.
    splits_array: bool,
    /// No deeper than the longest path.
    open: Vec<Container>,
    /// The nesting depth inside a container that no path leads into.
    skipped_depth: u64,
    /// The paths that match up to the current value.
    matching_paths: PathSet,
    is_in_key: bool,
    is_in_string: bool,
    is_escaped: bool,
    /// The current key or scalar, if it may matter. One byte over the limit marks it as overlong.
    token: Vec<u8>,
    /// The full length of `token`.
    token_bytes: u64,
    /// The total length of the string values that no path has matched.
    unmatched_bytes: u64,
    /// The same before the last string, which may turn out to be a key.
    unmatched_bytes_before_string: u64,
    captures: Captures,
}

impl JsonScanner {
    pub fn new(paths: Arc<Paths>, splits_array: bool) -> Self {
        Self {
            captures: Captures {
                found: 0,
                found_since_reset: 0,
                element: None,
                values: paths.0.iter().map(|_| (Vec::new(), 0)).collect(),
            },
            paths,
            splits_array,
            open: Vec::new(),
            skipped_depth: 0,
            matching_paths: 0,
            is_in_key: false,
            is_in_string: false,
            is_escaped: false,
            token: Vec::new(),
            token_bytes: 0,
            unmatched_bytes: 0,
            unmatched_bytes_before_string: 0,
        }
    }

    /// What the current document has so far, or else what the last one had.
    pub fn captures(&self) -> &Captures {
        &self.captures
    }

    /// Discards an incomplete document.
    pub fn reset(&mut self) {
        self.open.clear();
        self.skipped_depth = 0;
        self.matching_paths = 0;
        self.is_in_key = false;
        self.is_in_string = false;
        self.is_escaped = false;
        self.token.clear();
        self.captures.found = 0;
        self.captures.found_since_reset = 0;
    }

    /// Scans the next bytes, and calls `on_document` at the end of each document, and of each element that a
    /// wildcard matches.
    pub fn feed(&mut self, mut bytes: &[u8], mut on_document: impl FnMut(&Captures)) {
        while let Some((&byte, rest)) = bytes.split_first() {
            if self.is_in_string {
                bytes = self.scan_string(bytes);
                continue;
            }
            bytes = rest;
            if byte == b':' {
                self.unmatched_bytes = self.unmatched_bytes_before_string;
            }

            match byte {
                b'"' => {
                    self.is_in_string = true;
                    self.unmatched_bytes_before_string = self.unmatched_bytes;
                    self.record(b"\"");
                }
                b'{' | b'[' if self.skipped_depth > 0 => self.skipped_depth += 1,
                b'}' | b']' if self.skipped_depth > 0 => self.skipped_depth -= 1,
                _ if self.skipped_depth > 0 => {}
                b'{' | b'[' => self.open_container(byte == b'['),
                b'}' | b']' => {
                    self.end_value();
                    self.end_element(&mut on_document);
                    let Some(closed) = self.open.pop() else { continue };

                    let unmatched = self.unmatched_bytes.saturating_sub(closed.unmatched_bytes_at_start);
                    self.captures.set(closed.ending, b"", unmatched);
                    if self.open.is_empty() {
                        on_document(&self.captures);
                    }
                }
                b',' => {
                    self.end_value();
                    self.end_element(&mut on_document);
                    self.next_member();
                }
                b':' => self.end_key(),
                // Drop leading and repeated whitespace. One space is kept, so that `1 2` is not read as `12`.
                _ if byte.is_ascii_whitespace() && self.token.last().is_none_or(u8::is_ascii_whitespace) => {}
                _ => self.record(&[byte]),
            }
        }
    }

    /// Consumes part of a string, and returns the remaining bytes.
    fn scan_string<'b>(&mut self, bytes: &'b [u8]) -> &'b [u8] {
        let length = if std::mem::take(&mut self.is_escaped) {
            1
        } else if let Some(at) = memchr::memchr2(b'"', b'\\', bytes) {
            self.is_escaped = bytes[at] == b'\\';
            self.is_in_string = self.is_escaped;
            at + 1
        } else {
            bytes.len()
        };
        if self.matching_paths == 0 {
            let closing_quote = u64::from(!self.is_in_string);
            self.unmatched_bytes += length as u64 - closing_quote;
        }

        let (consumed, rest) = bytes.split_at(length);
        self.record(consumed);
        rest
    }

    fn record(&mut self, bytes: &[u8]) {
        if self.is_in_key || self.matching_paths != 0 {
            self.token_bytes = if self.token.is_empty() { 0 } else { self.token_bytes } + bytes.len() as u64;
            let room = TOKEN_BYTES_MAX + 1 - self.token.len();
            self.token.extend_from_slice(&bytes[..bytes.len().min(room)]);
        }
    }

    /// Handles `{` or `[`. The container is skipped unless a path leads into it.
    fn open_container(&mut self, is_array: bool) {
        let depth = self.open.len();
        if depth == 0 {
            // Ignoring the outer bracket makes each element a document of its own.
            if is_array && self.splits_array {
                return;
            }
            self.captures.found = 0;
            self.matching_paths = self.paths.all();
        }

        let ending = self.paths.select(self.matching_paths, |path| path.len() == depth);
        // A path that ends at this container captures only its presence. The longer paths lead into it.
        self.captures.set(ending, b"", 0);
        let paths = std::mem::take(&mut self.matching_paths) & !ending;
        self.token.clear();
        self.is_in_key = false;

        if paths == 0 {
            self.skipped_depth = 1;
            return;
        }

        self.open.push(Container {
            paths,
            ending,
            unmatched_bytes_at_start: self.unmatched_bytes,
            index: is_array.then_some(0),
        });
        self.begin_member();
    }

    fn next_member(&mut self) {
        if let Some(Container { index: Some(index), .. }) = self.open.last_mut() {
            *index = index.saturating_add(1);
        }
        self.begin_member();
    }

    fn begin_member(&mut self) {
        let Some(&Container { paths, index, .. }) = self.open.last() else { return };
        let depth = self.open.len() - 1;
        self.is_in_key = index.is_none();
        if index.is_some() {
            self.matching_paths =
                self.paths.select(paths, |path| path[depth].is_wildcard || path[depth].index == index);
        }
    }

    fn end_key(&mut self) {
        if std::mem::take(&mut self.is_in_key)
            && let Some(container) = self.open.last()
            && let Some(key) = decode_key(&self.token)
        {
            let depth = self.open.len() - 1;
            self.matching_paths = self.paths.select(container.paths, |path| *path[depth].key == *key);
        }
        self.token.clear();
    }

    /// Reports what an array element has at wildcard paths, and clears that for the next element.
    fn end_element(&mut self, report: &mut impl FnMut(&Captures)) {
        let Some(&Container { paths, index: Some(_), .. }) = self.open.last() else { return };
        let depth = self.open.len() - 1;
        let found = self.paths.select(paths & self.captures.found, |path| path[depth].is_wildcard);
        if found != 0 {
            self.captures.element = Some(found);
            report(&self.captures);
            self.captures.element = None;
            self.captures.found &= !found;
        }
    }

    fn end_value(&mut self) {
        if self.matching_paths != 0 && !self.token.is_empty() {
            let depth = self.open.len();
            let ending = self.paths.select(self.matching_paths, |path| path.len() == depth);
            let is_overlong = self.token.len() > TOKEN_BYTES_MAX;
            self.captures.set(
                ending,
                if is_overlong { &[] } else { self.token.trim_ascii_end() },
                self.token_bytes,
            );
        }
        self.matching_paths = 0;
        self.is_in_key = false;
        self.token.clear();
    }
}

fn decode_key(token: &[u8]) -> Option<Cow<'_, [u8]>> {
    let token = token.trim_ascii_end();
    if token.contains(&b'\\') {
        return serde_json::from_slice::<String>(token).ok().map(|key| key.into_bytes().into());
    }
    token.strip_prefix(b"\"")?.strip_suffix(b"\"").map(Cow::Borrowed)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The value at `pointer` in each document. It must be the same wherever the text is split.
    fn captured(pointer: &str, text: &str) -> Vec<Option<String>> {
        let scan = |at: usize| {
            let mut scanner = JsonScanner::new(Arc::new(Paths::new([pointer])), false);
            let mut found = Vec::new();
            for part in [&text.as_bytes()[..at], &text.as_bytes()[at..]] {
                scanner.feed(part, |it| {
                    found.push(it.get(0).map(|it| String::from_utf8_lossy(it).into_owned()))
                });
            }
            found
        };
        let whole = scan(0);
        (1..text.len()).for_each(|at| assert_eq!(scan(at), whole, "split at {at}"));
        whole
    }

    #[test]
    fn only_the_value_at_the_path_is_captured() {
        for (pointer, text, expected) in [
            ("/a/b", r#"{"b":1,"x":{"a":{"b":2}},"a":{"x":[{"b":3}], "b" : 4 ,"c":5}}"#, Some("4")),
            ("/a", r#"{"text":"\\\",\"a\":1}","b":"\\"}"#, None),
            ("/a", r#"{"\u0061":"x y"}"#, Some("\"x y\"")),
            ("/a/1/b", r#"{"a":[{"b":1},{"b":2},{"b":3}]}"#, Some("2")),
            ("/a~1b/~0", r#"{"a\/b":{"~":1.5e3}}"#, Some("1.5e3")),
            ("/a", r#"{"a":null}"#, None),
            ("/a", r#"{"a":{"b":1}}"#, Some("")),
            ("/a/0", r#"{"a":[ ]}"#, None),
            ("/a/b", r#"{"a":7}"#, None),
        ] {
            assert_eq!(captured(pointer, text), [expected.map(str::to_owned)], "{text}");
        }
    }

    #[test]
    fn each_complete_document_is_reported_separately() {
        assert_eq!(captured("/a", "{\"a\":1}\n{}\n{\"a\":3"), [Some("1".to_owned()), None]);
    }

    #[test]
    fn long_tokens_and_deep_nesting_take_no_memory() {
        let mut scanner = JsonScanner::new(Arc::new(Paths::new(["/a", "/b"])), false);
        let long = "9".repeat(100_000);
        let deep = format!("{}{}", "[".repeat(100_000), "]".repeat(100_000));
        let text = format!(r#"{{"{long}":{deep},"a":{long},"b":2}}"#);
        scanner.feed(text.as_bytes(), |_| {});
        assert_eq!(scanner.captures().get(0), Some(&b""[..]));
        assert_eq!(scanner.captures().get(1), Some(&b"2"[..]));
        assert!(scanner.token.capacity() <= 4 * TOKEN_BYTES_MAX && scanner.open.capacity() <= 4);
    }
}
