//! Path normalization, so that a request matches the same route however its path is encoded.
//!
//! Normalization removes path parameters (`;v=1`) from each segment and percent-decodes it once. Some things
//! stay encoded, so that different paths never normalize alike, and so that `.` in a regex matches all of a
//! path: a slash within a segment (`%2F`), backslashes, control characters, bytes that are not UTF-8, and a
//! `%` before two hexadecimal digits (`%25`). Route paths are normalized in the same way.
//!
//! Upstream servers differ in how they interpret a path. [`NormalizedPath::interpretations`] lists the other
//! possible interpretations, and the router rejects a request if one of them matches a different route.

use std::borrow::Cow;
use std::fmt::Write as _;

/// Bounds the work for one path: each variant has up to six interpretations, and each of those takes a route
/// lookup.
const VARIANTS_MAX: usize = 12;

/// The bytes that stand for themselves. A table, because the path of every request is checked.
const IS_LITERAL: [bool; 256] = {
    let mut table = [false; 256];
    let mut byte: u8 = 0;
    while byte < 128 {
        table[byte as usize] = byte.is_ascii_graphic() && !matches!(byte, b'%' | b';' | b'\\');
        byte += 1;
    }
    table
};

/// A path that normalization changes, or that upstreams may interpret in several ways.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NormalizedPath {
    /// The normalized path, which routes match against.
    pub normalized: String,
    /// The path as it was sent, if it contains `//`. Stripping a prefix can move that to the start.
    pub with_double_slash: Option<String>,
    pub escapes: Escapes,
    /// Whether a segment before the last is empty, as in `/a//b`.
    pub has_empty_segments: bool,
    /// Other interpretations, all different from `form`.
    pub interpretations: Vec<Interpretation>,
}

/// The percent-encoded characters of a path that its route must accept.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Escapes {
    pub has_slashes: bool,
    pub has_backslashes: bool,
    pub has_dots: bool,
    pub has_controls: bool,
}

impl Escapes {
    /// Whether the path of a route may have them.
    pub(crate) fn are_ordinary(self) -> bool {
        !(self.has_backslashes || self.has_dots || self.has_controls)
    }
}

/// One way in which an upstream may interpret a path.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Interpretation {
    /// Normalized.
    pub path: String,
    /// Whether path parameters were kept as part of their segments.
    pub keeps_parameters: bool,
    /// Whether it arises only at a server that removes a host or parameters before it decodes the path.
    pub is_cut_early: bool,
}

/// Normalizes a request path. Returns `None` if it is already normal and unambiguous.
///
/// # Errors
/// A message for the client, if no route may accept the path.
#[inline]
pub fn read(path: &str) -> Result<Option<Box<NormalizedPath>>, &'static str> {
    if is_usual(path) { Ok(None) } else { read_unusual(path) }
}

/// Whether a path has only literal bytes, and neither `//` nor `/.`.
#[inline]
fn is_usual(path: &str) -> bool {
    let [b'/', rest @ ..] = path.as_bytes() else { return false };
    let mut last = b'/';
    for &byte in rest {
        if !IS_LITERAL[usize::from(byte)] || (last == b'/' && matches!(byte, b'/' | b'.')) {
            return false;
        }
        last = byte;
    }
    true
}

fn read_unusual(path: &str) -> Result<Option<Box<NormalizedPath>>, &'static str> {
    if !path.starts_with('/') {
        return Err("the path does not start with a slash");
    }

    let mut is_plain = true;
    let mut last = 0;
    for byte in path.bytes() {
        if !byte.is_ascii_graphic() || byte == b'\\' {
            return Err("the path contains a byte that must be percent-encoded");
        }
        is_plain &= !matches!(byte, b'%' | b';') && (last, byte) != (b'/', b'/');
        last = byte;
    }
    if is_plain {
        return if path.split('/').any(is_dots) { Err(DOTS) } else { Ok(None) };
    }

    let escapes = check_codes(path)?;
    let as_sent = Interpreter { parameters: ParameterStart::AtSemicolons, merges_slashes: false };
    let form = as_sent.read(path)?;
    let mut spelled = NormalizedPath {
        escapes,
        has_empty_segments: form.contains("//"),
        normalized: form,
        with_double_slash: path.contains("//").then(|| path.to_owned()),
        interpretations: Vec::new(),
    };

    let whole = decoded_early(vec![Cow::Borrowed(path)], escapes);
    let cut = decoded_early(cut_early(path), escapes);
    if whole.len() + cut.len() > VARIANTS_MAX {
        return Err("the path is ambiguous");
    }

    for variant in whole {
        spelled.add_interpretations(&variant)?;
    }
    let whole_count = spelled.interpretations.len();
    for variant in cut {
        spelled.add_interpretations(&variant)?;
    }
    for interpretation in &mut spelled.interpretations[whole_count..] {
        interpretation.is_cut_early = true;
    }
    Ok(Some(Box::new(spelled)))
}

/// The `/admin` of `//x/admin`, whose `x` a URL parser takes for a host.
pub fn after_host(path: &str) -> Option<&str> {
    let rest = path.strip_prefix("//")?.trim_start_matches('/');
    rest.find('/').map(|at| &rest[at..])
}

/// What is left of the path at a server that removes a part before decoding it.
fn cut_early(path: &str) -> Vec<Cow<'_, str>> {
    let mut variants = Vec::from_iter(after_host(path).map(Cow::Borrowed));

    // A servlet container removes parameters first, so an encoded slash does not end one.
    let segments = || path.split('/').map(|segment| segment.split_once(';').unwrap_or((segment, "")));
    let has_separator = |text: &str| check_codes(text).is_ok_and(|it| it.has_slashes || it.has_backslashes);
    if segments().any(|(_, parameters)| has_separator(parameters)) {
        let names: Vec<&str> = segments().map(|(name, _)| name).collect();
        variants.push(Cow::Owned(names.join("/")));
    }
    variants
}

/// Adds what each variant becomes at a server that decodes it before splitting it. Such a server may split at
/// `%2F`, split at `%5C` as Windows does, or discard control characters as URL parsers do.
fn decoded_early(mut variants: Vec<Cow<'_, str>>, escapes: Escapes) -> Vec<Cow<'_, str>> {
    let mut add_variants = |is_replaced: fn(u8) -> bool, replacement: &str| {
        for index in 0..variants.len() {
            let variant = replace_codes(&variants[index], is_replaced, replacement);
            variants.push(variant.into());
        }
    };

    if escapes.has_slashes {
        add_variants(|byte| byte == b'/', "/");
    }
    if escapes.has_backslashes {
        add_variants(|byte| byte == b'\\', "/");
    }
    if escapes.has_controls {
        add_variants(|byte| byte.is_ascii_control(), "");
    }
    variants
}

/// Replaces the `%XX` whose byte `is_replaced` selects.
fn replace_codes(path: &str, is_replaced: fn(u8) -> bool, replacement: &str) -> String {
    let mut replaced = String::with_capacity(path.len());
    let mut copied = 0;
    for (at, _) in path.match_indices('%') {
        if code(&path.as_bytes()[at..]).is_some_and(is_replaced) {
            replaced.push_str(&path[copied..at]);
            replaced.push_str(replacement);
            copied = at + 3;
        }
    }
    replaced + &path[copied..]
}

impl NormalizedPath {
    /// The other interpretations, and then the normalized path.
    pub fn readings(&self) -> impl Iterator<Item = &str> {
        self.interpretations.iter().map(|it| it.path.as_str()).chain([self.normalized.as_str()])
    }

    /// Adds the interpretations for every combination of handling path parameters and merging slashes.
    fn add_interpretations(&mut self, path: &str) -> Result<(), &'static str> {
        let has_parameters = path.contains(';') || path.contains("%3B") || path.contains("%3b");
        let parameters: &[ParameterStart] =
            if has_parameters { &ParameterStart::ALL } else { &[ParameterStart::AtSemicolons] };

        for parameters in parameters.iter().copied() {
            let unmerged = Interpreter { parameters, merges_slashes: false }.read(path)?;
            let has_empty_segments = unmerged.contains("//");
            self.add_interpretation(unmerged, parameters);
            if has_empty_segments {
                self.add_interpretation(
                    Interpreter { parameters, merges_slashes: true }.read(path)?,
                    parameters,
                );
            }
        }
        Ok(())
    }

    fn add_interpretation(&mut self, path: String, parameters: ParameterStart) {
        let keeps_parameters = parameters == ParameterStart::Never;
        match self.interpretations.iter_mut().find(|reading| reading.path == path) {
            Some(known) => known.keeps_parameters &= keeps_parameters,
            None if path == self.normalized => {}
            None => self.interpretations.push(Interpretation { path, keeps_parameters, is_cut_early: false }),
        }
    }
}

/// The path handling of one kind of upstream server.
struct Interpreter {
    parameters: ParameterStart,
    /// Whether it merges consecutive slashes.
    merges_slashes: bool,
}

/// Where a segment's parameters begin.
#[derive(Clone, Copy, PartialEq, Eq)]
enum ParameterStart {
    AtSemicolons,
    /// Also at `%3B`.
    AtEncodedSemicolonsToo,
    /// Semicolons have no special meaning.
    Never,
}

impl ParameterStart {
    const ALL: [Self; 3] = [Self::AtSemicolons, Self::AtEncodedSemicolonsToo, Self::Never];
}

impl Interpreter {
    fn read(&self, path: &str) -> Result<String, &'static str> {
        let mut form = String::with_capacity(path.len());
        let mut segments = path.split('/').skip(1).peekable();
        while let Some(segment) = segments.next() {
            let ends: &[&str] = match self.parameters {
                ParameterStart::AtSemicolons => &[";"],
                ParameterStart::AtEncodedSemicolonsToo => &[";", "%3B", "%3b"],
                ParameterStart::Never => &[],
            };
            let end = ends.iter().filter_map(|end| segment.find(end)).min().unwrap_or(segment.len());
            let name = decoded(&segment[..end]);
            if is_dots(&name) {
                return Err(DOTS);
            }
            if name.is_empty() && self.merges_slashes && segments.peek().is_some() {
                continue;
            }
            form.push('/');
            form.push_str(&name);
        }
        Ok(form)
    }
}

const DOTS: &str = "the path contains a dot segment";

fn is_dots(segment: &str) -> bool {
    matches!(segment, "." | "..")
}

/// Rejects percent-encoding that is malformed, or that hides a forbidden character.
pub(crate) fn check_codes(path: &str) -> Result<Escapes, &'static str> {
    let mut escapes = Escapes::default();
    let mut rest = path.as_bytes();
    while let Some(at) = rest.iter().position(|byte| *byte == b'%') {
        rest = &rest[at..];
        match code(rest) {
            None => return Err("the path contains an invalid percent-encoding"),
            Some(0) => return Err("the path contains an encoded control character"),
            Some(b'/') => escapes.has_slashes = true,
            Some(b'\\') => escapes.has_backslashes = true,
            Some(b'.') => escapes.has_dots = true,
            Some(1..=0x1f | 0x7f) => escapes.has_controls = true,
            Some(lead) if is_overlong(lead, code(&rest[3..])) => {
                return Err("the path contains an overlong UTF-8 sequence");
            }
            Some(_) => {}
        }
        rest = &rest[3..];
    }
    Ok(escapes)
}

/// Whether two bytes start an overlong UTF-8 sequence, which lenient decoders may read as a slash or a dot
/// (RFC 3629 section 10).
fn is_overlong(lead: u8, next: Option<u8>) -> bool {
    matches!(
        (lead, next),
        (0xc0 | 0xc1, Some(0x80..=0xbf)) | (0xe0, Some(0x80..=0x9f)) | (0xf0, Some(0x80..=0x8f))
    )
}

/// Decodes the `%XX` at the start of `text`.
fn code(text: &[u8]) -> Option<u8> {
    let [b'%', high, low, ..] = text else { return None };
    let digit = |byte: &u8| char::from(*byte).to_digit(16);
    u8::try_from(digit(high)? * 16 + digit(low)?).ok()
}

/// Normalizes a segment or a route's whole path, keeping semicolons. Idempotent.
pub fn decoded(text: &str) -> Cow<'_, str> {
    // Placeholder for an encoded slash. Neither paths nor routes can contain NUL.
    const SLASH: u8 = 0;
    if !text.contains('%') {
        return Cow::Borrowed(text);
    }

    // Decode every escape.
    let mut bytes = Vec::with_capacity(text.len());
    let mut rest = text.as_bytes();
    while let Some((first, others)) = rest.split_first() {
        let (byte, after) = match code(rest) {
            Some(b'/') => (SLASH, &rest[3..]),
            Some(byte) => (byte, &rest[3..]),
            None => (*first, others),
        };
        bytes.push(byte);
        rest = after;
    }

    // Encode again what would be ambiguous or unprintable, and what is not UTF-8.
    let mut normalized = String::with_capacity(bytes.len());
    let mut offset = 0;
    for chunk in bytes.utf8_chunks() {
        for char in chunk.valid().chars() {
            let after = bytes.get(offset + 1..offset + 3);
            offset += char.len_utf8();
            match char {
                '\0' => normalized.push_str("%2F"),
                '\\' | '\x01'..='\x1f' | '\x7f' => {
                    write!(normalized, "%{:02X}", u32::from(char)).expect("writing to a String cannot fail");
                }
                '%' if after.is_some_and(|after| after.iter().all(u8::is_ascii_hexdigit)) => {
                    normalized.push_str("%25");
                }
                other => normalized.push(other),
            }
        }
        offset += chunk.invalid().len();
        for byte in chunk.invalid() {
            write!(normalized, "%{byte:02X}").expect("writing to a String cannot fail");
        }
    }
    Cow::Owned(normalized)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn form(path: &str) -> String {
        let spelled = read(path).unwrap_or_else(|why| panic!("{path}: {why}"));
        spelled.map_or(path.to_owned(), |spelled| spelled.normalized)
    }

    fn readings(path: &str) -> Vec<String> {
        let spelled = read(path).unwrap_or_else(|why| panic!("{path}: {why}"));
        spelled.into_iter().flat_map(|it| it.interpretations).map(|reading| reading.path).collect()
    }

    #[test]
    fn a_plain_path_is_already_normal() {
        for path in ["/", "/a", "/a/", "/a/b.c/..d", "/@a/b:c,d=e+f!", "/a\"<>[]{}|^`"] {
            assert_eq!(read(path), Ok(None), "{path}");
        }
    }

    #[test]
    fn escapes_are_decoded_once_and_parameters_are_removed() {
        for (path, expected) in [
            ("/%61dmin/x", "/admin/x"),
            ("/a%3Ab%3b%2C", "/a:b;,"),
            ("/a%20b/%C3%a4", "/a b/ä"),
            ("/a%2fb", "/a%2Fb"),
            ("/a%252fb", "/a%252fb"),
            ("/a%25%32f", "/a%252f"),
            ("/a%2eb%5cc%0a", "/a.b%5Cc%0A"),
            ("/100%25", "/100%"),
            ("/%ff%c3x", "/%FF%C3x"),
            ("/a;v=1/b;/;c", "/a/b/"),
            ("/a;b%3Bc", "/a"),
        ] {
            assert_eq!(form(path), expected, "{path}");
        }
    }

    #[test]
    fn other_interpretations_are_listed() {
        assert_eq!(readings("/a%20b"), [""; 0]);
        assert_eq!(readings("/a%2Fb"), ["/a/b"]);
        assert_eq!(readings("/a%2Eb"), [""; 0]);
        assert_eq!(readings("/a%5cb%2Fc"), ["/a%5Cb/c", "/a/b%2Fc", "/a/b/c"]);
        assert_eq!(readings("/a%0a"), ["/a"]);
        assert_eq!(readings("//a"), ["/a"]);
        assert_eq!(readings("/a;b/c"), ["/a;b/c"]);
        assert_eq!(readings("/a%3bb/c"), ["/a/c"]);
        assert_eq!(readings("/a/%2Fb"), ["/a//b", "/a/b"]);
    }

    #[test]
    fn a_server_may_remove_a_host_or_parameters_before_decoding() {
        for path in ["//x/a/b/c", "///x/a%2Fb/c", "/a;%2Fx/b%2Fc", "/a;%5Cx/b%5Cc"] {
            assert!(readings(path).iter().any(|reading| reading == "/a/b/c"), "{path}");
        }
        assert_eq!(read("//x/a%2Fb%5Cc%09"), Err("the path is ambiguous"));
    }

    #[test]
    fn malformed_and_traversing_paths_are_rejected() {
        let refused = [
            "",
            "a",
            "*",
            "/a/../b",
            "/a/./b",
            "/..",
            "/a/..",
            "/a%5c..%5cb",
            "/a/.%2E",
            "/a/%2e;x/b",
            "/a%2F%2e%2E",
            "/a\\b",
            "/%2e%2e/b",
            "/%00",
            "/a/.%09./b",
            "/%c0%af",
            "/%C0%AE%C0%AE/b",
            "/%e0%80%af",
            "/%f0%80%80%af",
            "/%4",
            "/%zz",
            "/%+1",
            "/a;%zz",
            "/a/..;/b",
            "/a/..;b=c/d",
            "/a/.;",
            "/a/..%3Bx/b",
            "/a/..%2Fb",
            "/a%2f..",
            "/a b",
            "/ä",
        ];

        for path in refused {
            assert!(read(path).is_err(), "{path}");
        }
    }

    /// Segment bytes, each with a flag that says whether to encode it.
    fn names() -> impl Strategy<Value = (Vec<u8>, Vec<bool>)> {
        let bytes = prop_oneof![
            3 => proptest::sample::select(b"%25Ff/;".to_vec()),
            1 => any::<u8>().prop_filter("may be encoded", |b| *b != 0),
        ];
        proptest::collection::vec((bytes, any::<bool>()), 1..8).prop_map(|bytes| bytes.into_iter().unzip())
    }

    fn spelled((name, codes): &(Vec<u8>, Vec<bool>)) -> String {
        let byte = |(byte, coded): (&u8, &bool)| {
            let may_stay = byte.is_ascii_graphic() && !matches!(byte, b'%' | b'/' | b';' | b'\\');
            if may_stay && !coded { char::from(*byte).to_string() } else { format!("%{byte:02x}") }
        };
        name.iter().zip(codes).map(byte).collect()
    }

    proptest! {
        #[test]
        fn the_shortcut_for_usual_paths_changes_no_result(path in r"/?[a/.;% ä\\]{0,5}") {
            prop_assert_eq!(read(&path), read_unusual(&path));
        }

        #[test]
        fn only_equal_segments_normalize_alike(one in names(), other in names(), codes in names()) {
            let first = spelled(&one);
            let second = spelled(&other);
            prop_assert_eq!(decoded(&first) == decoded(&second), one.0 == other.0, "{} {}", first, second);
            // and normalization is idempotent and independent of the encoding
            let codes = one.0.iter().zip(codes.1.iter().cycle()).map(|(_, coded)| *coded).collect();
            let again = spelled(&(one.0, codes));
            let form = decoded(&first);
            prop_assert_eq!(&form, &decoded(&again));
            prop_assert_eq!(&form, &decoded(&form));
        }
    }
}
