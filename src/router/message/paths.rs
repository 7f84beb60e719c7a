//! Rewrites request paths for routes. The result is always unambiguous. Pure.

use config::action::NewPath;
use config::path::{Path, Segment, Template};
use percent_encoding::{AsciiSet, CONTROLS, utf8_percent_encode};

/// The ASCII characters that are not allowed in a path or query. `%` is kept, so that nothing is encoded twice.
const ESCAPES: &AsciiSet = &CONTROLS
    .add(b' ')
    .add(b'"')
    .add(b'#')
    .add(b'<')
    .add(b'>')
    .add(b'[')
    .add(b'\\')
    .add(b']')
    .add(b'^')
    .add(b'`')
    .add(b'{')
    .add(b'|')
    .add(b'}');

/// The new path for a request.
///
/// It begins with exactly one `/` and is percent-encoded, so it can neither break a `Location` header or a request line, nor
/// name another host.
///
/// - `matched`: the route's path. `path`: the request's path as it was sent.
pub fn rewrite(new: &NewPath, matched: &Path, path: &str) -> String {
    match (new, matched) {
        (NewPath::Prefix(new), Path::Prefix(old)) => {
            rooted(&format!("{}{}", new.trim_end_matches('/'), after_prefix(old, path)))
        }
        (NewPath::Template(new), Path::Template(old)) => rooted(&filled(new, old, path)),
        (NewPath::Path(new) | NewPath::Prefix(new), _) => rooted(new),
        // Cannot happen: the gateway configuration was validated.
        (NewPath::Template(_), _) => rooted(path),
    }
}

/// The part of `path` after a prefix that it matches: empty, or beginning with `/`. Counts segments, because the path may be
/// encoded differently from the prefix.
pub fn after_prefix<'p>(prefix: &str, path: &'p str) -> &'p str {
    let segments = prefix.split('/').filter(|segment| !segment.is_empty()).count();
    path.match_indices('/').nth(segments).map_or("", |(at, _)| &path[at..])
}

/// The path itself, made safe in the same way as by [`rewrite`].
pub fn rooted(path: &str) -> String {
    let mut out = String::with_capacity(path.len() + 1);
    out.push('/');
    encode(path.trim_start_matches('/'), &mut out);
    out
}

/// Appends `text`, and percent-encodes characters that are not allowed in a path or query (RFC 3986 sections 3.3 and 3.4).
/// Existing encoding is kept.
pub fn encode(text: &str, out: &mut String) {
    out.extend(utf8_percent_encode(text, ESCAPES));
}

/// Fills the template `new` with what `old` captures from `path`.
fn filled(new: &Template, old: &Template, path: &str) -> String {
    let mut captured = Vec::new();
    let mut rest = path.strip_prefix('/').unwrap_or(path);
    for segment in old.segments() {
        let (this, behind) = rest.split_once('/').unwrap_or((rest, ""));
        match segment {
            Segment::Literal(_) => {}
            Segment::Capture(name) => captured.push((name, this)),
            Segment::Rest(name) => captured.push((name, rest)),
        }
        rest = behind;
    }
    let mut out = String::new();
    for segment in new.segments() {
        let text = match segment {
            Segment::Literal(text) => Some(text),
            Segment::Capture(name) | Segment::Rest(name) => {
                captured.iter().find(|(held, _)| *held == name).map(|(_, text)| *text)
            }
        };
        if let Some(text) = text {
            out.push('/');
            out.push_str(text);
        }
    }
    out
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn exactly_the_characters_of_rfc_3986_are_left_unescaped() {
        for byte in 0..=127 {
            let text = char::from(byte).to_string();
            let is_allowed = byte.is_ascii_alphanumeric() || b"-._~!$&'()*+,;=:@/%?".contains(&byte);
            let mut encoded = String::new();
            encode(&text, &mut encoded);
            assert_eq!(encoded, if is_allowed { text } else { format!("%{byte:02X}") });
        }
    }
    #[test]
    fn a_prefix_is_replaced_at_a_segment() {
        let cases = [
            ("/old", "/new", "/old/a/b", "/new/a/b"),
            ("/old", "/new", "/old", "/new"),
            ("/old", "/new", "/old/", "/new/"),
            ("/old", "/", "/old/a", "/a"),
            ("/old", "/", "/old", "/"),
            ("/", "/new", "/a", "/new/a"),
            ("/", "/", "/a", "/a"),
            ("/o/d", "/new", "/%6f;x/d/a%2fb", "/new/a%2fb"),
        ];
        for (old, new, path, expected) in cases {
            let found = rewrite(&NewPath::Prefix(new.into()), &Path::Prefix(old.into()), path);
            assert_eq!(found, expected, "{old} {new} {path}");
        }
    }

    #[test]
    fn a_template_is_filled_with_what_another_captures() {
        let old = |text| Path::Template(Template::parse(text).expect("a template"));
        let new = |text| NewPath::Template(Template::parse_new(text).expect("a template"));
        let users = "/users/{user}/orders/{order}";
        let path = "/users/%C3%A4/orders/7;x=1";
        assert_eq!(rewrite(&new("/u/{user}"), &old(users), path), "/u/%C3%A4");
        assert_eq!(rewrite(&new("/{order}/of/{user}"), &old(users), path), "/7;x=1/of/%C3%A4");
        assert_eq!(rewrite(&new("/f/{rest*}"), &old("/files/{rest*}"), "/files/a/b/"), "/f/a/b/");
        assert_eq!(rewrite(&new("/u/{user}/"), &old("/u/{user}"), "/u/ann"), "/u/ann/");
        assert_eq!(rewrite(&new("/u/{user}"), &old("/u/{user}/"), "/u/ann/"), "/u/ann");
    }

    #[test]
    fn the_result_is_unambiguous_for_any_path() {
        // given paths, most of which validation would reject
        let nasty = [
            "//evil",
            "///evil",
            "/\\evil",
            "\\\\evil",
            "/a\r\nx: y",
            "/a\"<>`{}|^",
            "/ä",
            "",
            "/\0",
            "/a b#c",
        ];
        for path in nasty {
            let news = [
                NewPath::Path("//evil".into()),
                NewPath::Prefix("/".into()),
                NewPath::Prefix("//evil".into()),
            ];
            let all =
                news.iter().map(|new| rewrite(new, &Path::Prefix("/".into()), path)).chain([rooted(path)]);
            for found in all {
                // then each begins with exactly one slash, and is plain ASCII
                assert!(found.starts_with('/') && !found.starts_with("//"), "{path:?} became {found:?}");
                let plain = |b: u8| b.is_ascii_graphic() && !b"\"<>\\^`{|}#".contains(&b);
                assert!(found.bytes().all(plain), "{path:?} became {found:?}");
            }
        }
        assert_eq!(rooted("/a%2fb%0d"), "/a%2fb%0d");
    }
}
