//! What a route's path captures from a request, and how a capture is encoded for its place in a URL or a
//! header. Pure.

use config::path::{Path, Segment};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};

/// For a query or a header. Nothing that delimits a parameter, a list item or a quoted string stays
/// unencoded.
pub(super) const IN_VALUE: &AsciiSet = &NON_ALPHANUMERIC
    .remove(b'-')
    .remove(b'.')
    .remove(b'_')
    .remove(b'~')
    .remove(b'/')
    .remove(b':')
    .remove(b'@');

/// For a path. `;` is encoded, because some services ignore the rest of the segment.
pub(super) const IN_PATH: &AsciiSet = &IN_VALUE
    .remove(b'!')
    .remove(b'$')
    .remove(b'&')
    .remove(b'\'')
    .remove(b'(')
    .remove(b')')
    .remove(b'*')
    .remove(b'+')
    .remove(b',')
    .remove(b'=');

/// Names, and the parts of a path that they capture.
pub(super) struct Captures<'a>(Vec<(&'a str, &'a str)>);

impl<'a> Captures<'a> {
    /// For a regular expression, `path` must be normalized.
    pub(super) fn of(matched: &'a Path, path: &'a str) -> Self {
        if let Path::Regex(regex) = matched {
            return Self(regex.pattern().captures(path));
        }
        let mut captured = Vec::new();
        let mut rest = path.trim_prefix('/');
        for segment in matched.segments() {
            let (this, behind) = rest.split_once('/').unwrap_or((rest, ""));
            match segment {
                Segment::Literal(_) => {}
                Segment::Capture(name) => captured.push((name, this)),
                Segment::Rest(name) => captured.push((name, rest)),
            }
            rest = behind;
        }
        Self(captured)
    }

    /// Empty for an optional group that did not match.
    pub(super) fn get(&self, name: &str) -> &'a str {
        self.0.iter().find(|(known, _)| *known == name).map_or("", |(_, text)| text)
    }
}

/// Appends a part of a normalized path, percent-encoded. The escapes that normalization keeps, such as `%2F`,
/// are not encoded again.
pub(super) fn encode(normalized: &str, escapes: &'static AsciiSet, out: &mut String) {
    for (index, piece) in normalized.split('%').enumerate() {
        if index > 0 {
            let is_escape = piece.bytes().take(2).filter(u8::is_ascii_hexdigit).count() == 2;
            out.push_str(if is_escape { "%" } else { "%25" });
        }
        out.extend(utf8_percent_encode(piece, escapes));
    }
}
